//! Replaces a damaged database by that of another member. The log stays, so the member keeps its ID and its promises.
//!
//! A crash at any point leaves either the repaired member, or one whose database is damaged or missing and is repaired again.

use std::io::ErrorKind;

use ferrite_membership::Cluster;
use ferrite_peer::SnapshotRequest;
use ferrite_proto::raftpb::{HardState, Message};
use ferrite_proto::walpb;
use ferrite_wal::{Wal, snap};

use super::error::{StartError, io};
use super::recover::{membership_from_log, term_of, with_wal_repair};
use crate::config::Config;
use crate::database::disk::Disk;
use crate::files::DatabaseFiles;
use crate::pacing::constants::ZEROING_PAUSE;

/// What the log says about a member whose database is of no use.
pub struct Need {
    /// The request for a database from which the log can continue.
    pub request: SnapshotRequest,
    /// The members that the log and the `.snap` files name.
    pub cluster: Cluster,
}

/// The snapshot record from which the log is read.
fn newest_record(disk: &Disk, config: &Config) -> Result<walpb::Snapshot, StartError> {
    let dir = config.wal_dir();
    let newest = || Wal::newest_valid_snapshot_on(&**disk.fs(), &dir);
    Ok(with_wal_repair(disk, &dir, newest)?.unwrap_or_default())
}

/// Reads the log.
///
/// # Errors
/// The log is damaged or unreadable.
pub fn need(disk: &Disk, config: &Config) -> Result<Need, StartError> {
    let record = newest_record(disk, config)?;
    let log = Wal::read_on(&**disk.fs(), &config.wal_dir(), &record)?;
    let empty = Cluster {
        max_learners: config.max_learners,
        ..Cluster::default()
    };
    Ok(Need {
        request: SnapshotRequest {
            cluster_id: log.metadata.cluster_id,
            member_id: log.metadata.node_id,
            index: record.index,
        },
        cluster: membership_from_log(disk, config, &record, &log.entries, u64::MAX, empty)?,
    })
}

/// Installs the database that was received with `message`, and keeps the damaged one. `message` has its sender's term.
///
/// # Errors
/// The log is damaged, or a file cannot be written.
pub fn install(disk: &Disk, config: &Config, message: &Message) -> Result<(), StartError> {
    let snapshot = message.snapshot.clone().unwrap_or_default();
    let metadata = snapshot.metadata.clone().unwrap_or_default();
    let (record, dir) = (newest_record(disk, config)?, config.wal_dir());
    let options = disk.wal_options(config, ZEROING_PAUSE);
    let (mut wal, log) = with_wal_repair(disk, &dir, || Wal::open(&dir, &record, options.clone()))?;
    if metadata.index < record.index {
        return Err(StartError::Damaged(format!(
            "the received file holds applied index {}, and the log begins after {}",
            metadata.index, record.index
        )));
    }
    let mut state = log.hard_state;
    if message.term > state.term {
        // A leader of an earlier term may have other entries. It must not count this member's as copies of its own.
        state = HardState {
            term: message.term,
            vote: 0,
            ..state
        };
    }
    wal.save(Some(&state), &[], true)?;
    let is_in_log = metadata.index == record.index
        || term_of(&log.entries, metadata.index) == Some(metadata.term);
    if !is_in_log {
        // As after a snapshot from the leader, the log continues after the database.
        disk.snap_dir(&config.snap_dir()).save(&snapshot)?;
        wal.save_snapshot(&walpb::Snapshot {
            index: metadata.index,
            term: metadata.term,
            conf_state: metadata.conf_state,
        })?;
        wal.save(
            Some(&HardState {
                commit: metadata.index,
                ..state
            }),
            &[],
            true,
        )?;
    }
    let files = config.files();
    keep_damaged(disk, &files)?;
    let received = config.snap_dir().join(snap::snap_db_name(metadata.index));
    disk.install_database(&received, &files)
        .map_err(io("rename over the database", &received))
}

/// Renames the database, if there is one, so that no start uses it.
pub(super) fn keep_damaged(disk: &Disk, files: &DatabaseFiles) -> Result<(), StartError> {
    match disk.rename(&files.database, &files.damaged_database()) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        renamed => renamed.map_err(io("rename", &files.database)),
    }
}
