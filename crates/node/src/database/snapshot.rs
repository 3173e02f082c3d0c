//! Prepares the database for another member, and checks one that was received.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use ferrite_apply::Applier;
use ferrite_injected_bugs::injected_bug;
use ferrite_membership::v2store;
use ferrite_proto::raftpb::{Message, Snapshot, SnapshotMetadata};
use parking_lot::Mutex;

use super::disk::Disk;
use super::engine::{DatabaseView, Engine};
use super::metadata::DatabaseMetadata;

/// The receiver needs time to install a snapshot. The log entries that follow it are kept this long after the
/// transfer.
const RELEASE_DELAY: Duration = Duration::from_secs(30);

/// Number of snapshot transfers in progress, and when the last one ended.
#[derive(Debug)]
pub struct Transfers {
    running: AtomicUsize,
    ended: Mutex<Option<Instant>>,
    keep_after: Duration,
}

impl Default for Transfers {
    fn default() -> Self {
        Transfers::new(RELEASE_DELAY)
    }
}

impl Transfers {
    /// Creates the counter. The log is kept for `keep_after` after each transfer.
    pub fn new(keep_after: Duration) -> Self {
        Transfers {
            running: AtomicUsize::new(0),
            ended: Mutex::new(None),
            keep_after,
        }
    }

    /// Records the start of a transfer.
    pub fn begin(&self) {
        self.running.fetch_add(1, Ordering::AcqRel);
    }

    /// Records the end of a transfer, successful or not.
    pub fn end(&self, now: Instant) {
        *self.ended.lock() = Some(now);
        let _before = self
            .running
            .fetch_update(Ordering::AcqRel, Ordering::Acquire, |n| n.checked_sub(1));
    }

    /// Whether the log in memory must be kept for a follower that is receiving a snapshot.
    pub fn busy(&self, now: Instant) -> bool {
        self.running.load(Ordering::Acquire) > 0
            || self
                .ended
                .lock()
                .is_some_and(|ended| now.saturating_duration_since(ended) < self.keep_after)
    }
}

/// Checks a received database before it replaces this member's own. It must match its snapshot message, and everything in it
/// must be readable: after the replacement there is no way back.
///
/// # Errors
/// The mismatch or the damage.
pub fn check(disk: &Disk, file: &Path, member_id: u64, msg: &Message) -> Result<(), String> {
    let promised = msg.snapshot.as_ref().and_then(|s| s.metadata.as_ref());
    let index = promised.map_or(0, |metadata| metadata.index);
    let db = disk.open_read_only(file).map_err(damaged)?;
    let view = DatabaseView::open(&db).map_err(damaged)?;
    let facts = DatabaseMetadata::read(&view).map_err(damaged)?;
    if facts.progress.index != index {
        return Err(format!(
            "the database holds applied index {}, the raft snapshot it came with {index}",
            facts.progress.index
        ));
    }
    facts.check_versions().map_err(|error| error.to_string())?;
    let cluster = facts.cluster(0);
    // Databases of etcd 3.4 hold no members.
    if !cluster.members.is_empty() && cluster.member(member_id).is_none() {
        return Err(format!(
            "the database is that of a cluster without this member ({member_id:x})"
        ));
    }
    if injected_bug!("only-metadata-is-checked") {
        return Ok(());
    }
    if let Some(problem) = db.check_trees().map_err(damaged)? {
        return Err(damaged(problem));
    }
    Applier::check_installable(Arc::new(view)).map_err(damaged)
}

fn damaged(reason: impl std::fmt::Display) -> String {
    format!("the received database is damaged, so this member keeps its own: {reason}")
}

/// Prepares the database for a `MsgSnap`, and the message to send with it. The message gets exactly the index, term
/// and membership that the database contains.
///
/// # Errors
/// The database cannot be read, or it has not reached the index in the message.
pub fn prepare(
    engine: &Engine,
    cluster_id: u64,
    msg: &Message,
) -> Result<(Message, Arc<DatabaseView>), String> {
    let wanted = msg
        .snapshot
        .as_ref()
        .and_then(|snapshot| snapshot.metadata.as_ref())
        .map_or(0, |metadata| metadata.index);
    let view = engine.view().map_err(|error| error.to_string())?;
    let facts = DatabaseMetadata::read(&*view).map_err(|error| error.to_string())?;
    let progress = facts.progress;
    if progress.index < wanted {
        return Err(format!(
            "the database holds index {}, the follower is to get at least {wanted}",
            progress.index
        ));
    }
    let cluster = facts.cluster(cluster_id);
    let message = Message {
        snapshot: Some(Snapshot {
            data: Bytes::from(v2store::encode(&cluster)),
            metadata: Some(SnapshotMetadata {
                conf_state: Some(cluster.conf_state()),
                index: progress.index,
                term: progress.term,
            }),
        }),
        ..msg.clone()
    };
    Ok((message, view))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// BG-07.
    #[test]
    fn the_log_is_kept_while_a_database_is_sent_and_thirty_seconds_longer() {
        let transfers = Transfers::default();
        let start = Instant::now();
        let after = |seconds| start + Duration::from_secs(seconds);
        assert!(!transfers.busy(start));
        transfers.begin();
        transfers.begin();
        assert!(transfers.busy(after(1_000)), "however long it takes");
        transfers.end(after(10));
        assert!(transfers.busy(after(1_000)), "there is another");
        transfers.end(after(20));
        assert!(transfers.busy(after(49)));
        assert!(!transfers.busy(after(50)));
    }
}
