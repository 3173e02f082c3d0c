//! The raft stage: owns the consensus core and the log in memory. It decides what to persist, send, apply and answer.
//! It uses no files and applies no entries.
//!
//! Proposals and messages arrive as inputs. [`Effects::persist`] goes to the log stage and [`Effects::apply`] to the
//! apply stage. Both report completion as inputs.

mod catch_up;
mod changes;
mod database;
mod disks;
mod early_votes;
mod leadership;
mod lost_commit;
mod new_quorum;
mod priority;
mod proposals;
mod reads;
mod succession;
mod trial;
mod unconfirmed;
mod unsent;
mod unstored;
mod witness;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use ferrite_apply::AppliedPosition;
use ferrite_injected_bugs::{injected_bug, invariant, rare_branch};
use ferrite_lifecycle::gate::Gate;
use ferrite_membership::Cluster;
use ferrite_proto::raftpb::{
    ConfChange, ConfState, Entry, HardState, Message, MessageType, Snapshot,
};
use ferrite_proto::{LogIndex, MemberId, Term};
use ferrite_raft::{
    Error as RaftError, LOCAL_APPEND_THREAD, LOCAL_APPLY_THREAD, MemStorage, RawNode,
    SnapshotStatus,
};
use ferrite_witness::wire;

use super::invariants;
use crate::state::revocations::{LeaseBasis, Revocations, granted_by, revoked_by};
use crate::state::status::Leadership;
use catch_up::CatchUp;
pub use catch_up::CatchUpLimits;
use changes::LoggedChanges;
use database::Databases;
use disks::Disks;
use early_votes::EarlyVotes;
use lost_commit::LostCommit;
pub use lost_commit::Transfer;
use priority::Priorities;
use proposals::{Held, ProposedChange};
use reads::ReadRound;
use succession::Succession;
pub use unconfirmed::Proposal;
use unconfirmed::Unconfirmed;
use unsent::Unsent;
use unstored::Unstored;
use witness::Witnesses;

/// A job that the log stage has completed. Jobs complete in order.
#[derive(Debug, Clone, Default)]
pub struct Persisted {
    /// The hard state that was written, if any.
    pub hard_state: Option<HardState>,
    /// The entries that were written.
    pub entries: Vec<Entry>,
    /// The snapshot that was saved before them, if any.
    pub snapshot: Option<Snapshot>,
    /// Messages to raft itself that this write allows.
    pub responses: Vec<Message>,
}

/// A job for the log stage. Jobs are written in order.
#[derive(Debug, Clone, Default)]
pub struct PersistJob {
    /// The new hard state, if it changed.
    pub hard_state: Option<HardState>,
    /// Entries to append. The first may overwrite earlier entries from its index on.
    pub entries: Vec<Entry>,
    /// A raft snapshot whose database has already been received.
    pub snapshot: Option<Snapshot>,
    /// Messages to peers and to raft itself that may be sent only after an fsync has covered this job.
    pub responses: Vec<Message>,
    /// Whether the job requires an fsync: it has entries, a new term or vote, or the commit of a membership change.
    pub must_sync: bool,
}

/// Committed entries for the apply stage. The log stage has them in its queue, and may not have written them.
#[derive(Debug, Clone, Default)]
pub struct ApplyJob {
    /// The entries, in log order.
    pub entries: Vec<Entry>,
    /// Messages to raft once the entries are applied.
    pub responses: Vec<Message>,
}

