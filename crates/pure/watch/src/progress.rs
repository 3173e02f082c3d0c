//! Keeps the progress notifications for a whole stream in order with its events.
//!
//! The store is ahead of the published revision while a batch of entries is applied, and so are watchers that read it. A
//! notification must not be behind what its stream has sent: it waits for the publication, and history does not pass it.

use ferrite_injected_bugs::{injected_bug, invariant};

/// What one stream has sent and queued.
#[derive(Debug, Default)]
pub(crate) struct StreamProgress {
    /// The highest revision of the store that a watcher has reached by its creation or by history.
    reached: i64,
    /// Number of notifications for the whole stream in the queue.
    pub(crate) queued: usize,
}

impl StreamProgress {
    pub(crate) fn reach(&mut self, revision: i64) {
        self.reached = self.reached.max(revision);
    }

    /// The revision that must be published before a notification, if it is a later one than `published`.
    pub(crate) fn awaited(&self, published: i64) -> Option<i64> {
        (published < self.reached).then_some(self.reached)
    }

    /// Whether history may be sent before the queue.
    pub(crate) fn lets_history_pass(&self) -> bool {
        self.queued == 0 || injected_bug!("history-passes-progress")
    }

    /// Notes that a notification leaves the queue to be sent.
    pub(crate) fn send(&mut self, revision: i64) {
        self.queued -= 1;
        invariant!(
            revision >= self.reached,
            "progress {revision} follows revision {}",
            self.reached
        );
    }
}
