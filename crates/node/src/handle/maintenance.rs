//! Calls that concern this member's database file: flushes, defragmentations and the storage version.

use std::sync::mpsc::RecvTimeoutError;
use std::time::Duration;

use super::Node;
use crate::stage::apply::Input as ApplyInput;
use crate::stage::commit::Input as CommitInput;

/// A defragmentation waits this long for a compaction in progress, which frees space in the file.
const COMPACTION_WAIT: Duration = Duration::from_secs(2);

impl Node {
    /// Writes the storage version to the database.
    pub fn set_storage_version(&self, version: ferrite_membership::Version) {
        self.0.apply.push(ApplyInput::StorageVersion(version));
    }

    /// Blocks until everything applied so far is in the database file. Returns false if the node is stopping.
    pub fn flush(&self) -> bool {
        let (reply, flushed) = std::sync::mpsc::channel();
        self.0.apply.push(ApplyInput::Flush(reply));
        flushed.recv().is_ok()
    }

    /// Like [`Node::flush`], but first waits for a compaction in progress if it ends soon.
    pub fn flush_after_compaction(&self) -> bool {
        let (reply, flushed) = std::sync::mpsc::channel();
        self.0.apply.push(ApplyInput::FlushAfterCompaction(reply));
        match flushed.recv_timeout(COMPACTION_WAIT) {
            Ok(()) => true,
            Err(RecvTimeoutError::Timeout) => self.flush(),
            Err(RecvTimeoutError::Disconnected) => false,
        }
    }

    /// Defragments this member's database file, including everything applied so far. Reads and writes continue
    /// meanwhile.
    ///
    /// # Errors
    /// Why the file was not rewritten; the old file then stays in use. Also fails if the node is stopping.
    pub async fn defragment(&self) -> Result<(), String> {
        self.rewrite_database(|ticket| CommitInput::Defragment { ticket })
            .await
    }

    /// Like [`Node::defragment`], but so slowly that clients do not notice it.
    ///
    /// # Errors
    /// The same as for [`Node::defragment`].
    pub async fn defragment_slowly(&self) -> Result<(), String> {
        self.rewrite_database(|ticket| CommitInput::DefragmentSlowly { ticket })
            .await
    }

    async fn rewrite_database(&self, order: fn(u64) -> CommitInput) -> Result<(), String> {
        const STOPPED: &str = "etcdserver: server stopped";
        let node = self.clone();
        let flushed = tokio::task::spawn_blocking(move || node.flush_after_compaction());
        if !matches!(flushed.await, Ok(true)) {
            return Err(STOPPED.into());
        }
        let ticket = self.next_id();
        let done = self.0.defragmentations.register(ticket);
        self.0.commit.push(order(ticket));
        done.await.unwrap_or_else(|_| Err(STOPPED.into()))
    }
}