/// Inputs of the stage. `R` is the type of a waiting linearizable read.
#[derive(Debug, Clone)]
pub enum Input<R> {
    /// A message from another member.
    Peer(Message),
    /// Propose this request.
    Propose(Proposal),
    /// Propose a request if this member leads in exactly this term; otherwise drop it.
    ProposeInTerm {
        /// The term in which the request was created.
        term: Term,
        /// The request.
        proposal: Proposal,
        /// The request is also dropped if the log revokes one of these leases after this basis, and grants its ID again.
        leases: LeaseBasis,
    },
    /// Propose a membership change. Its ID identifies the waiting caller.
    ProposeConfChange(ConfChange),
    /// The same, but drop it unless this member leads in the term of `seen`, and the log has no later change.
    ProposeConfChangeAt {
        /// The position of the membership for which the change was decided.
        seen: ferrite_apply::AppliedPosition,
        /// The change.
        change: ConfChange,
    },
    /// A linearizable read.
    Read(R),
    /// The log stage has completed a job.
    Persisted(Persisted),
    /// The apply stage has completed a job.
    Applied(Vec<Message>),
    /// The proposal with this ID is applied, but its client gets the response later.
    AppliedUnanswered(u64),
    /// The membership change at this index was applied. If it was refused, its node ID is 0.
    ConfChange(LogIndex, ConfChange),
    /// The membership after the change or the database with this index.
    Membership(LogIndex, Arc<Cluster>),
    /// The database file is durable up to this index. The log before it may be released, and a raft snapshot may use
    /// it.
    DatabaseDurable {
        /// Applied index inside the file.
        index: LogIndex,
        /// Membership inside the file.
        conf_state: ConfState,
    },
    /// Transfer leadership to this member.
    TransferLeader(MemberId),
    /// The transfers that an earlier run has asked for are forgotten after this many ticks.
    TransferDebt(usize),
    /// Transfer leadership, if this member has it, because its database is damaged.
    HandOver,
    /// This member stops. From here on it does not ask for the leadership, and its witness does not begin to stand in.
    Stopping,
    /// A snapshot has waited long for a commit or a read of the database.
    SnapshotWaits,
    /// A leader has begun to send a snapshot to this member.
    SnapshotArrives(Transfer),
    /// A transfer was refused, because its database has this position, which is after its snapshot.
    NewerDatabase(Transfer, AppliedPosition),
    /// The apply stage has skipped entries. They may hold any proposal, so none is safe to propose again.
    Skipped,
    /// If this member leads in this term, it steps down and campaigns for the next one.
    EndTerm(Term),
    /// A message to this member was lost.
    Unreachable(MemberId),
    /// The transport returns forwarded proposals of which no byte has left this process.
    Unsent(Message),
    /// The process of this member seems to have ended: all its connections are closed, and new ones fail.
    Stopped(MemberId),
    /// The transfer of a snapshot to a member has ended.
    SnapshotSent {
        /// The member.
        id: MemberId,
        /// Whether the member received it.
        ok: bool,
    },
    /// What the member's gate says from here on.
    Gate(Box<Gate>),
    /// Precedes a tick while the database is written or read, with the index that the apply stage has reached.
    DatabaseBusy(LogIndex),
    /// One tick has passed.
    Tick,
    /// Advance the election clock by this many ticks. Used at start.
    AdvanceTicks(usize),
}

/// The effects of one step. Send first, then persist, then apply; the order of the rest does not matter.
#[derive(Debug)]
pub struct Effects<R> {
    /// Messages that may be sent at once.
    pub send: Vec<Message>,
    /// Jobs for the log stage.
    pub persist: Vec<PersistJob>,
    /// Jobs for the apply stage.
    pub apply: Vec<ApplyJob>,
    /// Reads to answer once this index is applied.
    pub reads_ready: Vec<(LogIndex, Vec<R>)>,
    /// The rounds of reads for which no quorum has confirmed the leader within the request timeout.
    pub reads_failed: Vec<Vec<R>>,
    /// IDs of the proposals that raft dropped.
    pub dropped: Vec<u64>,
    /// IDs of the membership changes that this leader has refused, because they would stop the writes.
    pub blocking_changes: Vec<u64>,
    /// Proposals that have not left this member, and those of an earlier term whose entries are all applied.
    /// [`RaftStage::step_for_clients`] leaves only those that were lost; propose each of them again.
    pub lost: Vec<Proposal>,
    /// Whether there is a new leader.
    pub leader_changed: bool,
    /// Descriptions of invalid messages from peers, to be logged.
    pub rejected_messages: Vec<String>,
    /// Whether this member has failed the trial of its links, to be logged.
    pub has_failed_trial: bool,
    /// Number of read-index rounds that timed out without a quorum's confirmation.
    pub slow_reads: usize,
    /// Contexts of read-index rounds that are sent again because no response arrived.
    pub reads_retried: Vec<u64>,
    /// Proof that acknowledged entries were lost: this member must stop and never start again. Reported once.
    pub log_fault: Option<RaftError>,
}

