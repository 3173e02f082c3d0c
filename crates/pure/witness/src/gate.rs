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
    /// The last entry that the witness's acknowledgement would commit. With more than three voters, that needs a follower's too.
    pub committable: LogIndex,
    /// Like `committable`, for the voters after a change that is in the log and not applied. It is zero if that change removes the leader.
    /// With a later entry, the witness would refuse its vote to members without which the new voters are no quorum.
    pub committable_after_change: Option<LogIndex>,
    /// Whether the leader is stopping. The witness then does not begin to stand in: the only copy of a write would leave with the
    /// leader, and no other member could be elected.
    pub is_stopping: bool,
}

/// What a leader needs its witness for. Each heartbeat states it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Help {
    /// The members with data keep up.
    #[default]
    None = 0,
    /// The witness may have helped to commit an entry that the others lack.
    OneCopy = 1,
    /// The others do not keep up, and the voters after a change could commit nothing. So the leader commits nothing.
    ChangeHeld = 2,
}

/// The state of one term.
#[derive(Debug, Clone, Default)]
pub struct Gate {
    /// Whether the witness gets entries that are not committed.
    is_open: bool,
    /// The last synced entry at some moment. The others keep up if they copy it in time.
    goal: LogIndex,
    /// The ticks since that moment.
    ticks: usize,
    /// The last entry that was sent before it was committed.
    helped: LogIndex,
}

impl Gate {
    /// Counts a tick. The age of an entry decides, because commits go on behind a link that is too slow for the writes.
    pub fn tick(&mut self, log: Indexes, election_ticks: usize) {
        self.ticks += 1;
        let has_kept_up = log.copied >= self.goal;
        if has_kept_up || self.ticks >= stall_ticks(election_ticks) {
            self.is_open = !has_kept_up && (self.is_open || !log.is_stopping);
            (self.goal, self.ticks) = (log.synced, 0);
        }
    }

    /// Returns the last index to send. With `is_alone`, too few others run for a commit, so there is no stall to wait for.
    pub fn limit(&mut self, log: Indexes, is_alone: bool) -> LogIndex {
        if is_alone && log.synced > log.committed && !self.is_open && !log.is_stopping {
            (self.is_open, self.goal, self.ticks) = (true, log.synced, 0);
        }
        if self.is_open {
            let sendable = if injected_bug!("witness-gets-unsynced") {
                log.last
            } else {
                log.synced.min(log.committable)
            };
            let after_change = log.committable_after_change.unwrap_or(LogIndex::MAX);
            self.helped = self.helped.max(sendable.min(after_change));
        }
        self.helped.max(log.committed.min(log.synced))
    }

    /// The last entry that the witness may have got before it was committed.
    pub fn helped(&self) -> LogIndex {
        self.helped
    }

    /// What the leader tells its witness.
    pub fn help(&self, log: Indexes) -> Help {
        let is_held = (log.committable_after_change).is_some_and(|index| index <= log.committed);
        match (self.is_open || log.copied < self.helped, is_held) {
            (false, _) => Help::None,
            (true, false) => Help::OneCopy,
            (true, true) => Help::ChangeHeld,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_witness_gets_only_what_the_voters_after_a_change_could_commit_too() {
        for (after_change, limit, help) in [
            (None, 9, Help::OneCopy),
            (Some(7), 7, Help::OneCopy),
            (Some(5), 5, Help::ChangeHeld),
            (Some(0), 5, Help::ChangeHeld),
        ] {
            let log = Indexes {
                last: LogIndex(9),
                synced: LogIndex(9),
                committed: LogIndex(5),
                copied: LogIndex(5),
                committable: LogIndex(9),
                committable_after_change: after_change.map(LogIndex),
                is_stopping: false,
            };
            let mut gate = Gate::default();
            assert_eq!((gate.limit(log, true).0, gate.help(log)), (limit, help));
        }
    }

    #[test]
    fn the_witness_does_not_begin_to_stand_in_for_a_leader_that_stops() {
        let log = |last, is_stopping| Indexes {
            last: LogIndex(last),
            synced: LogIndex(last),
            committed: LogIndex(5),
            copied: LogIndex(5),
            committable: LogIndex(last),
            committable_after_change: None,
            is_stopping,
        };
        for is_alone in [false, true] {
            let mut gate = Gate::default();
            let mut limit_after_a_stall = |log| {
                (0..10).for_each(|_| gate.tick(log, 10));
                gate.limit(log, is_alone).0
            };
            assert_eq!(limit_after_a_stall(log(6, true)), 5);
            assert_eq!(limit_after_a_stall(log(6, false)), 6);
            // The other member already lacks a write, so open writes may finish.
            assert_eq!(limit_after_a_stall(log(7, true)), 7);
        }
    }
}
