//! Finds out that a volume is from a backup. Its member then lets the voter with the newest log lead.

use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;
use std::time::SystemTime;

use ferrite_datadir::disk::Disk;
use ferrite_datadir::{orders_file, record_file};
use ferrite_salvage::log;
use serde::{Deserialize, Serialize};

use super::api::CLAIMS;
use super::release::Release;

/// The file beside the data directory that holds the [`Origin`].
const FILE: &str = "origin";

/// What a copy of a volume does not keep. A field is `None` if it is unknown.
#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Origin {
    /// The UID of the claim. A restored snapshot has a new claim.
    claim: Option<String>,
    /// When the file system has created the data directory. Restored files are in a new one.
    created: Option<SystemTime>,
}

fn differ<T: PartialEq>(old: Option<T>, new: Option<T>) -> bool {
    old.zip(new).is_some_and(|(old, new)| old != new)
}

/// The UID of a pod's claim, if the API server tells it.
pub async fn claim_uid(release: &Release, ordinal: usize) -> Option<String> {
    let claim = release
        .api
        .get(CLAIMS, &release.claim(ordinal))
        .await
        .ok()??;
    Some(claim["metadata"]["uid"].as_str()?.to_owned())
}

/// Marks a data directory whose origin has changed, and then records the new origin.
pub fn check(data: &Path, claim: Option<String>) -> std::io::Result<()> {
    std::fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(data)?;
    let (disk, path) = (Disk::real(), data.with_file_name(FILE));
    let old: Origin = record_file::read(&disk, &path)
        .ok()
        .flatten()
        .unwrap_or_default();
    let new = Origin {
        claim: claim.or(old.claim.clone()),
        created: data.metadata()?.created().ok().or(old.created),
    };
    if (differ(old.claim.as_ref(), new.claim.as_ref()) || differ(old.created, new.created))
        && data.join("member").exists()
    {
        log::info(
            "this volume was restored, so the voter with the newest log leads first",
            &[],
        );
        orders_file::mark_restored(&data.join("member"))?;
    }
    match old == new {
        true => Ok(()),
        false => record_file::write(&disk, &path, &new, false),
    }
}
