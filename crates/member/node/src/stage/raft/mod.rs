//! The raft stage: owns the consensus core and the log in memory. It decides what to persist, send, apply and answer.
//! It uses no files and applies no entries.
//!
//! Proposals and messages arrive as inputs. [`Effects::persist`] goes to the log stage and [`Effects::apply`] to the
//! apply stage. Both report completion as inputs.
//!
//! Each part owns its state, and borrows what it reads. Only this module, `messages` and `leadership` connect the parts.

mod catch_up;
mod change_requests;
mod changes;
mod consensus;
mod disk;
mod early_votes;
mod election;
mod followers;
mod in_flight;
mod interface;
mod leadership;
mod log;
mod lost_commit;
mod messages;
mod priority;
mod proposals;
mod reads;
mod succession;
mod successor;
mod trial;
mod witness;

use std::collections::BTreeSet;

use ferrite_apply::AppliedPosition;
use ferrite_injected_bugs::{injected_bug, invariant};
use ferrite_lifecycle::gate::Gate;
use ferrite_membership::Cluster;
use ferrite_proto::raftpb::{ConfChange, HardState, Message, MessageType};
use ferrite_proto::{LogIndex, MemberId, Term};
use ferrite_raft::{LOCAL_APPEND_THREAD, LOCAL_APPLY_THREAD, MemStorage, RawNode, SnapshotStatus};
use ferrite_witness::{DiskHealth, wire};

use super::invariants;
use crate::state::revocations::LeaseBasis;
use crate::state::status::Leadership;
pub use catch_up::CatchUpLimits;
use change_requests::{ChangeRequests, Origin, Request};
use consensus::Core;
use disk::{Disk, Inquiry};
use election::Election;
use followers::{Followers, LeaderView};
pub use in_flight::Proposal;
pub use interface::{ApplyJob, Effects, Input, Params, PersistJob, Persisted};
use log::Log;
use lost_commit::LostCommit;
pub use lost_commit::Transfer;
use priority::Priority;
use proposals::Proposals;
use reads::Reads;
use witness::Witnesses;

/// The state of the stage; see the module documentation.
#[derive(Debug, Clone)]
pub struct RaftStage<R> {
    core: Core,
    log: Log,
    disk: Disk,
    followers: Followers,
    witnesses: Witnesses,
    election: Election,
    priority: Priority,
    proposals: Proposals,
    change_requests: ChangeRequests,
    reads: Reads<R>,
    lost_commit: LostCommit,
    /// The state after the last step.
    leadership: Leadership,
    fault_told: bool,
}

impl<R> RaftStage<R> {
    /// Starts with a core whose storage holds the recovered log.
    pub fn new(raw: RawNode<MemStorage>, hard_state: HardState, params: Params) -> Self {
        RaftStage {
            log: Log::new(raw.storage().log(), hard_state),
            disk: Disk::new(params.election_ticks),
            followers: Followers::default(),
            witnesses: Witnesses::default(),
            election: Election::new(params.election_ticks),
            priority: Priority::new(params.id, params.election_ticks),
            proposals: Proposals::default(),
            change_requests: ChangeRequests::default(),
            reads: Reads::new(params.first_read_context),
            lost_commit: LostCommit::default(),
            leadership: Leadership::default(),
            fault_told: false,
            core: Core {
                raw,
                params,
                is_stopping: false,
            },
        }
    }

    /// Reads the applied membership and the log, before the first step.
    pub fn begin(&mut self, cluster: &Cluster) {
        (self.witnesses).note_entries(self.core.storage().log(), self.core.id());
        self.witnesses.note_membership(cluster);
    }

    /// Drops the messages of members whose removal a start has found in the log. The transport refuses them only once that is applied.
    /// The entries of `--force-new-cluster` have the term of the old leader, so its later appends would fit behind them.
    pub fn ignore_members(&mut self, removed: BTreeSet<MemberId>) {
        self.election.ignored = removed;
    }

    /// Takes a witness for an ordinary follower, as etcd does.
    #[cfg(feature = "simulated-disk")]
    pub fn ignore_witnesses(&mut self) {
        self.witnesses.ignore(&mut self.core);
    }

