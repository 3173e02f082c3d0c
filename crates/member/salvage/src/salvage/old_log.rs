//! Where the log ended that a salvage has replaced.
//!
//! A salvage begins a new log at term 1. Without this record, an outdated member would look newer than the salvaged one, and a
//! recovery from that member would lose writes. `docs/reference/formats/history.md` describes the file.

use std::io::ErrorKind;
use std::path::Path;

use ferrite_datadir::disk::Disk;
use ferrite_datadir::history_file::read_record;
use ferrite_datadir::record_file;
use ferrite_lifecycle::history::History;
use ferrite_membership::ClusterId;
use ferrite_membership::bootstrap::BOOTSTRAP_TERM;
use ferrite_proto::{LogIndex, Term};
use serde::{Deserialize, Serialize};

use super::log::Log;
use super::swap::HISTORY_FILE;
use crate::error::Error;

const FILE: &str = "salvaged";

/// What ranks a member among the other members of its cluster.
#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LogPosition {
    pub cluster_id: ClusterId,
    pub history: History,
    pub last_term: Term,
    pub last_index: LogIndex,
    pub commit_index: LogIndex,
    /// The revision after the last entry.
    pub revision: i64,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Record {
    /// The cluster ID of the log that the salvage has begun.
    new_cluster_id: ClusterId,
    old_log: LogPosition,
}

impl LogPosition {
    /// Returns the record of a salvaged member whose current `log` has no entry of a leader. A later log ranks the member by itself.
    pub fn before_salvage(member_dir: &Path, log: &Log) -> Result<Option<LogPosition>, Error> {
        let path = member_dir.join(FILE);
        let record: Option<Record> = match record_file::read(&Disk::real(), &path) {
            Err(error) if error.kind() == ErrorKind::InvalidData => None,
            found => found.map_err(Error::io("read", &path))?,
        };
        let applies =
            |it: &Record| it.new_cluster_id == log.cluster_id && log.end().0 == BOOTSTRAP_TERM;
        Ok(record.filter(applies).map(|it| it.old_log))
    }

    /// Describes the `log` that a salvage has applied up to the entry `applied`, which has led to `revision`.
    /// A repeated salvage keeps the record of the first one.
    pub(super) fn of(
        member_dir: &Path,
        log: &Log,
        applied: (Term, LogIndex),
        revision: i64,
    ) -> Result<LogPosition, Error> {
        if let Some(earlier) = LogPosition::before_salvage(member_dir, log)? {
            return Ok(earlier);
        }
        // An unreadable history is unknown, which fits any other one.
        let record = read_record(&Disk::real(), &member_dir.join(HISTORY_FILE));
        let identity = (record.ok().flatten().map(|it| it.identity))
            .filter(|it| (it.cluster_id, it.member_id) == (log.cluster_id, log.member_id));
        // After a crash of etcd, the database can have entries of a later term than the log.
        let (last_term, last_index) = log.end().max(applied);
        Ok(LogPosition {
            cluster_id: log.cluster_id,
            history: identity.map(|it| it.history).unwrap_or_default(),
            last_term,
            last_index,
            commit_index: log.commit,
            revision,
        })
    }

    /// Writes the record beside the new log, which has this cluster ID.
    pub(super) fn write(self, member_dir: &Path, new_cluster_id: ClusterId) -> Result<(), Error> {
        let (path, old_log) = (member_dir.join(FILE), self);
        let record = Record {
            new_cluster_id,
            old_log,
        };
        record_file::write(&Disk::real(), &path, &record, false).map_err(Error::io("write", &path))
    }
}
