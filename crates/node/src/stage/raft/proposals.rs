//! Passes proposals to the core, holds them back while there is no leader, and finds those that were lost with one.

use ferrite_injected_bugs::injected_bug;
use ferrite_proto::raftpb::{ConfChange, Message};
use ferrite_proto::{LogIndex, Term};
use ferrite_witness::wire;
use prost::Message as _;

use super::changes::is_change;
use super::new_quorum::Origin;
use super::{Effects, Input, Proposal, RaftStage};
use crate::admission::queue::cost;

/// Most proposals held back while there is no leader. Beyond this the oldest is dropped, and its client times out.
const HELD_PROPOSALS_MAX: usize = 5_000;
/// Most membership changes held back while there is no leader. Further ones are refused.
const HELD_CHANGES_MAX: usize = 64;
/// Most bytes of proposals in one raft message. etcd uses the same limit for one append.
const PROPOSAL_BATCH_BYTES_MAX: usize = 1 << 20;

#[derive(Debug, Clone)]
pub(super) struct Held {
    proposal: Proposal,
    ticks: usize,
}

/// A membership change that this member has proposed.
#[derive(Debug, Clone)]
pub(super) struct ProposedChange {
    pub(super) id: u64,
    term: Term,
    /// The applied index when its checks had passed.
    pub(super) checked_at: LogIndex,
}

impl<R> RaftStage<R> {
    /// Like [`RaftStage::step`], and decides which proposals are repeated. `is_waiting` tells whether a client waits for a request.
    ///
    /// A client is answered before this stage learns that its entry is applied. So a proposal of an earlier term was lost if its
    /// client still waits.
    pub fn step_for_clients(
        &mut self,
        inputs: impl IntoIterator<Item = Input<R>>,
        is_waiting: impl Fn(u64) -> bool,
    ) -> Effects<R> {
        (self.held_changes).retain(|(change, _)| is_waiting(change.id));
        self.proposed_changes.retain(|it| is_waiting(it.id));
        (self.waiting_change).take_if(|it| !it.is_wanted(&is_waiting));
        let mut has_ticked = false;
        let inputs = inputs
            .into_iter()
            .inspect(|input| has_ticked |= matches!(input, Input::Tick));
        let mut effects = self.step(inputs);
        if has_ticked {
            self.unconfirmed.retain(&is_waiting);
            self.held.retain(|held| is_waiting(held.proposal.id));
            self.repeat_unsent(&mut effects);
        }
        if !injected_bug!("repeat-answered") {
            effects.lost.retain(|proposal| is_waiting(proposal.id));
        }
        effects
    }

    /// Passes the proposals of a follower to the core, or holds them back during a transfer of leadership. A membership change also
    /// waits until this leader has applied a committed one: the follower may have answered that already, and raft would drop the next.
    pub(super) fn receive_forwarded(&mut self, message: Message, effects: &mut Effects<R>) {
        if self.is_transferring()
            || (self.is_applying_change() && message.entries.iter().any(is_change))
        {
            return self.hold_forwarded(message);
        }
        // A membership change travels alone.
        let change = message.entries.iter().find_map(wire::change_in);
        match change {
            Some(change) => self.take_change(&change, Origin::Follower(Box::new(message)), effects),
            None => self.step_message(message, effects),
        }
    }

    /// For a leader: whether its log has a change that raft has not applied.
    pub(super) fn has_unapplied_change(&self) -> bool {
        let known = self.raw.basic_status().applied.max(self.raw.config_index());
        known < self.raw.pending_conf_index().min(self.changes.last)
    }

    /// Before the commit of a change is announced, each follower has checked the next change without it.
    fn is_applying_change(&self) -> bool {
        self.has_unapplied_change() && self.raw.pending_conf_index() <= self.raw.announced_commit()
    }

    /// Holds as much as the log's share of memory. If the transfer fails, the clients of further proposals time out.
    fn hold_forwarded(&mut self, message: Message) {
        if self.held_forwarded_cost < self.params.log_bytes_max {
            self.held_forwarded_cost += cost(message.encoded_len());
            self.held_forwarded.push(message);
        }
    }

    /// Handles what followers have forwarded during a transfer of leadership. After a successful one raft ignores it, because
    /// it belongs to the old term; the followers propose their writes again.
    pub(super) fn release_forwarded(&mut self, effects: &mut Effects<R>) {
        if !self.held_forwarded.is_empty() && !self.is_transferring() {
            self.held_forwarded_cost = 0;
            for message in std::mem::take(&mut self.held_forwarded) {
                self.receive_forwarded(message, effects);
            }
        }
    }

    /// Forgets what this member has proposed, because it skips entries that may contain those proposals.
    pub(super) fn forget_proposed(&mut self) {
        self.unconfirmed.clear();
        self.proposed_changes.clear();
    }

