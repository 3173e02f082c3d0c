//! Checks that a cluster becomes whole by itself once nothing is delayed or lost.

use crate::cluster::{Cluster, State};
use crate::events::Event;

/// Times that each member may campaign. Its first campaign may only raise its term, or make it apply a change.
const ROUNDS: usize = 3;

impl Cluster {
    pub fn heal(&mut self, mut state: State) -> Result<(), String> {
        for attempt in 0..=ROUNDS * self.size() {
            // The first heartbeat may only reveal a lost message, and the second one a snapshot that has failed.
            for _ in 0..2 {
                if self.is_whole(&state) {
                    return Ok(());
                }
                for at in 0..self.size() {
                    self.try_event(&mut state, Event::Tick, at)?;
                }
            }
            // A removed member ends only when voters know of the removal, so a leader has sent these heartbeats.
            for at in 0..self.size() {
                state.members[at].is_stopped |= self.is_leaving(&state, at);
            }
            if self.is_whole(&state) {
                return Ok(());
            }
            self.try_event(&mut state, Event::Timeout, attempt % self.size())?;
        }
        Err("the cluster does not become whole".into())
    }

    /// Checks that all members apply what a leader commits, although one log stays delayed.
    pub fn follow_without_disk(&mut self, mut state: State) -> Result<(), String> {
        // A heartbeat reveals a lost message, the next one brings a receipt, and the last one the commit index.
        for _ in 0..3 {
            for at in 0..self.size() {
                self.try_event(&mut state, Event::Tick, at)?;
            }
        }
        let cores = || (0..self.size()).map(|at| self.raft(&state, at).core());
        let has_leader =
            cores().any(|it| it.is_leader() && cores().all(|other| other.term() == it.term()));
        match !has_leader || self.is_whole(&state) {
            true => Ok(()),
            false => Err("a member waits for one hanging disk".into()),
        }
    }

    fn try_event(&mut self, state: &mut State, event: Event, at: usize) -> Result<(), String> {
        if self.is_possible(state, event, at) {
            self.cause(state, event, at, 0)?;
        }
        self.settle(state)
    }

    /// Whether a voter leads, and all its members that run have applied its log, with everything that was applied before.
    fn is_whole(&self, state: &State) -> bool {
        (0..self.size()).any(|leader| {
            let core = self.raft(state, leader).core();
            let is_current = |at| match core.progress().any(|(id, _)| id == self.id(at)) {
                true if self.is_leaving(state, at) => false,
                true => {
                    state.members[at].is_stopped || self.applied(state, at) == core.last_index()
                }
                false => true,
            };
            core.is_leader()
                && !state.members[leader].is_stopped
                && core.config().voters.contains(core.id())
                && core.last_index() >= self.record(state).applied()
                && (0..self.size()).all(is_current)
        })
    }
}