impl<R> Default for Effects<R> {
    fn default() -> Self {
        Effects {
            send: Vec::new(),
            persist: Vec::new(),
            apply: Vec::new(),
            reads_ready: Vec::new(),
            reads_failed: Vec::new(),
            dropped: Vec::new(),
            blocking_changes: Vec::new(),
            lost: Vec::new(),
            leader_changed: false,
            rejected_messages: Vec::new(),
            has_failed_trial: false,
            slow_reads: 0,
            reads_retried: Vec::new(),
            log_fault: None,
        }
    }
}

impl<R> Effects<R> {
    /// Whether there are no effects.
    pub fn is_empty(&self) -> bool {
        self.send.is_empty()
            && self.persist.is_empty()
            && self.apply.is_empty()
            && self.reads_ready.is_empty()
            && self.reads_failed.is_empty()
            && self.dropped.is_empty()
            && self.blocking_changes.is_empty()
            && self.lost.is_empty()
            && self.rejected_messages.is_empty()
            && !self.has_failed_trial
            && !self.leader_changed
            && self.slow_reads == 0
            && self.reads_retried.is_empty()
            && self.log_fault.is_none()
    }
}

/// Parameters of the stage, as ticks or counts.
#[derive(Debug, Clone)]
pub struct Params {
    /// The ID of this member.
    pub id: MemberId,
    /// Election timeout in ticks.
    pub election_ticks: usize,
    /// An unanswered read-index message is sent again after this many ticks (etcd: 500 ms).
    pub read_retry_ticks: usize,
    /// The request timeout. A proposal is dropped after waiting this many ticks for a leader.
    pub hold_ticks: usize,
    /// `--strict-reconfig-check`.
    pub strict_reconfig_check: bool,
    /// Entries before the durable index that are kept in memory for slow followers.
    pub catchup_entries: u64,
    /// Bytes of durable entries kept in memory for slow followers. A follower that needs older entries gets a
    /// snapshot. As many bytes may wait for the disk.
    pub log_bytes_max: u64,
    /// Limits of the log that is kept for a member that receives the database.
    pub catch_up: CatchUpLimits,
    /// Whether members ask for a pre-vote before an election.
    pub pre_vote: bool,
    /// `--leader-priority`.
    pub priority: u64,
    /// The first read-index context. It must be far from those of earlier runs, which the clock alone does not
    /// ensure: a late response to an earlier run could otherwise confirm a read of this run.
    pub first_read_context: u64,
}

/// The state of the stage; see the module documentation.
#[derive(Debug, Clone)]
pub struct RaftStage<R> {
    raw: RawNode<MemStorage>,
    params: Params,
    last_hard_state: HardState,
    /// A hard state in which only the commit index has changed. It needs no sync, so it goes to the log with the next job.
    deferred: Option<HardState>,
    changes: LoggedChanges,
    /// The revocations that this member has appended as the leader, as far as the log in memory reaches back.
    revocations: Revocations,
    /// Those of them that a grant of the same ID follows.
    reused_leases: Revocations,
    leadership: Leadership,
    last_leader: MemberId,
    held: VecDeque<Held>,
    /// The membership changes that wait for a leader, each with the applied index of the membership against which it was checked.
    /// They have no time limit: each stays until its caller is dropped.
    held_changes: Vec<(ConfChange, LogIndex)>,
    /// The membership changes that were passed to raft, and whose callers wait.
    proposed_changes: Vec<ProposedChange>,
    waiting_change: Option<new_quorum::WaitingChange>,
    held_forwarded: Vec<Message>,
    /// The cost of `held_forwarded`, in bytes.
    held_forwarded_cost: u64,
    proposals: Vec<Proposal>,
    unconfirmed: Unconfirmed,
    unsent: Unsent,
    succession: Option<Succession>,
    early_votes: EarlyVotes,
    priorities: Priorities,
    disks: Disks,
    databases: Databases,
    unstored: Unstored,
    witnesses: Witnesses,
    catch_up: CatchUp,
    lost_commit: LostCommit,
    unsent_reads: Vec<R>,
    rounds: VecDeque<ReadRound<R>>,
    read_context: u64,
    /// The members whose messages are dropped; see [`Self::ignore_members`].
    ignored: BTreeSet<MemberId>,
    gate: Gate,
    /// See [`Self::set_untouched`].
    is_untouched: bool,
    /// See [`Input::Stopping`].
    is_stopping: bool,
    fault_told: bool,
}

