//! Calls that concern this member's database file: flushes, defragmentations and the storage version.

use std::sync::mpsc::RecvTimeoutError;
use std::time::{Duration, Instant};

use super::Node;
use crate::stage::apply::Input as ApplyInput;
use crate::stage::commit::Input as CommitInput;
use crate::threads::transfer::PacedWriter;

/// A defragmentation waits this long for a compaction in progress, which frees space in the file.
const COMPACTION_WAIT: Duration = Duration::from_secs(2);

impl Node {
    /// Writes the storage version to the database.
    pub fn set_storage_version(&self, version: ferrite_membership::Version) {
        self.0.links.apply.push(ApplyInput::StorageVersion(version));
    }

    /// Blocks until everything applied so far is in the database file. Returns false if the node is stopping.
    pub fn flush(&self) -> bool {
        let (reply, flushed) = std::sync::mpsc::channel();
        self.0.links.apply.push(ApplyInput::Flush(reply));
        flushed.recv().is_ok()
    }

    /// Like [`Node::flush`], but first waits for a compaction in progress if it ends soon.
    pub fn flush_after_compaction(&self) -> bool {
        let (reply, flushed) = std::sync::mpsc::channel();
        self.0
            .links
            .apply
            .push(ApplyInput::FlushAfterCompaction(reply));
        match flushed.recv_timeout(COMPACTION_WAIT) {
            Ok(()) => true,
            Err(RecvTimeoutError::Timeout) => self.flush(),
            Err(RecvTimeoutError::Disconnected) => false,
        }
    }

    /// Wraps the writer of a copy of the database, so that the copy stays within the budget of background work.
    pub fn paced<W>(&self, writer: W) -> PacedWriter<W> {
        PacedWriter::new(writer, self.0.links.pacer.clone())
    }

    /// The load that background work gives way to, from 0 to 1.
    pub fn write_load(&self) -> f64 {
        self.0.links.pacer.load(Instant::now())
    }

    /// Defragments this member's database file, including everything applied so far. Reads and writes continue
    /// meanwhile.
    ///
    /// # Errors
    /// Why the file was not rewritten; the old file then stays in use. Also fails if the node is stopping.
    pub async fn defragment(&self) -> Result<(), String> {
        const STOPPED: &str = "etcdserver: server stopped";
        let node = self.clone();
        let flushed = tokio::task::spawn_blocking(move || node.flush_after_compaction());
        if !matches!(flushed.await, Ok(true)) {
            return Err(STOPPED.into());
        }
        let ticket = self.next_id();
        let done = self.0.links.defragmentations.register(ticket);
        self.0.links.commit.push(CommitInput::Defragment { ticket });
        done.await.unwrap_or_else(|_| Err(STOPPED.into()))
    }
}