    /// Finds the proposals of earlier terms once an entry of a later term is applied.
    pub(super) fn find_lost(&mut self, effects: &mut Effects<R>) {
        // A lost membership change fails instead of being repeated, because its checks have counted the old leader as healthy.
        if !self.proposed_changes.is_empty()
            && let Ok(term) = self.raw.entry_term(self.raw.basic_status().applied)
        {
            let lost = self.proposed_changes.extract_if(.., |it| it.term < term);
            effects.dropped.extend(lost.map(|it| it.id));
        }
        let Some(first) = self.unconfirmed.first_term() else {
            return;
        };
        if first == self.raw.term() {
            return;
        }
        if injected_bug!("repeat-too-early") {
            effects.lost = self.unconfirmed.take_before(self.raw.term());
        }
        if let Ok(term) = self.raw.entry_term(self.raw.basic_status().applied) {
            effects.lost.append(&mut self.unconfirmed.take_before(term));
        }
    }

    pub(super) fn propose_or_hold_change(&mut self, change: ConfChange, effects: &mut Effects<R>) {
        self.flush_proposals(effects);
        let checked_at = self.raw.basic_status().applied;
        if self.knows_leader() && self.held_changes.is_empty() {
            self.take_change(&change, Origin::Caller(checked_at), effects);
        } else {
            self.hold_change(change, checked_at, effects);
        }
    }

    pub(super) fn propose_change(
        &mut self,
        change: &ConfChange,
        checked_at: LogIndex,
        effects: &mut Effects<R>,
    ) {
        if self.raw.propose_conf_change(change).is_err() {
            return effects.dropped.push(change.id);
        }
        self.proposed_changes.push(ProposedChange {
            id: change.id,
            term: self.raw.term(),
            checked_at,
        });
    }

    /// Keeps a membership change for the next leader.
    pub(super) fn hold_change(
        &mut self,
        change: ConfChange,
        checked_at: LogIndex,
        effects: &mut Effects<R>,
    ) {
        match self.held_changes.len() < HELD_CHANGES_MAX {
            true => self.held_changes.push((change, checked_at)),
            false => effects.dropped.push(change.id),
        }
    }

    /// Proposes the first held change, unless the log has a change that its check has not seen. The others are dropped for the same
    /// reason: two changes that were checked against one membership could cost the quorum.
    fn release_changes(&mut self, effects: &mut Effects<R>) {
        let mut held = std::mem::take(&mut self.held_changes).into_iter();
        let Some((first, checked_at)) = held.next() else {
            return;
        };
        // The entries among the earlier inputs of this batch count too.
        self.settle(effects);
        match self.changes.last.max(self.raw.config_index()) <= checked_at {
            true => self.take_change(&first, Origin::Caller(checked_at), effects),
            false => effects.dropped.push(first.id),
        }
        effects.dropped.extend(held.map(|(change, _)| change.id));
    }

    pub(super) fn propose_change_at(
        &mut self,
        seen: ferrite_apply::AppliedPosition,
        change: &ConfChange,
        effects: &mut Effects<R>,
    ) {
        match self.raw.is_leader()
            && self.raw.term() == seen.term
            && self.raw.pending_conf_index() <= seen.index
            && !self.has_unapplied_change()
        {
            true => self.take_change(change, Origin::Caller(seen.index), effects),
            false => effects.dropped.push(change.id),
        }
    }

    /// Tells whether the log has only the entries of a bootstrap or a restore. Proposals then wait until it has stored one of a leader:
    /// the first publishes this member, and after a crash the others would take a published member with such a log for a second one.
    pub fn set_untouched(&mut self, is_untouched: bool) {
        self.is_untouched = is_untouched;
    }

    pub(super) fn flush_proposals(&mut self, effects: &mut Effects<R>) {
        if !self.knows_leader() || self.is_transferring() || self.is_untouched {
            for proposal in self.proposals.drain(..) {
                if self.held.len() >= HELD_PROPOSALS_MAX {
                    self.held.pop_front();
                }
                self.held.push_back(Held { proposal, ticks: 0 });
            }
            return;
        }
        if !self.held.is_empty() {
            let newer = std::mem::take(&mut self.proposals);
            self.proposals
                .extend(self.held.drain(..).map(|held| held.proposal));
            self.proposals.extend(newer);
        }
        if self.proposals.is_empty() {
            return;
        }
        let mut batch = Vec::with_capacity(self.proposals.len());
        let mut bytes = 0;
        for proposal in std::mem::take(&mut self.proposals) {
            if bytes > 0 && bytes + proposal.data.len() > PROPOSAL_BATCH_BYTES_MAX {
                self.propose(std::mem::take(&mut batch), effects);
                bytes = 0;
            }
            bytes += proposal.data.len();
            batch.push(proposal);
        }
        self.propose(batch, effects);
    }

    pub(super) fn propose(&mut self, batch: Vec<Proposal>, effects: &mut Effects<R>) {
        let data = batch.iter().map(|proposal| proposal.data.clone()).collect();
        let term = self.raw.term();
        if self.raw.propose_batch(data).is_err() {
            (effects.dropped).extend(batch.iter().map(|proposal| proposal.id));
            return;
        }
        for proposal in batch {
            self.unconfirmed.push(term, proposal);
        }
    }

    pub(super) fn tick_proposals(&mut self, effects: &mut Effects<R>) {
        let hold = self.params.hold_ticks;
        for held in &mut self.held {
            held.ticks += 1;
        }
        while self.held.front().is_some_and(|held| held.ticks > hold) {
            self.held.pop_front();
        }
        if let Some(waiting) = &mut self.waiting_change {
            waiting.ticks += 1;
        }
        if self.knows_leader() {
            self.release_changes(effects);
        }
    }
}
