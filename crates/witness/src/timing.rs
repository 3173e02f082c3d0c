//! When a witness acknowledges entries that are not committed, if its leader does not decide that.
//!
//! While it acknowledges, it gets the same messages whether the other member is dead or current. So it holds back again for a
//! moment, and sees whether the commits go on.

use ferrite_injected_bugs::injected_bug;

/// Most election timeouts between two trials. Each one that fails delays writes by a stall.
const PAUSE_MAX: usize = 16;

/// The ticks without a commit after which the witness helps: 300 ms by default. A slow sync takes less, and a client waits longer.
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
    /// The ticks for which entries are held and nothing was committed.
    stalled: usize,
}

impl Timing {
    pub(crate) fn new(election_ticks: usize, acknowledges: bool) -> Timing {
        Timing {
            election_ticks,
            acknowledges_for: acknowledges.then_some(election_ticks),
            pause: 1,
            stalled: 0,
        }
    }

    /// Counts a tick. Returns whether the witness holds back, and has nothing to hold.
    pub(crate) fn tick(&mut self, holds_entries: bool, are_others_connected: bool) -> bool {
        self.stalled = if holds_entries {
            (self.stalled + 1).min(self.election_ticks + 1)
        } else {
            0
        };
        match &mut self.acknowledges_for {
            None => {}
            Some(_) if !are_others_connected => *self = Timing::new(self.election_ticks, true),
            Some(ticks) => *ticks = ticks.saturating_sub(1),
        }
        self.acknowledges_for
            .take_if(|ticks| *ticks == 0 && !injected_bug!("one-copy-never-ends"));
        self.acknowledges_for.is_none() && !holds_entries
    }

    /// Notes that the others have committed an entry without the witness.
    pub(crate) fn note_commit(&mut self) {
        *self = Timing::new(self.election_ticks, false);
    }

    /// Whether the witness acknowledges. Call it only for a message of the leader, which shows that it has outlived the stall.
    pub(crate) fn acknowledges(&mut self) -> bool {
        if self.acknowledges_for.is_none() && self.stalled > stall_ticks(self.election_ticks) {
            self.acknowledges_for = Some(self.pause * self.election_ticks);
            self.pause = (self.pause * 2).min(PAUSE_MAX);
        }
        self.acknowledges_for.is_some()
    }
}
