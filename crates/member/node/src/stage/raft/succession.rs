//! When a follower campaigns after the leader's process has ended.
//!
//! The kernel closes the connections of a process that ends, so all followers learn of it at about the same time. They take
//! turns, one each tick in the order of their IDs: candidates of the same moment would split the votes and then wait for an
//! election timeout. A follower that has not learned of it yet ignores the first pre-vote and answers a later one.
//!
//! Each follower counts the ticks from the moment at which it learned of the end. If these moments are a tick apart, two followers
//! can have the same turn. They then become candidates together, and a candidate restarts its count, so that their turns differ.

use std::collections::BTreeSet;

use ferrite_proto::{MemberId, Term};

/// The turns of one member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Succession {
    /// The leader that has ended, and its term.
    pub leader: MemberId,
    pub term: Term,
    turn: usize,
    members: usize,
    /// The turn of the current tick.
    current_turn: usize,
    /// The ticks since the leader has ended.
    pub ticks: usize,
}

impl Succession {
    /// The turns of `id` after `leader` has ended in `term`; `None` if this member is not a voter.
    pub fn new(
        id: MemberId,
        leader: MemberId,
        term: Term,
        voters: impl IntoIterator<Item = MemberId>,
    ) -> Option<Self> {
        let members = BTreeSet::from_iter(voters.into_iter().filter(|it| *it != leader));
        let turn = members.iter().position(|voter| *voter == id)?;
        Some(Succession {
            leader,
            term,
            turn,
            members: members.len(),
            current_turn: 0,
            ticks: 0,
        })
    }

    /// Whether it is this member's turn.
    pub fn is_turn(&self) -> bool {
        self.current_turn == self.turn
    }

    /// Gives the current tick to the member with the first turn.
    pub fn restart(&mut self) {
        self.current_turn = 0;
    }

    /// Counts a tick. Returns false after `limit` ticks: from then on the usual election timeout decides.
    pub fn tick(&mut self, limit: usize) -> bool {
        self.current_turn = (self.current_turn + 1) % self.members;
        self.ticks += 1;
        self.ticks < limit
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_follower_campaigns_at_each_tick() {
        let voters = [7, 3, 9, 5, 3];
        let mut all: Vec<Succession> = [3, 5, 9]
            .into_iter()
            .filter_map(|id| {
                Succession::new(MemberId(id), MemberId(7), Term(1), voters.map(MemberId))
            })
            .collect();
        for tick in 0..6 {
            let turns: Vec<bool> = all.iter().map(Succession::is_turn).collect();
            let expected: Vec<bool> = (0..3).map(|place| place == tick % 3).collect();
            assert_eq!(turns, expected);
            for succession in &mut all {
                assert!(succession.tick(10));
            }
        }
        assert_eq!(
            Succession::new(MemberId(4), MemberId(7), Term(1), voters.map(MemberId)),
            None
        );
    }
}