    /// Tells whether the log has only the entries of a bootstrap or a restore. Proposals then wait until it has stored one of a leader:
    /// the first publishes this member, and after a crash the others would take a published member with such a log for a second one.
    pub fn set_untouched(&mut self, is_untouched: bool) {
        self.proposals.is_untouched = is_untouched;
    }

    /// Takes what the gate says about elections. A leader that is restrained steps down.
    pub fn follow_gate(&mut self, gate: &Gate) {
        self.election.gate.clone_from(gate);
        if !self.election.may_lead(&self.core) {
            self.core.set_campaign_allowed(false);
        }
    }

    /// The leader and the log indexes.
    pub fn leadership(&self) -> Leadership {
        self.leadership
    }

    /// Read access to the core, for example to the progress of followers.
    pub fn core(&self) -> &RawNode<MemStorage> {
        &self.core
    }

    /// The core, for a model checker that begins elections without counting ticks.
    #[cfg(feature = "simulated-disk")]
    pub fn core_mut(&mut self) -> &mut RawNode<MemStorage> {
        &mut self.core
    }

    /// Whether one write to the log has lasted an election timeout.
    pub fn is_disk_stalled(&self) -> bool {
        self.disk.is_log_stalled()
    }

    /// Whether the next entry has waited too long for the database.
    pub fn is_database_stalled(&self) -> bool {
        self.disk.database() >= DiskHealth::Stalled
    }

    /// Whether the cluster has a witness.
    pub fn has_witness(&self) -> bool {
        !self.witnesses.ids.is_empty()
    }

    /// The bytes of the log in memory, stored or not.
    pub fn log_bytes(&self) -> u64 {
        self.core.storage().bytes() + self.disk.unstored_bytes
    }

    /// For a leader: the priority and the ID of each voter with data that answers and keeps up.
    pub fn successors(&self) -> impl Iterator<Item = (u64, MemberId)> {
        self.view().steady()
    }

    /// The ticks until the transfers that this member has asked for are forgotten.
    pub fn transfer_debt(&self) -> usize {
        self.priority.transfer_debt()
    }

    /// Returns a job for the commit index that the log has not got yet. Call it before the member stops.
    pub fn take_deferred(&mut self) -> Option<PersistJob> {
        self.log.take_deferred()
    }

    /// Handles a batch of inputs and returns their effects.
    pub fn step(&mut self, inputs: impl IntoIterator<Item = Input<R>>) -> Effects<R> {
        let mut effects = Effects::default();
        for input in inputs {
            self.handle_input(input, &mut effects);
            if let Some(request) = &self.change_requests.waiting {
                let objections = request.objections(self.view());
                (self.change_requests).release(&mut self.core, objections, &mut effects);
            }
            if let Some(forwarded) = self.proposals.release_forwarded(&self.core) {
                (forwarded.into_iter()).for_each(|it| self.receive_forwarded(it, &mut effects));
            }
        }
        self.settle(&mut effects);
        if let Some(fault) = self.core.log_fault()
            && !std::mem::replace(&mut self.fault_told, true)
        {
            effects.log_fault = Some(fault.clone());
            effects.send.clear();
        }
        (effects.persist.iter()).for_each(|job| self.disk.begin_write(&job.entries));
        self.refresh_leadership();
        effects
    }

    /// Like [`RaftStage::step`], and decides which proposals are repeated. `is_waiting` tells whether a client waits for a request.
    ///
    /// A client is answered before this stage learns that its entry is applied. So a proposal of an earlier term was lost if its
    /// client still waits.
    pub fn step_for_clients(
        &mut self,
        inputs: impl IntoIterator<Item = Input<R>>,
        is_waiting: impl Fn(u64) -> bool,
    ) -> Effects<R> {
        self.change_requests.retain(&is_waiting);
        let mut has_ticked = false;
        let note_tick = |input: &Input<R>| has_ticked |= matches!(input, Input::Tick);
        let mut effects = self.step(inputs.into_iter().inspect(note_tick));
        if has_ticked {
            self.change_requests.repeat_returned(&mut effects.dropped);
            self.proposals.review(&is_waiting, &mut effects.lost);
        }
        if !injected_bug!("repeat-answered") {
            effects.lost.retain(|proposal| is_waiting(proposal.id));
        }
        effects
    }

