//! Passes the proposals of clients through the production queue, and checks that it loses no turn.

use std::time::Duration;

use ferrite_node::admission::queue::{Arrival, ConnectionId, Ending, cost};
use ferrite_node::pacing::constants::ROOM_CHECK_INTERVAL;
use ferrite_node::stage::raft::{Input, Proposal};

use crate::member::name;
use crate::world::World;

/// The clients share this many connections.
const CONNECTIONS: usize = 3;
/// The timeout that the queue is told. The client of a refused proposal gets no answer, as if the refusal were lost.
const TIMEOUT: Duration = Duration::from_secs(1);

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
        match (turns.queue).arrive(connection, cost, now, Some(now + TIMEOUT), || {
            proposal.clone()
        }) {
            Arrival::Granted(slot) => {
                turns.slots.insert(proposal.id, slot);
                self.push_raft(member_index, Input::Propose(proposal));
            }
            Arrival::Refused => self.stats.count("proposals that the queue refused"),
            Arrival::Waiting(place) => {
                turns.places.insert(proposal.id, place);
                self.stats.count("proposals that waited for their turn");
            }
        }
        self.give_turns(member_index);
    }

    /// Gives up what a request holds in the queue, if anything.
    pub(crate) fn end_turn(&mut self, member_index: usize, id: u64, is_answered: bool) {
        let now = self.instant(member_index);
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
            turns.queue.release(slot, ending, now);
        }
        self.give_turns(member_index);
    }

    fn give_turns(&mut self, member_index: usize) {
        let now = self.instant(member_index);
        while let Some(running) = &mut self.members[member_index].running {
            let turns = &mut running.turns;
            // Without a slot that could end, a waiting caller looks again later. The simulator does that at once.
            let now = if turns.slots.is_empty() {
                now + ROOM_CHECK_INTERVAL
            } else {
                now
            };
            let Some((proposal, slot)) = turns.queue.next_turn(now) else {
                if turns.slots.is_empty() && !turns.places.is_empty() {
                    let member = name(member_index);
                    self.fail(format!("{member}: proposals wait, and none is in raft"));
                }
                return;
            };
            turns.places.remove(&proposal.id);
            let Some(slot) = slot else {
                self.stats.count("proposals that the queue refused");
                continue;
            };
            turns.slots.insert(proposal.id, slot);
            self.push_raft(member_index, Input::Propose(proposal));
        }
    }
}
