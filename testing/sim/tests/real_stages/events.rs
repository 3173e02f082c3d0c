//! What happens to a cluster from outside: requests, timeouts and crashes.

use ferrite_fixtures as fixtures;
use ferrite_membership::{ConfChangeContext, Member};
use ferrite_node::stage::raft::{Input, Proposal};
use ferrite_proto::etcdserverpb::InternalRaftRequest;
use ferrite_proto::raftpb::{ConfChange, ConfChangeType};
use prost::Message as _;

use crate::cluster::{Cluster, State};
use crate::item::{Item, request_bit};

/// Ticks after which a member repeats a read.
const READ_RETRY_TICKS: usize = 5;

/// An event. The search tries it at every member where it can have an effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Event {
    /// A follower campaigns, or a leader steps down.
    Timeout,
    /// A leader sends heartbeats.
    Tick,
    /// A follower waits until it repeats its reads.
    Wait,
    Crash,
    Write,
    Read,
    /// A follower asks for the leadership.
    Transfer,
    /// A leader is asked for a change that concerns the member at this position.
    AddLearner(usize),
    AddVoter(usize),
    Promote(usize),
    Remove(usize),
    /// A member that has applied the removal of the one at this position ends for good, and so does the removed one.
    EndWith(usize),
}

const TICK: Item = Item::Raft(Input::Tick);

impl Cluster {
    pub fn is_possible(&self, state: &State, event: Event, at: usize) -> bool {
        let core = self.raft(state, at).core();
        let is_possible = match event {
            Event::Timeout => core.is_leader() || core.config().voters.contains(core.id()),
            // The last of two members learns of the commit only from the leader that leaves.
            Event::Crash => !(self.is_leaving(state, at) && core.is_leader()),
            Event::Write | Event::Read => true,
            Event::EndWith(removed) => self.knows_as_removed(state, at, removed),
            Event::Transfer | Event::Wait => !core.is_leader(),
            _ => core.is_leader(),
        };
        is_possible && !state.members[at].is_stopped
    }

    /// `number` tells the event from the others of its run.
    pub fn cause(
        &mut self,
        state: &mut State,
        event: Event,
        at: usize,
        number: u64,
    ) -> Result<(), String> {
        let input = match event {
            Event::Crash => return self.restart(state, at),
            Event::EndWith(removed) => {
                state.end(at);
                state.end(removed);
                return Ok(());
            }
            Event::Timeout => {
                self.silence_leader(state, at);
                Item::Timeout
            }
            Event::Tick => TICK,
            Event::Wait => {
                (1..READ_RETRY_TICKS).for_each(|_| self.tell(state, at, TICK));
                TICK
            }
            Event::Write => {
                state.members[at].waiting |= request_bit(number + 1);
                Item::Raft(Input::Propose(write(number + 1)))
            }
            Event::Read => self.read(state, at)?,
            Event::Transfer => Item::Raft(Input::TransferLeader(self.id(at))),
            Event::AddLearner(of)
            | Event::AddVoter(of)
            | Event::Promote(of)
            | Event::Remove(of) => {
                Item::Raft(Input::ProposeConfChange(self.change(event, of, number)))
            }
        };
        self.tell(state, at, input);
        Ok(())
    }

    /// The clocks of the other followers have run as long as that of a member that campaigns.
    fn silence_leader(&mut self, state: &mut State, candidate: usize) {
        if self.raft(state, candidate).core().is_leader() {
            return;
        }
        for other in (0..self.size()).filter(|other| *other != candidate) {
            self.tell(state, other, Item::LeaderSilent);
        }
    }

    fn read(&self, state: &State, at: usize) -> Result<Item, String> {
        let (applied, seen) = (
            self.record(state).applied(),
            self.raft(state, at).leadership(),
        );
        match seen.local_reads_safe && seen.committed < applied {
            true => Err(format!(
                "a sole voter reads at {}, and {applied} is applied",
                seen.committed
            )),
            false => Ok(Item::Raft(Input::Read(applied.0))),
        }
    }

    fn change(&self, event: Event, of: usize, number: u64) -> ConfChange {
        let node_id = self.id(of);
        let added = |is_learner| {
            let member = self
                .machines
                .setup
                .cluster
                .member(node_id)
                .expect("a member");
            ConfChangeContext::for_member(&Member {
                is_learner,
                name: String::new(),
                ..member.clone()
            })
        };
        let (kind, context) = match event {
            Event::AddLearner(_) => (ConfChangeType::ConfChangeAddLearnerNode, added(true)),
            Event::AddVoter(_) => (ConfChangeType::ConfChangeAddNode, added(false)),
            Event::Promote(_) => (
                ConfChangeType::ConfChangeAddNode,
                ConfChangeContext::for_promotion(node_id),
            ),
            _ => (ConfChangeType::ConfChangeRemoveNode, String::new()),
        };
        ConfChange {
            id: 100 + number,
            change_type: kind as i32,
            node_id,
            context: context.into_bytes().into(),
        }
    }
}

fn write(id: u64) -> Proposal {
    let request = InternalRaftRequest {
        header: Some(fixtures::header(id)),
        put: Some(fixtures::put("k", "v")),
        ..InternalRaftRequest::default()
    };
    Proposal {
        id,
        data: request.encode_to_vec().into(),
    }
}