    fn view(&self) -> LeaderView<'_> {
        LeaderView {
            core: &self.core,
            followers: &self.followers,
            witnesses: &self.witnesses,
            disk: &self.disk,
        }
    }

    /// The index up to which the disk has the log.
    fn stored_index(&self) -> LogIndex {
        match self.core.has_unstable_snapshot() {
            true => self.leadership.stored,
            false => self.core.stored_index(),
        }
    }

    fn handle_input(&mut self, input: Input<R>, effects: &mut Effects<R>) {
        let core = &mut self.core;
        match input {
            Input::Peer(message) => self.receive(message, effects),
            Input::Propose(proposal) => self.proposals.queued.push(proposal),
            Input::ProposeInTerm {
                term,
                proposal,
                leases,
            } => self.propose_in_term(term, proposal, &leases, effects),
            Input::ProposeConfChange(change) => self.propose_or_hold_change(change, effects),
            Input::ProposeConfChangeAt { seen, change } => {
                self.propose_change_at(seen, change, effects)
            }
            Input::Read(waiter) => self.reads.unsent.push(waiter),
            Input::Persisted(done) => self.persisted(done, effects),
            Input::Applied(responses) => {
                for message in responses {
                    core.deliver(message, effects);
                }
                self.change_requests.fail_lost(core, &mut effects.dropped);
                self.proposals.find_lost(core, &mut effects.lost);
            }
            Input::AppliedUnanswered(id) => self.proposals.in_flight.retain(|other| other != id),
            Input::ConfChange(index, change) => {
                let stored = core.storage().hard_state().commit;
                invariant!(
                    index <= stored,
                    "the membership change {index} is applied, and the log has the commit index {stored}"
                );
                if let Err(error) = core.apply_conf_change(index, &change) {
                    let text = format!("a committed membership change: {error}");
                    effects.rejected_messages.push(text);
                }
            }
            Input::Membership(index, cluster) => {
                let difference = changes::compare_membership(core, index, &cluster);
                effects.rejected_messages.extend(difference);
                self.witnesses.note_membership(&cluster);
            }
            Input::DatabaseDurable { index, conf_state } => {
                self.log.release(core, index, conf_state)
            }
            Input::TransferLeader(to) => self.transfer_to(to),
            Input::TransferDebt(ticks) => self.priority.set_transfer_debt(ticks),
            Input::Gate(gate) => self.follow_gate(&gate),
            Input::HandOver => self.hand_over(),
            Input::Stopping => core.is_stopping = true,
            Input::SnapshotWaits => self.hand_over_if_stuck(),
            Input::SnapshotArrives(transfer) => {
                effects.send.extend(self.lost_commit.reminders(transfer))
            }
            Input::NewerDatabase(transfer, database) => self.lost_commit.note(transfer, database),
            Input::Skipped => self.forget_proposed(),
            Input::EndTerm(term) => core.end_term(term),
            Input::Unreachable(id) => {
                self.witnesses.note_unreachable(id);
                core.report_unreachable(id);
            }
            Input::Unsent(message) => {
                for entry in message.entries {
                    match wire::change_in(&entry) {
                        Some(change) => self.change_requests.returned.push(change),
                        None => _ = self.proposals.returned.insert((message.term, entry.data)),
                    }
                }
            }
            Input::Stopped(id) => {
                self.witnesses.stopped.insert(id);
                self.witnesses.note_unreachable(id);
                let delay = self.priority.campaign_delay(core, &self.witnesses);
                self.election.note_stopped(core, id, &self.witnesses, delay);
            }
            Input::SnapshotSent { id, ok } => {
                let status = match ok {
                    true => SnapshotStatus::Finish,
                    false => SnapshotStatus::Failure,
                };
                core.report_snapshot(id, status);
                self.log.catch_up.end_transfer(id);
            }
            Input::DatabaseBusy(applied) => self.disk.note_database_busy(applied),
            Input::Tick => self.tick(effects),
            Input::AdvanceTicks(ticks) => (0..ticks).for_each(|_| core.tick()),
        }
    }

    fn persisted(&mut self, done: Persisted, effects: &mut Effects<R>) {
        self.disk.end_write(&done.entries);
        self.proposals.is_untouched &= done.entries.is_empty() && done.snapshot.is_none();
        // A stall has ended, and the acknowledgement of this write may complete a transfer before the next tick.
        self.allow_campaign(true);
        if done.snapshot.is_some() {
            self.forget_proposed();
        }
        for message in self.log.store(&mut self.core, done) {
            if message.to == self.core.id() {
                self.core.deliver(message, effects);
            } else {
                effects.send.push(message);
            }
        }
    }

    /// Forgets what this member has proposed, because it skips entries that may contain those proposals.
    fn forget_proposed(&mut self) {
        self.proposals.in_flight.clear();
        self.change_requests.forget_proposed();
    }

    fn tick(&mut self, effects: &mut Effects<R>) {
        self.tick_leadership(effects);
        let stored = self.stored_index();
        match self.disk.tick_lag(&self.core, stored) {
            Some(Inquiry::CommitIndex) => _ = self.reads.request_index(&mut self.core),
            Some(Inquiry::Sync) => effects.persist.push(self.log.sync_job(Vec::new())),
            None => {}
        }
        self.proposals.tick(self.core.params.hold_ticks);
        self.change_requests.tick();
        if self.core.knows_leader() {
            self.release_held_changes(effects);
        }
        self.reads.tick(&mut self.core, effects);
        let matched = |id| self.core.matched(id).filter(|_| self.core.is_leader());
        self.log.catch_up.tick(self.core.params.catch_up, matched);
        effects.persist.extend(self.take_deferred());
    }

    /// Proposes at once, because a later input of this batch may end the term. The proposal is not remembered: in another term it
    /// must not be proposed.
    fn propose_in_term(
        &mut self,
        term: Term,
        proposal: Proposal,
        leases: &LeaseBasis,
        effects: &mut Effects<R>,
    ) {
        // The revocations among the earlier inputs of this batch count too.
        self.settle(effects);
        let its_term = self.core.is_leader() && self.core.term() == term;
        let is_valid = (its_term || injected_bug!("expire-when-deposed"))
            && !self.log.may_have_reused(&self.core, leases);
        if !is_valid || self.core.propose(proposal.data).is_err() {
            effects.dropped.push(proposal.id);
        }
    }

    /// Passes the proposals of a follower to the core, or holds them back during a transfer of leadership. A membership change also
    /// waits until this leader has applied a committed one: the follower may have answered that already, and raft would drop the next.
    fn receive_forwarded(&mut self, message: Message, effects: &mut Effects<R>) {
        if self.core.is_transferring()
            || (self.log.changes.is_applying(&self.core)
                && message.entries.iter().any(changes::is_change))
        {
            return self.proposals.hold_forwarded(&self.core, message);
        }
        // A membership change travels alone.
        match message.entries.iter().find_map(wire::change_in) {
            Some(change) => self.take_change(change, Origin::Follower(Box::new(message)), effects),
            None => _ = self.core.deliver(message, effects),
        }
    }

    fn propose_or_hold_change(&mut self, change: ConfChange, effects: &mut Effects<R>) {
        self.proposals.flush(&mut self.core, effects);
        let checked_at = self.core.applied();
        match self.core.knows_leader() && self.change_requests.held.is_empty() {
            true => self.take_change(change, Origin::Caller(checked_at), effects),
            false => (self.change_requests).hold(change, checked_at, &mut effects.dropped),
        }
    }

    fn propose_change_at(
        &mut self,
        seen: AppliedPosition,
        change: ConfChange,
        effects: &mut Effects<R>,
    ) {
        match self.core.is_leader()
            && self.core.term() == seen.term
            && self.core.pending_conf_index() <= seen.index
            && !self.log.changes.has_unapplied(&self.core)
        {
            true => self.take_change(change, Origin::Caller(seen.index), effects),
            false => effects.dropped.push(change.id),
        }
    }

    /// Proposes the first held change, unless the log has a change that its check has not seen. The others are dropped for the same
    /// reason: two changes that were checked against one membership could cost the quorum.
    fn release_held_changes(&mut self, effects: &mut Effects<R>) {
        let mut held = std::mem::take(&mut self.change_requests.held).into_iter();
        let Some((first, checked_at)) = held.next() else {
            return;
        };
        // The entries among the earlier inputs of this batch count too.
        self.settle(effects);
        match self.log.changes.has_one_after(&self.core, checked_at) {
            true => effects.dropped.push(first.id),
            false => self.take_change(first, Origin::Caller(checked_at), effects),
        }
        effects.dropped.extend(held.map(|(change, _)| change.id));
    }

    /// Passes a change to raft, at once or when its new quorum has answered.
    fn take_change(&mut self, change: ConfChange, origin: Origin, effects: &mut Effects<R>) {
        let request = Request::new(change, origin, self.view());
        let objections = request.objections(self.view());
        if objections.lacks_quorum && !objections.blocks_writes {
            // The checks of this change have not seen an unapplied one, so raft must refuse it at once. That includes this batch.
            self.settle(effects);
            if !self.log.changes.has_unapplied(&self.core) {
                return self.change_requests.wait(request, &mut effects.dropped);
            }
        }
        (self.change_requests).pass(&mut self.core, request, objections, effects);
    }

    /// Passes everything that waits to the core, and takes all of its output.
    fn settle(&mut self, effects: &mut Effects<R>) {
        self.proposals.flush(&mut self.core, effects);
        self.reads.flush(&mut self.core);
        self.witnesses.feed(&mut self.core);
        self.log.changes.limit_commit(&mut self.core);
        while self.core.has_ready() {
            self.drain_ready(effects);
            self.proposals.flush(&mut self.core, effects);
            self.log.changes.limit_commit(&mut self.core);
            self.reads.flush(&mut self.core);
        }
    }

    fn drain_ready(&mut self, effects: &mut Effects<R>) {
        let ready = self.core.ready();
        if let Some(soft) = &ready.soft_state
            && soft.leader != MemberId::NONE
        {
            effects.leader_changed |= soft.leader != self.election.last_leader;
            self.election.last_leader = soft.leader;
            self.reads.repeat(&mut self.core);
        }
        for it in ready.read_states {
            if let Some(context) =
                (self.reads).confirm(&self.core, it.index, &it.request_ctx, effects)
            {
                self.priority.trial.note_read(context, it.index);
            }
        }
        // A candidate that lost its term in a crash would campaign for it again, with another log, and count the old votes.
        // So its requests wait for the job with its own vote, which follows them in this list.
        let mut vote_requests = Vec::new();
        for mut message in ready.messages {
            if !self.complete(&mut message) {
                continue;
            }
            match message.to {
                LOCAL_APPEND_THREAD => {
                    (self.witnesses).note_entries(&message.entries, self.core.id());
                    (message.responses.iter_mut())
                        .for_each(|it| self.complete_response(it, effects));
                    message.responses.append(&mut vote_requests);
                    (effects.persist).extend(self.log.persist_job(&self.core, message));
                }
                LOCAL_APPLY_THREAD => {
                    let last = message.entries.last().map_or(LogIndex::ZERO, |it| it.index);
                    invariants::applied_is_logged(last, self.core.submitted_index());
                    effects.apply.push(ApplyJob {
                        entries: message.entries,
                        responses: message.responses,
                    });
                }
                _ if message.msg_type() == MessageType::MsgVote
                    && !injected_bug!("lead-before-own-vote") =>
                {
                    vote_requests.push(message);
                }
                to => {
                    if message.msg_type() == MessageType::MsgSnap {
                        let index = Transfer::from(&message).snapshot.index;
                        self.log.catch_up.begin_transfer(to, index);
                    }
                    invariants::needs_no_sync(&message);
                    effects.send.push(message);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use ferrite_proto::raftpb::{ConfState, Entry, EntryType, Snapshot, SnapshotMetadata};
    use ferrite_raft::{Config, ReadOnlyOption, StateRole};

    /// A member of the cluster of 1, 2 and 3 that has received no messages.
    fn member(id: MemberId) -> RaftStage<u8> {
        let mut storage = MemStorage::new();
        let metadata = SnapshotMetadata {
            conf_state: Some(ConfState {
                voters: vec![MemberId(1), MemberId(2), MemberId(3)],
                ..ConfState::default()
            }),
            index: LogIndex(1),
            term: Term(1),
        };
        storage
            .apply_snapshot(Snapshot {
                metadata: Some(metadata),
                ..Snapshot::default()
            })
            .expect("an empty log takes it");
        let config = Config {
            id,
            election_tick: 10,
            heartbeat_tick: 1,
            applied: LogIndex(1),
            async_storage_writes: true,
            max_size_per_msg: u64::MAX,
            max_committed_size_per_ready: u64::MAX,
            max_uncommitted_entries_size: u64::MAX,
            max_inflight_msgs: 16,
            max_inflight_bytes: u64::MAX,
            check_quorum: true,
            pre_vote: true,
            read_only: ReadOnlyOption::Safe,
            disable_proposal_forwarding: false,
            forward_in_term: true,
            skip_repeated_acks: true,
            runs_ahead_of_storage: true,
            requester_confirms_reads: true,
            counts_late_votes: true,
            disable_conf_change_validation: false,
            step_down_on_removal: false,
            seed: id.0,
        };
        let raw = RawNode::new(config, storage).expect("a good configuration");
        let params = Params {
            id,
            election_ticks: 10,
            read_retry_ticks: 5,
            hold_ticks: 12,
            strict_reconfig_check: true,
            catchup_entries: 1,
            log_bytes_max: 1,
            pre_vote: true,
            priority: 1,
            first_read_context: 1,
            catch_up: CatchUpLimits {
                bytes: u64::MAX,
                idle_ticks: 300,
            },
        };
        RaftStage::new(raw, HardState::default(), params)
    }

    #[test]
    fn a_read_without_a_quorum_fails_and_is_not_retried() {
        let mut stage = member(MemberId(1));
        let tick = || Input::Tick;
        stage.step([Input::Read(7)]);
        let (mut retried, mut failed, mut slow) = (0, Vec::new(), 0);
        for ticks in 1..=40 {
            let effects = stage.step([tick()]);
            retried += effects.reads_retried.len();
            slow += effects.slow_reads;
            for readers in effects.reads_failed {
                failed.push((ticks, readers));
            }
        }
        // Retries after five and ten ticks.
        assert_eq!(retried, 2);
        assert_eq!(failed, [(12, vec![7])]);
        assert_eq!(slow, 1);
    }

    /// Passes a job to the log and returns its completion, as the log stage does.
    fn persist(effects: &mut Effects<u8>) -> Vec<Input<u8>> {
        let completed = |job: PersistJob| {
            Input::Persisted(Persisted {
                hard_state: job.hard_state,
                entries: job.entries,
                snapshot: job.snapshot,
                responses: job.responses,
            })
        };
        effects.persist.drain(..).map(completed).collect()
    }

    #[test]
    fn two_candidates_of_the_same_moment_do_not_wait_for_the_leader_that_has_ended() {
        let mut stage = member(MemberId(1));
        let from = |from: MemberId, kind: MessageType, term: Term, reject: bool| {
            Input::Peer(Message {
                msg_type: kind as i32,
                from,
                to: MemberId(1),
                term,
                reject,
                ..Message::default()
            })
        };
        let mut effects =
            stage.step([from(MemberId(3), MessageType::MsgHeartbeat, Term(2), false)]);
        stage.step(persist(&mut effects));
        let mut effects = stage.step([Input::Stopped(MemberId(3))]);
        stage.step(persist(&mut effects));
        let mut effects = stage.step([from(
            MemberId(2),
            MessageType::MsgPreVoteResp,
            Term(3),
            false,
        )]);
        stage.step(persist(&mut effects));
        let state = |stage: &RaftStage<u8>| stage.core().basic_status().soft_state.state;
        assert_eq!(state(&stage), StateRole::Candidate);
        // The other follower is a candidate too.
        stage.step([from(MemberId(2), MessageType::MsgVoteResp, Term(3), true)]);
        let mut sent = Vec::new();
        for _ in 0..2 {
            let effects = stage.step([Input::Tick]);
            sent.extend(effects.send);
        }
        assert!(
            sent.iter()
                .any(|message| message.msg_type() == MessageType::MsgPreVote
                    && message.to == MemberId(2)),
            "{sent:?}"
        );
    }

    #[test]
    fn a_commit_from_a_candidate_is_not_contradicted_by_the_leader_of_an_earlier_term() {
        let mut stage = member(MemberId(1));
        let entry = |term, entry_type: EntryType| Entry {
            term: Term(term),
            index: LogIndex(2),
            entry_type: entry_type as i32,
            ..Entry::default()
        };
        let mut receive = |kind: MessageType, from, term, entry| {
            let message = Message {
                msg_type: kind as i32,
                from: MemberId(from),
                to: MemberId(1),
                term: Term(term),
                log_term: Term(1),
                index: LogIndex(1),
                entries: vec![entry],
                ..Message::default()
            };
            let mut effects = stage.step([Input::Peer(message)]);
            stage.core.forget_leader();
            assert!(effects.log_fault.is_none(), "{:?}", effects.log_fault);
            stage.step(persist(&mut effects));
            stage.core().basic_status().hard_state
        };
        receive(
            MessageType::MsgApp,
            2,
            2,
            entry(2, EntryType::EntryConfChange),
        );
        let learned = receive(
            MessageType::MsgPreVote,
            2,
            5,
            entry(2, EntryType::EntryNormal),
        );
        assert_eq!((learned.term, learned.commit), (Term(2), LogIndex(2)));
        let later = receive(MessageType::MsgApp, 3, 3, entry(3, EntryType::EntryNormal));
        assert_eq!(later.commit, learned.commit);
        assert_eq!(stage.core().entry_term(LogIndex(2)), Ok(Term(2)));
    }

    fn from_leader(from: MemberId, term: Term) -> Input<u8> {
        Input::Peer(Message {
            msg_type: MessageType::MsgHeartbeat as i32,
            from,
            to: MemberId(1),
            term,
            ..Message::default()
        })
    }

    fn forwarded(effects: Effects<u8>) -> Option<Message> {
        (effects.send.into_iter()).find(|message| message.msg_type() == MessageType::MsgProp)
    }

    const TICK: Input<u8> = Input::Tick;

    #[test]
    fn a_preferred_member_asks_later_after_many_transfers_and_never_while_it_stops() {
        for (input, expected) in [
            (Input::TransferDebt(0), Some(30)),
            (Input::TransferDebt(1_200), Some(30)),
            (Input::TransferDebt(1_300), Some(129)),
            (Input::TransferDebt(usize::MAX), Some(629)),
            (Input::Stopping, None),
        ] {
            let mut stage = member(MemberId(1));
            stage.core.params.priority = 2;
            stage.step([input]);
            let is_request = |it: &Message| it.msg_type() == MessageType::MsgTransferLeader;
            let asked = (1..1_000).find(|_| {
                let mut effects = stage.step([from_leader(MemberId(3), Term(2)), TICK]);
                stage.step(persist(&mut effects));
                let sent = effects.send;
                for read in sent.iter().filter(|it| !it.entries.is_empty()) {
                    stage.step([Input::Peer(Message {
                        msg_type: MessageType::MsgReadIndexResp as i32,
                        from: MemberId(3),
                        to: read.from,
                        term: Term(2),
                        ..read.clone()
                    })]);
                }
                sent.iter().any(is_request)
            });
            assert_eq!(asked, expected);
        }
    }

    #[test]
    fn only_a_returned_proposal_whose_client_waits_is_repeated() {
        let mut stage = member(MemberId(1));
        stage.step([from_leader(MemberId(3), Term(2))]);
        let [returned, _sent, abandoned] = [1, 2, 3].map(|id: u64| {
            let data = Bytes::from(id.to_string());
            forwarded(stage.step([Input::Propose(Proposal { id, data })])).expect("a message")
        });
        // A copy from an earlier term says nothing about the one that was sent.
        let mut earlier = returned.clone();
        (earlier.term, earlier.entries[0].data) = (Term(1), Bytes::from("2"));
        stage.step([returned, abandoned, earlier].map(Input::Unsent));
        for expected in [&[1][..], &[]] {
            let lost = stage.step_for_clients([TICK], |id| id != 3).lost;
            let ids: Vec<u64> = lost.iter().map(|proposal| proposal.id).collect();
            assert_eq!(ids, expected);
        }
    }

    #[test]
    fn a_returned_membership_change_is_repeated_while_its_caller_waits() {
        for is_waiting in [true, false] {
            let mut stage = member(MemberId(1));
            let change = Input::ProposeConfChange(ConfChange {
                id: 7,
                node_id: MemberId(4),
                ..ConfChange::default()
            });
            let message = forwarded(stage.step([from_leader(MemberId(3), Term(2)), change]))
                .expect("a message");
            stage.step_for_clients([Input::Unsent(message.clone()), TICK], |_| is_waiting);
            assert_eq!(forwarded(stage.step([TICK])), is_waiting.then_some(message));
            assert_eq!(forwarded(stage.step([TICK])), None);
        }
    }

    /// Member 1 forwards the change 7 to the leader of term 2. It then applies one entry from the leader of `term`.
    fn entry_after_forwarded_change(
        term: Term,
        kind: EntryType,
    ) -> (RaftStage<u8>, Message, Vec<u64>) {
        let mut stage = member(MemberId(1));
        let change = Input::ProposeConfChange(ConfChange {
            id: 7,
            node_id: MemberId(4),
            ..ConfChange::default()
        });
        let mut effects = stage.step([from_leader(MemberId(3), Term(2)), change]);
        stage.step(persist(&mut effects));
        let message = forwarded(effects).expect("a message");
        let mut inputs = vec![Input::Peer(Message {
            msg_type: MessageType::MsgApp as i32,
            from: MemberId(3),
            to: MemberId(1),
            term,
            log_term: Term(1),
            index: LogIndex(1),
            commit: LogIndex(2),
            entries: vec![Entry {
                term,
                index: LogIndex(2),
                entry_type: kind as i32,
                ..Entry::default()
            }],
            ..Message::default()
        })];
        let mut dropped = Vec::new();
        while !inputs.is_empty() {
            let mut effects = stage.step(inputs);
            inputs = persist(&mut effects);
            inputs.extend(
                effects
                    .apply
                    .into_iter()
                    .map(|job| Input::Applied(job.responses)),
            );
            dropped.extend(effects.dropped);
        }
        assert_eq!(stage.core().basic_status().applied, LogIndex(2));
        (stage, message, dropped)
    }

    #[test]
    fn a_membership_change_fails_once_it_is_lost_with_its_leader() {
        let dropped = |term| entry_after_forwarded_change(term, EntryType::EntryNormal).2;
        assert_eq!((dropped(Term(2)), dropped(Term(3))), (vec![], vec![7]));
    }

    #[test]
    fn a_returned_membership_change_fails_if_another_change_has_followed_its_check() {
        let (mut stage, message, _) =
            entry_after_forwarded_change(Term(2), EntryType::EntryConfChange);
        stage.step_for_clients([Input::Unsent(message), TICK], |_| true);
        let effects = stage.step([TICK]);
        assert_eq!(effects.dropped, [7]);
        assert_eq!(forwarded(effects), None);
    }

    /// Passes inputs to the members 1 and 2 at the same moment, then their messages to each other until there are none.
    fn exchange(stages: &mut [RaftStage<u8>; 2], mut inputs: [Vec<Input<u8>>; 2]) {
        while inputs.iter().any(|inputs| !inputs.is_empty()) {
            let current = std::mem::take(&mut inputs);
            for (own, (stage, current)) in stages.iter_mut().zip(current).enumerate() {
                let mut effects = stage.step(current);
                inputs[own].extend(persist(&mut effects));
                let sent = effects
                    .send
                    .into_iter()
                    .filter(|message| message.to != MemberId(3));
                inputs[1 - own].extend(sent.map(Input::Peer));
            }
        }
    }

    #[test]
    fn followers_that_learn_of_the_leaders_end_a_tick_apart_split_the_votes_at_most_once() {
        let heartbeat = |to| {
            vec![Input::Peer(Message {
                msg_type: MessageType::MsgHeartbeat as i32,
                from: MemberId(3),
                to,
                term: Term(2),
                ..Message::default()
            })]
        };
        let tick = || vec![Input::Tick];
        let mut stages = [member(MemberId(1)), member(MemberId(2))];
        exchange(
            &mut stages,
            [heartbeat(MemberId(1)), heartbeat(MemberId(2))],
        );
        exchange(&mut stages, [vec![Input::Stopped(MemberId(3))], vec![]]);
        exchange(&mut stages, [tick(), tick()]);
        exchange(&mut stages, [vec![], vec![Input::Stopped(MemberId(3))]]);
        let leaders =
            |stages: &[RaftStage<u8>; 2]| stages.each_ref().map(|stage| stage.core().leader());
        // Both have their turn at this tick.
        exchange(&mut stages, [tick(), tick()]);
        assert_eq!(leaders(&stages), [MemberId::NONE, MemberId::NONE]);
        exchange(&mut stages, [tick(), tick()]);
        assert_eq!(leaders(&stages), [MemberId(1), MemberId(1)]);
    }
}