impl<R> RaftStage<R> {
    /// Starts with a core whose storage holds the recovered log.
    pub fn new(raw: RawNode<MemStorage>, hard_state: HardState, params: Params) -> Self {
        let mut changes = LoggedChanges::default();
        changes.note_entries(raw.storage().log());
        changes.note_stored(hard_state.commit);
        let read_context = params.first_read_context;
        RaftStage {
            raw,
            early_votes: EarlyVotes::new(params.election_ticks),
            disks: Disks::new(params.election_ticks),
            params,
            last_hard_state: hard_state,
            databases: Databases::default(),
            unstored: Unstored::default(),
            priorities: Priorities::default(),
            witnesses: Witnesses::default(),
            deferred: None,
            changes,
            revocations: Revocations::default(),
            reused_leases: Revocations::default(),
            leadership: Leadership::default(),
            last_leader: MemberId::NONE,
            held: VecDeque::new(),
            held_changes: Vec::new(),
            proposed_changes: Vec::new(),
            waiting_change: None,
            held_forwarded: Vec::new(),
            held_forwarded_cost: 0,
            proposals: Vec::new(),
            unconfirmed: Unconfirmed::default(),
            unsent: Unsent::default(),
            succession: None,
            catch_up: CatchUp::default(),
            lost_commit: LostCommit::default(),
            unsent_reads: Vec::new(),
            rounds: VecDeque::new(),
            read_context,
            ignored: BTreeSet::new(),
            gate: Gate::default(),
            is_untouched: false,
            is_stopping: false,
            fault_told: false,
        }
    }

    /// Reads the applied membership and the log, before the first step.
    pub fn begin(&mut self, cluster: &Cluster) {
        let log = self.raw.storage().log();
        self.witnesses.note_entries(log, self.params.id);
        self.witnesses.note_membership(cluster);
    }

    /// The term and the index of the last entry.
    fn log_end(&self) -> (Term, LogIndex) {
        let last = self.raw.last_index();
        (self.raw.entry_term(last).unwrap_or_default(), last)
    }

    fn may_lead(&self) -> bool {
        self.gate.may_lead(self.log_end())
    }

    /// The leader and the log indexes.
    pub fn leadership(&self) -> Leadership {
        self.leadership
    }

    /// Read access to the core, for example to the progress of followers.
    pub fn core(&self) -> &RawNode<MemStorage> {
        &self.raw
    }

    /// The core, for a model checker that begins elections without counting ticks.
    #[cfg(feature = "simulated-disk")]
    pub fn core_mut(&mut self) -> &mut RawNode<MemStorage> {
        &mut self.raw
    }

    /// Returns a job for the commit index that the log has not got yet. Call it before the member stops.
    pub fn take_deferred(&mut self) -> Option<PersistJob> {
        self.deferred.take().map(|hard_state| PersistJob {
            hard_state: Some(hard_state),
            ..PersistJob::default()
        })
    }

    /// Handles a batch of inputs and returns their effects.
    pub fn step(&mut self, inputs: impl IntoIterator<Item = Input<R>>) -> Effects<R> {
        let mut effects = Effects::default();
        for input in inputs {
            self.handle_input(input, &mut effects);
            self.release_waiting_change(&mut effects);
            self.release_forwarded(&mut effects);
        }
        self.settle(&mut effects);
        if let Some(fault) = self.raw.log_fault()
            && !std::mem::replace(&mut self.fault_told, true)
        {
            effects.log_fault = Some(fault.clone());
            effects.send.clear();
        }
        self.disks.own.writes.begin(effects.persist.len());
        (effects.persist.iter()).for_each(|job| self.unstored.begin_write(&job.entries));
        self.refresh_leadership();
        effects
    }

