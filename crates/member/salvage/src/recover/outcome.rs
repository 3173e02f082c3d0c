//! What a recovery has made. It is on disk before an old file is replaced, so that a repeated command prints the same.

use std::path::Path;
use std::{fs, io};

use serde::{Deserialize, Serialize};

use super::Settings;
use super::comparison::{Facts, MemberFacts};
use crate::error::Error;

const FILE: &str = "report.json";

/// The new cluster, and the survivor that it was made of.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Outcome {
    /// The new ID in hexadecimal digits.
    pub(super) cluster_id: String,
    pub(super) member: MemberFacts,
    /// The raised revision.
    pub(super) revision: i64,
    pub(super) survivor: Facts,
    pub(super) settings: Settings,
    /// The directory from which the outcome was loaded.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(super) old_files: String,
}

impl Outcome {
    /// Writes the file into the staging directory, whose installation syncs it.
    pub(super) fn save(&self, dir: &Path) -> Result<(), Error> {
        let path = dir.join(FILE);
        let json = serde_json::to_vec_pretty(self).map_err(io::Error::from);
        json.and_then(|json| fs::write(&path, json))
            .map_err(Error::io("write", &path))
    }

    pub(super) fn load(kept: &Path) -> Result<Self, Error> {
        let path = kept.join(FILE);
        let saved = fs::read(&path).and_then(|json| Ok(serde_json::from_slice::<Self>(&json)?));
        Ok(Outcome {
            old_files: kept.display().to_string(),
            ..saved.map_err(Error::io("read", &path))?
        })
    }

    /// The report for the operator.
    pub fn text(&self) -> String {
        let Outcome {
            cluster_id,
            member,
            revision,
            survivor,
            old_files,
            ..
        } = self;
        format!(
            "{}\n\
             The new cluster {cluster_id} has one member: {member}\n\
             Writes after revision {} may be lost.\n\
             The new revision is {revision}, and all earlier ones are compacted.\n\
             The old files are in {old_files}\n\n\
             1. Keep the other members stopped, and move their data aside. They never join on their old data.\n\
             2. Start this member with its usual flags.\n\
             3. Start the others empty. With --join they join by themselves; without it, run etcdctl member add for each first.\n\
             See docs/recover/README.md, \"The quorum is lost\".",
            survivor.text(),
            survivor.revision
        )
    }
}
