//! Passes the proposals of clients through the production queue, and checks that it loses no turn.

use ferrite_node::pacing::fair_queue::{Arrival, ConnectionId, Ending, cost};
use ferrite_node::stage::raft::{Input, Proposal};

use crate::member::name;
use crate::world::World;

/// The clients share this many connections.
const CONNECTIONS: usize = 3;

impl World {
    /// Passes a client's proposal to raft when it has its turn.
    pub(crate) fn propose_in_turn(
        &mut self,
        member_index: usize,
        client: usize,
        proposal: Proposal,
    ) {
        let now = self.instant(member_index);
        let Some(running) = &mut self.members[member_index].running else {
            return;
        };
        let turns = &mut running.turns;
        let connection = ConnectionId((client % CONNECTIONS) as u64);
        let cost = cost(proposal.data.len());
        match (turns.queue).arrive(connection, cost, now, None, || proposal.clone()) {
            Arrival::Granted(slot) => {
                turns.slots.insert(proposal.id, slot);
                self.push_raft(member_index, Input::Propose(proposal));
            }
            Arrival::Refused => self.fail("a proposal without a deadline was refused".to_owned()),
            Arrival::Waiting(place) => {
                turns.places.insert(proposal.id, place);
                self.stats.count("proposals that waited for their turn");
            }
        }
        self.give_turns(member_index);
    }

    /// Gives up what a request holds in the queue, if anything.
    pub(crate) fn end_turn(&mut self, member_index: usize, id: u64, is_answered: bool) {
        let Some(running) = &mut self.members[member_index].running else {
            return;
        };
        let turns = &mut running.turns;
        if let Some(place) = turns.places.remove(&id) {
            turns.queue.cancel(place);
        }
        if let Some(slot) = turns.slots.remove(&id) {
            let ending = match is_answered {
                true => Ending::Applied,
                false => Ending::Abandoned,
            };
            turns.queue.release(slot, ending);
        }
        self.give_turns(member_index);
    }

    fn give_turns(&mut self, member_index: usize) {
        let now = self.instant(member_index);
        while let Some(running) = &mut self.members[member_index].running {
            let turns = &mut running.turns;
            let Some((proposal, Some(slot))) = turns.queue.next_turn(now) else {
                // Only the end of a slot gives the next turn.
                if turns.slots.is_empty() && !turns.places.is_empty() {
                    let member = name(member_index);
                    self.fail(format!("{member}: proposals wait, and none is in raft"));
                }
                return;
            };
            turns.places.remove(&proposal.id);
            turns.slots.insert(proposal.id, slot);
            self.push_raft(member_index, Input::Propose(proposal));
        }
    }
}