    /// Passes everything that waits to the core, and takes all of its output.
    fn settle(&mut self, effects: &mut Effects<R>) {
        self.flush_proposals(effects);
        self.flush_reads();
        self.feed_witness();
        self.limit_commit();
        while self.raw.has_ready() {
            self.drain_ready(effects);
            self.limit_commit();
            self.flush_reads();
        }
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
        let its_term = self.raw.is_leader() && self.raw.basic_status().hard_state.term == term;
        let is_unknown = leases.applied < self.log_start();
        let is_outdated =
            |id: &i64| is_unknown || self.reused_leases.last(*id) > Some(leases.applied);
        let is_valid = (its_term || injected_bug!("expire-when-deposed"))
            && !leases.ids.iter().any(is_outdated);
        if !is_valid || self.raw.propose(proposal.data).is_err() {
            effects.dropped.push(proposal.id);
        }
    }

    /// The index before the first entry of the log in memory.
    fn log_start(&self) -> LogIndex {
        ferrite_raft::Storage::first_index(self.raw.storage()).saturating_sub(1)
    }

    fn note_revocations(&mut self, entries: &[Entry]) {
        if !self.raw.is_leader() {
            (self.revocations, self.reused_leases) = Default::default();
            return;
        }
        for entry in entries {
            if let Some(id) = revoked_by(entry) {
                self.revocations.add(id, entry.index, self.log_start());
            } else if let Some(id) = granted_by(entry)
                && let Some(revoked_at) = self.revocations.last(id)
            {
                self.reused_leases.add(id, revoked_at, self.log_start());
            }
        }
    }

    fn ignores(&self, message: &Message) -> bool {
        let own = || (self.raw.basic_status().hard_state, self.log_end());
        self.ignored.contains(&message.from) || !self.gate.admits_message(message, own)
    }

    fn handle_input(&mut self, input: Input<R>, effects: &mut Effects<R>) {
        match input {
            Input::Peer(message) if self.ignores(&message) => {}
            Input::Peer(message) if message.entries.iter().any(wire::is_emptied) => {
                effects.rejected_messages.push(format!(
                    "{} from {:x}: its entries have no data, because the sender takes this member for a witness",
                    message.msg_type().as_str_name(),
                    message.from
                ));
            }
            Input::Peer(message) if wire::is_commit_notice(&message) => {
                self.raw.learn_commit((message.log_term, message.index))
            }
            Input::Peer(message) => {
                self.note_database(&message);
                if self.note_witness(&message)
                    && self.note_report(&message, effects)
                    && self.note_priority(&message)
                    && self.early_votes.admits(&message)
                    && self.note_append(&message)
                {
                    match message.msg_type() {
                        MessageType::MsgProp => self.receive_forwarded(message, effects),
                        _ => self.step_message(message, effects),
                    }
                }
            }
            Input::Propose(proposal) => self.proposals.push(proposal),
            Input::ProposeInTerm {
                term,
                proposal,
                leases,
            } => self.propose_in_term(term, proposal, &leases, effects),
            Input::ProposeConfChange(change) => self.propose_or_hold_change(change, effects),
            Input::ProposeConfChangeAt { seen, change } => {
                self.propose_change_at(seen, &change, effects)
            }
            Input::Read(waiter) => self.unsent_reads.push(waiter),
            Input::Persisted(done) => self.persisted(done, effects),
            Input::Applied(responses) => {
                for message in responses {
                    self.step_message(message, effects);
                }
                self.find_lost(effects);
            }
            Input::AppliedUnanswered(id) => self.unconfirmed.retain(|other| other != id),
            Input::ConfChange(index, change) => {
                let stored = self.raw.storage().hard_state().commit;
                invariant!(
                    index <= stored,
                    "the membership change {index} is applied, and the log has the commit index {stored}"
                );
                if let Err(error) = self.raw.apply_conf_change(index, &change) {
                    effects
                        .rejected_messages
                        .push(format!("a committed membership change: {error}"));
                }
            }
            Input::Membership(index, cluster) => {
                effects
                    .rejected_messages
                    .extend(self.compare_membership(index, &cluster));
                self.witnesses.note_membership(&cluster);
            }
            Input::DatabaseDurable { index, conf_state } => self.durable(index, conf_state),
            Input::TransferLeader(to) => self.transfer_to(to),
            Input::TransferDebt(ticks) => self.set_transfer_debt(ticks),
            Input::Gate(gate) => self.follow_gate(&gate),
            Input::HandOver => self.hand_over(),
            Input::Stopping => self.is_stopping = true,
            Input::SnapshotWaits => self.hand_over_if_stuck(),
            Input::SnapshotArrives(transfer) => {
                (effects.send).extend(self.lost_commit.reminders(transfer));
            }
            Input::NewerDatabase(transfer, database) => self.lost_commit.note(transfer, database),
            Input::Skipped => self.forget_proposed(),
            Input::EndTerm(term) => self.raw.end_term(term),
            Input::Unreachable(id) => {
                self.witnesses.note_unreachable(id);
                self.raw.report_unreachable(id);
            }
            Input::Unsent(message) => self.unsent.push(message),
            Input::Stopped(id) => self.member_stopped(id),
            Input::SnapshotSent { id, ok } => self.end_transfer(id, ok),
            Input::DatabaseBusy(applied) => self.databases.busy_at = Some(applied),
            Input::Tick => self.tick(effects),
            Input::AdvanceTicks(ticks) => {
                for _ in 0..ticks {
                    self.raw.tick();
                }
            }
        }
    }

