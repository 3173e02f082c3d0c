//! When a witness acknowledges entries that are not committed, if its leader does not decide that.
//!
//! While it acknowledges, it gets the same messages whether the other member is dead or current. So it holds back again for a
//! moment, and sees whether the commits go on.

use std::collections::VecDeque;

use ferrite_injected_bugs::injected_bug;
use ferrite_proto::LogIndex;

/// Most election timeouts between two trials. Each one that fails delays writes by a stall.
const PAUSE_MAX: usize = 16;

/// The ticks for which an entry waits before the witness helps: 300 ms by default. A slow sync takes less, and a client waits longer.
pub fn stall_ticks(election_ticks: usize) -> usize {
    (election_ticks * 3).div_ceil(10)
}

#[derive(Debug, Clone)]
pub(crate) struct Timing {
    election_ticks: usize,
    /// The ticks until the next trial, while the witness acknowledges.
    acknowledges_for: Option<usize>,
    /// The election timeouts after the next stall.
    pause: usize,
    /// For each of the last ticks, the last entry at that moment, as long as it waits. The oldest is first.
    waiting: VecDeque<LogIndex>,
}

impl Timing {
    pub(crate) fn new(election_ticks: usize, acknowledges: bool) -> Timing {
        Timing {
            election_ticks,
            acknowledges_for: acknowledges.then_some(election_ticks),
            pause: 1,
            waiting: VecDeque::new(),
        }
    }

    /// Counts a tick, in which the entries after `stored` up to `held` wait. Returns whether the witness holds back, and has nothing
    /// to hold.
    pub(crate) fn tick(
        &mut self,
        stored: LogIndex,
        held: LogIndex,
        are_others_connected: bool,
    ) -> bool {
        if self.is_late() {
            self.waiting.pop_front();
        }
        self.waiting.push_back(held);
        self.waiting.retain(|index| *index > stored);
        match &mut self.acknowledges_for {
            None => {}
            Some(_) if !are_others_connected => *self = Timing::new(self.election_ticks, true),
            Some(ticks) => *ticks = ticks.saturating_sub(1),
        }
        self.acknowledges_for
            .take_if(|ticks| *ticks == 0 && !injected_bug!("one-copy-never-ends"));
        self.acknowledges_for.is_none() && held <= stored
    }

    /// Notes that the others have committed an entry without the witness.
    pub(crate) fn note_commit(&mut self) {
        (self.acknowledges_for, self.pause) = (None, 1);
    }

    /// The age of an entry decides, because commits go on behind a link that is too slow for the writes.
    fn is_late(&self) -> bool {
        self.waiting.len() > stall_ticks(self.election_ticks)
    }

    /// Whether the witness acknowledges, if the entries after `settled` wait. Call it only for a message of the leader, which shows
    /// that it has outlived the stall.
    pub(crate) fn acknowledges(&mut self, settled: LogIndex) -> bool {
        self.waiting.retain(|index| *index > settled);
        if self.acknowledges_for.is_none() && self.is_late() {
            self.acknowledges_for = Some(self.pause * self.election_ticks);
            self.pause = (self.pause * 2).min(PAUSE_MAX);
        }
        self.acknowledges_for.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the first tick at which the witness helps, if each brings two entries and commits this many.
    fn first_help(commits: u64) -> Option<u64> {
        let mut timing = Timing::new(10, false);
        (1..100).find(|tick| {
            timing.tick(LogIndex((tick - 1) * commits), LogIndex(tick * 2), true);
            if commits > 0 {
                timing.note_commit();
            }
            timing.acknowledges(LogIndex(tick * commits))
        })
    }

    #[test]
    fn the_age_of_the_oldest_entry_decides() {
        assert_eq!([0, 1, 2].map(first_help), [Some(4), Some(7), None]);
    }
}
