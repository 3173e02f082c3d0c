//! Which entries a leader of Ferrite sends to its witness, which acknowledges them at once.

use ferrite_injected_bugs::injected_bug;
use ferrite_proto::LogIndex;

use crate::timing::stall_ticks;

/// What a leader knows about its log.
#[derive(Debug, Clone, Copy)]
pub struct Indexes {
    /// Its last entry.
    pub last: LogIndex,
    /// Its last entry on disk.
    pub synced: LogIndex,
    /// Its commit index.
    pub committed: LogIndex,
    /// The last entry that a quorum has without the witness.
    pub copied: LogIndex,
    /// An entry that removes the leader, and is not committed.
    pub own_removal: Option<LogIndex>,
}

/// The state of one term.
#[derive(Debug, Clone, Default)]
pub struct Gate {
    /// While the witness helps: the index with which the others count as caught up.
    goal: Option<LogIndex>,
    /// The ticks since the last commit, or since the goal was set.
    ticks: usize,
    committed: LogIndex,
    /// The last entry that was sent before it was committed.
    helped: LogIndex,
}

impl Gate {
    /// Counts a tick.
    pub fn tick(&mut self, log: Indexes, election_ticks: usize) {
        let has_advanced = match self.goal {
            Some(_) => self.goal.take_if(|goal| log.copied >= *goal).is_some(),
            None => log.committed > self.committed || log.committed >= log.synced,
        };
        (self.committed, self.ticks) =
            (log.committed, if has_advanced { 0 } else { self.ticks + 1 });
        if self.ticks > stall_ticks(election_ticks) {
            (self.goal, self.ticks) = (Some(log.synced), 0);
        }
    }

    /// Returns the last index to send. With `is_alone`, too few others run for a commit, so there is no stall to wait for.
    pub fn limit(&mut self, log: Indexes, is_alone: bool) -> LogIndex {
        if is_alone && log.synced > log.committed {
            self.goal.get_or_insert(log.synced);
        }
        if self.goal.is_some() {
            let end = if injected_bug!("witness-gets-unsynced") {
                log.last
            } else {
                log.synced
            };
            self.helped = log.own_removal.map_or(end, |index| end.min(index - 1));
        }
        self.helped.max(log.committed.min(log.synced))
    }

    /// Whether the witness may have helped to commit an entry that the others lack.
    pub fn has_one_copy(&self, log: Indexes) -> bool {
        self.goal.is_some() || log.copied < self.helped
    }
}