    fn end_transfer(&mut self, to: MemberId, succeeded: bool) {
        let status = match succeeded {
            true => SnapshotStatus::Finish,
            false => SnapshotStatus::Failure,
        };
        self.raw.report_snapshot(to, status);
        self.catch_up.end_transfer(to);
    }

    fn step_message(&mut self, message: Message, effects: &mut Effects<R>) {
        let kind = message.msg_type();
        let from = message.from;
        let named = changes::change_named_in(&message);
        if let Err(error) = self.raw.step(message)
            && !matches!(error, RaftError::ProposalDropped)
            && !error.is_log_fault()
        {
            effects
                .rejected_messages
                .push(format!("{} from {from:x}: {error}", kind.as_str_name()));
        } else if let Some(entry) = named.filter(|_| !self.knows_leader()) {
            self.raw.learn_commit(entry);
        }
    }

    fn persisted(&mut self, done: Persisted, effects: &mut Effects<R>) {
        self.disks.own.writes.end(!done.entries.is_empty());
        self.unstored.end_write(&done.entries);
        self.is_untouched &= done.entries.is_empty() && done.snapshot.is_none();
        // A stall has ended, and the acknowledgement of this write may complete a transfer before the next tick.
        self.raw.set_campaign_allowed(self.may_lead());
        if let Some(hard_state) = done.hard_state {
            self.raw.storage_mut().set_hard_state(hard_state);
            self.changes.note_stored(hard_state.commit);
        }
        if done.snapshot.is_some() {
            self.forget_proposed();
        }
        let storage = self.raw.storage_mut();
        let installed = (done.snapshot).map_or(Ok(()), |snapshot| storage.apply_snapshot(snapshot));
        let stored = installed.and_then(|()| storage.append(&done.entries));
        assert!(
            stored.is_ok(),
            "the log in memory refuses what the disk has: {stored:?}"
        );
        for message in done.responses {
            if message.to == self.params.id {
                self.step_message(message, effects);
            } else {
                effects.send.push(message);
            }
        }
    }

    fn durable(&mut self, index: LogIndex, conf_state: ConfState) {
        // The apply stage can install a snapshot before the log stage has reported it. The stored log then has other entries.
        if self.raw.has_unstable_snapshot() && !injected_bug!("old-log-survives-snapshot") {
            rare_branch!("a commit of the database is reported before a received snapshot");
            return;
        }
        // It has other entries too while the reports of the last writes are on their way.
        if index > self.raw.stored_index() {
            return;
        }
        // The database can be ahead of this index in the middle of a batch. A campaign reads the entries after it.
        let applied = self.raw.basic_status().applied;
        let storage = self.raw.storage_mut();
        // A later snapshot may have overtaken this index. That is not an error.
        if storage
            .create_snapshot(index, Some(conf_state), Bytes::new())
            .is_err()
        {
            return;
        }
        let mut keep_from = index.saturating_sub(self.params.catchup_entries);
        let mut bytes = storage.bytes();
        for entry in storage.log() {
            if bytes <= self.params.log_bytes_max || entry.index > index {
                break;
            }
            bytes -= entry.data.len() as u64;
            keep_from = keep_from.max(entry.index);
        }
        let keep_from = self.catch_up.keep_after(
            keep_from.min(applied),
            storage.bytes(),
            self.params.catch_up,
        );
        if keep_from > LogIndex::ZERO {
            let _already_compacted = storage.compact(keep_from);
        }
    }

