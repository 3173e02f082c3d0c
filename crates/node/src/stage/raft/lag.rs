//! Measures for how long entries of the log wait for an index that follows them, such as the commit index.

use ferrite_proto::LogIndex;

/// Follows one entry at a time: the last one of the log when the previous one was reached.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Lag {
    goal: LogIndex,
    reached: LogIndex,
    /// The ticks for which the entry has waited.
    pub(super) ticks: usize,
    /// The value of `ticks` when the index last moved.
    took_ticks: usize,
}

impl Lag {
    /// The longer of the current wait and the last one.
    pub(super) fn recent_ticks(&self) -> usize {
        self.ticks.max(self.took_ticks)
    }

    /// Counts a tick, at which the index is `reached` and the log ends at `last`.
    pub(super) fn tick(&mut self, reached: LogIndex, last: LogIndex) {
        if std::mem::replace(&mut self.reached, reached) < reached {
            self.took_ticks = self.ticks;
        }
        match reached < self.goal && self.goal <= last {
            true => self.ticks += 1,
            false => (self.goal, self.ticks) = (last, 0),
        }
    }
}
