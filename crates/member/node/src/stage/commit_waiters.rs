//! The callers that wait until changes are in the database file.
//!
//! A caller waits for the one commit that contains the changes made before its call, and for the one compaction that it
//! names. Later changes and compactions never delay it, so it is answered under any load.

use std::sync::mpsc;

use ferrite_apply::Response;
use ferrite_proto::Revision;

/// A waiting caller.
pub enum Waiter {
    /// A caller of a flush.
    Flush(mpsc::Sender<()>),
    /// The client of a physical compaction, with its request ID and its response.
    Compaction(u64, Box<Response>),
}

/// The callers, by what they wait for. Each moves through the fields in their order.
#[derive(Default)]
pub struct CommitWaiters {
    /// Callers that wait until the compaction at this revision has deleted everything.
    for_compaction: Vec<(Revision, Waiter)>,
    for_next_commit: Vec<Waiter>,
    for_current_commit: Vec<Waiter>,
}

impl CommitWaiters {
    /// Adds a caller that waits for the changes made so far.
    pub fn push(&mut self, waiter: Waiter) {
        self.for_next_commit.push(waiter);
    }

    /// Adds a caller that also waits for the compaction at `revision`.
    pub fn push_after_compaction(&mut self, revision: Revision, waiter: Waiter) {
        self.for_compaction.push((revision, waiter));
    }

    /// Records that the compactions up to `revision` have deleted everything.
    pub fn compacted(&mut self, revision: Revision) {
        let done = (self.for_compaction).extract_if(.., |(awaited, _)| *awaited <= revision);
        self.for_next_commit.extend(done.map(|(_, waiter)| waiter));
    }

    /// Whether a caller waits for a commit that has not begun.
    pub fn needs_commit(&self) -> bool {
        !self.for_next_commit.is_empty()
    }

    /// Records that a commit of all changes begins.
    pub fn begin_commit(&mut self) {
        self.for_current_commit.append(&mut self.for_next_commit);
    }

    /// Returns the callers that the commit which has just ended serves.
    pub fn end_commit(&mut self) -> Vec<Waiter> {
        std::mem::take(&mut self.for_current_commit)
    }
}