    fn tick(&mut self, effects: &mut Effects<R>) {
        self.tick_database();
        self.tick_priority(effects);
        self.tick_witness();
        self.tick_leadership();
        self.tick_unstored(effects);
        self.tick_proposals(effects);
        self.tick_reads(effects);
        let raw = &self.raw;
        self.catch_up.tick(self.params.catch_up, |id| {
            let (_, progress) = raw.progress().find(|(of, _)| *of == id)?;
            raw.is_leader().then_some(progress.matched)
        });
        effects.persist.extend(self.take_deferred());
    }

    fn drain_ready(&mut self, effects: &mut Effects<R>) {
        let ready = self.raw.ready();
        if let Some(soft) = &ready.soft_state
            && soft.leader != MemberId::NONE
        {
            effects.leader_changed |= soft.leader != self.last_leader;
            self.last_leader = soft.leader;
            self.repeat_reads();
        }
        for state in ready.read_states {
            self.read_confirmed(state.index, &state.request_ctx, effects);
        }
        // A candidate that lost its term in a crash would campaign for it again, with another log, and count the old votes.
        // So its requests wait for the job with its own vote, which follows them in this list.
        let mut vote_requests = Vec::new();
        for mut message in ready.messages {
            if !self.add_report(&mut message) {
                continue;
            }
            self.state_database(&mut message);
            self.state_last_change(&mut message);
            self.limit_receipt(&mut message);
            self.early_votes.mark(&mut message);
            self.state_priority(&mut message);
            self.address_witness(&mut message);
            if message.msg_type() == MessageType::MsgSnap
                && let Some(metadata) = message
                    .snapshot
                    .as_ref()
                    .and_then(|snapshot| snapshot.metadata.as_ref())
            {
                self.catch_up.begin_transfer(message.to, metadata.index);
            }
            match message.to {
                LOCAL_APPEND_THREAD => {
                    effects.send.extend(self.early_answers(&message.responses));
                    message.responses.append(&mut vote_requests);
                    effects.persist.extend(self.persist_job(message));
                }
                LOCAL_APPLY_THREAD => {
                    let last = message.entries.last().map_or(LogIndex::ZERO, |it| it.index);
                    invariants::applied_is_logged(last, self.raw.submitted_index());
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
                _ => {
                    invariants::needs_no_sync(&message);
                    effects.send.push(message);
                }
            }
        }
        self.flush_proposals(effects);
    }

    fn persist_job(&mut self, message: Message) -> Option<PersistJob> {
        debug_assert_eq!(message.msg_type(), MessageType::MsgStorageAppend);
        let hard_state = (message.term != Term::ZERO
            || message.vote != MemberId::NONE
            || message.commit != LogIndex::ZERO)
            .then_some(HardState {
                term: message.term,
                vote: message.vote,
                commit: message.commit,
            });
        let mut must_sync = !message.entries.is_empty() || message.snapshot.is_some();
        self.changes.note_entries(&message.entries);
        self.note_revocations(&message.entries);
        if let Some(state) = &hard_state {
            must_sync |= self
                .changes
                .needs_sync(self.last_hard_state.commit, state.commit);
            invariants::keeps_term_and_vote(self.last_hard_state, *state);
            must_sync |=
                state.term != self.last_hard_state.term || state.vote != self.last_hard_state.vote;
            self.last_hard_state = *state;
        }
        self.deferred = hard_state.or(self.deferred);
        (must_sync || !message.responses.is_empty()).then(|| PersistJob {
            hard_state: self.deferred.take(),
            entries: message.entries,
            snapshot: message.snapshot,
            responses: message.responses,
            must_sync,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ferrite_proto::raftpb::{EntryType, SnapshotMetadata};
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
            stage.raw.forget_leader();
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
            stage.params.priority = 2;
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
