//! Passes proposals to the core, holds them back while there is no leader, and finds those that were lost with one.
//!
//! The transport returns a message only if no byte of it has left the process, so no log can contain this copy. But a proposal
//! may have been repeated in a later term while the message waited, and that copy may be applied. A returned entry therefore
//! counts only for the term of its message.
//!
//! A proposal that waits for a leader or for the end of a transfer is in no log. Several proposals can share a message, because raft
//! appends all entries of a message or none. A membership change travels alone.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use ferrite_injected_bugs::injected_bug;
use ferrite_proto::Term;
use ferrite_proto::raftpb::Message;
use prost::Message as _;

use super::consensus::Core;
use super::in_flight::{InFlightProposals, Proposal};
use super::interface::Effects;
use crate::admission::queue::cost;

/// Most proposals held back while there is no leader. Beyond this the oldest is dropped, and its client times out.
const HELD_PROPOSALS_MAX: usize = 5_000;
/// Most bytes of proposals in one raft message. etcd uses the same limit for one append.
const PROPOSAL_BATCH_BYTES_MAX: usize = 1 << 20;

#[derive(Debug, Clone, Default)]
pub struct Proposals {
    /// Those of the current batch of inputs.
    pub queued: Vec<Proposal>,
    /// Those that wait for a leader, each with the ticks that it has waited.
    held: VecDeque<(Proposal, usize)>,
    pub in_flight: InFlightProposals,
    /// The term and the data of those that the transport has returned. Waiting for a tick keeps a member without a connection from spinning.
    pub returned: BTreeSet<(Term, Bytes)>,
    /// The messages of followers that wait at this leader, and their cost in bytes.
    forwarded: Vec<Message>,
    forwarded_cost: u64,
    /// See [`super::RaftStage::set_untouched`].
    pub is_untouched: bool,
}

impl Proposals {
    pub fn flush<R>(&mut self, core: &mut Core, effects: &mut Effects<R>) {
        if !core.knows_leader() || core.is_transferring() || self.is_untouched {
            for proposal in self.queued.drain(..) {
                if self.held.len() >= HELD_PROPOSALS_MAX {
                    self.held.pop_front();
                }
                self.held.push_back((proposal, 0));
            }
            return;
        }
        if !self.held.is_empty() {
            self.queued.splice(..0, self.held.drain(..).map(|it| it.0));
        }
        if self.queued.is_empty() {
            return;
        }
        let mut batch = Vec::with_capacity(self.queued.len());
        let mut bytes = 0;
        for proposal in std::mem::take(&mut self.queued) {
            if bytes > 0 && bytes + proposal.data.len() > PROPOSAL_BATCH_BYTES_MAX {
                self.propose(core, std::mem::take(&mut batch), effects);
                bytes = 0;
            }
            bytes += proposal.data.len();
            batch.push(proposal);
        }
        self.propose(core, batch, effects);
    }

    fn propose<R>(&mut self, core: &mut Core, batch: Vec<Proposal>, effects: &mut Effects<R>) {
        let data = batch.iter().map(|proposal| proposal.data.clone()).collect();
        let term = core.term();
        if core.propose_batch(data).is_err() {
            return effects.dropped.extend(batch.iter().map(|it| it.id));
        }
        for proposal in batch {
            self.in_flight.push(term, proposal);
        }
    }

    /// Holds as much as the log's share of memory. If the transfer fails, the clients of further proposals time out.
    pub fn hold_forwarded(&mut self, core: &Core, message: Message) {
        if self.forwarded_cost < core.params.log_bytes_max {
            self.forwarded_cost += cost(message.encoded_len());
            self.forwarded.push(message);
        }
    }

    /// Returns what followers have forwarded, unless a transfer of the leadership lasts. After a successful one raft ignores it, because
    /// it belongs to the old term; the followers propose their writes again.
    pub fn release_forwarded(&mut self, core: &Core) -> Option<Vec<Message>> {
        (!self.forwarded.is_empty() && !core.is_transferring()).then(|| {
            self.forwarded_cost = 0;
            std::mem::take(&mut self.forwarded)
        })
    }

    /// Finds the proposals of earlier terms once an entry of a later term is applied.
    pub fn find_lost(&mut self, core: &Core, lost: &mut Vec<Proposal>) {
        if (self.in_flight.first_term()).is_none_or(|first| first == core.term()) {
            return;
        }
        if injected_bug!("repeat-too-early") {
            *lost = self.in_flight.take_before(core.term());
        }
        if let Ok(term) = core.entry_term(core.applied()) {
            lost.append(&mut self.in_flight.take_before(term));
        }
    }

    /// Forgets the proposals for which no client waits, and finds the returned ones among the others.
    pub fn review(&mut self, is_waiting: impl Fn(u64) -> bool, lost: &mut Vec<Proposal>) {
        self.in_flight.retain(&is_waiting);
        self.held.retain(|(proposal, _)| is_waiting(proposal.id));
        let returned = std::mem::take(&mut self.returned);
        if !returned.is_empty() {
            lost.extend(self.in_flight.take_if(|term, data| {
                returned.contains(&(term, data.clone())) || injected_bug!("repeat-sent")
            }));
        }
    }

    pub fn tick(&mut self, hold_ticks: usize) {
        self.held.retain_mut(|(_, ticks)| {
            *ticks += 1;
            *ticks <= hold_ticks
        });
    }
}
