//! Ends the installations of raft snapshots that a crash has interrupted: a start completes the one whose record counts, and
//! discards all others. So no record and no file of an earlier run can meet the snapshots of a later one, which may belong to
//! another cluster.
//!
//! A `.snap.db` file up to the applied index is never installed. So a member that cannot remove such a file only logs a warning.

use ferrite_apply::Applier;
use ferrite_datadir::disk::Disk;
use ferrite_datadir::engine::DatabaseView;
use ferrite_datadir::metadata::DatabaseMetadata;
use ferrite_injected_bugs::rare_branch;
use ferrite_proto::{LogIndex, walpb};
use ferrite_wal::Wal;
use ferrite_wal::snap::{SnapDir, snap_db_name};

use super::error::{StartError, io};
use crate::config::Config;
use crate::stage::commit::release_received;

/// Renames the database that was received for `record` over the member's own, which has `applied` an earlier entry and is closed.
/// The log must be synced: the commit index that makes the record count must survive whenever the rename does.
pub(super) fn install(
    disk: &Disk,
    config: &Config,
    record: &walpb::Snapshot,
    applied: LogIndex,
) -> Result<(), StartError> {
    let index = record.index;
    let received = config.snap_dir().join(snap_db_name(index));
    if !disk.exists(&received).map_err(io("open", &received))? {
        return Err(StartError::SnapshotMissing {
            path: config.database(),
            applied,
            index,
            missing: received,
        });
    }
    let unreadable = |source| StartError::Database {
        path: received.clone(),
        source,
    };
    let db = disk.open_read_only(&received).map_err(unreadable)?;
    let view = DatabaseView::open(&db).map_err(unreadable)?;
    let refused = |reason: &dyn std::fmt::Display| {
        StartError::Damaged(format!("the file received for snapshot {index} {reason}"))
    };
    let metadata = DatabaseMetadata::read(&view).map_err(|error| match view.io_error() {
        Some(source) => unreadable(source.clone()),
        None => refused(&format_args!("is damaged: {error}")),
    })?;
    metadata
        .check_snapshot(record)
        .map_err(|error| refused(&error))?;
    drop((view, db));
    rare_branch!("a start installs a received database");
    tracing::info!(
        "snapshot-index" = index.0,
        "Recovering from snapshot backend"
    );
    disk.install_database(&received, &config.files())
        .map_err(io("rename over the database", &received))
}

/// Revokes the records of the snapshots that were never acknowledged, then removes their files. `start` is the record that the log
/// was opened from. Call it after every check that can refuse the start, and before the commit index advances.
pub(super) fn discard_others(
    wal: &mut Wal,
    snaps: &SnapDir,
    start: &walpb::Snapshot,
    applier: &Applier,
) -> Result<(), StartError> {
    let mut start = start.clone();
    if start.index > LogIndex::ZERO {
        // etcd 3.4 records no membership.
        start
            .conf_state
            .get_or_insert_with(|| applier.cluster().conf_state());
    }
    wal.revoke_waiting_snapshots(&start)?;
    release_received(snaps, applier.progress().index);
    // etcd up to 3.6 starts from the newest `.snap` file, and not from the last record.
    Ok(snaps.remove_uninstalled(applier.progress().index)?)
}
