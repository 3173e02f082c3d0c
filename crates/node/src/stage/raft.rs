//! The raft stage: owns the consensus core and the log in memory. It decides what to persist, send, apply and answer.
//! It uses no files and applies no entries.
//!
//! Proposals and messages arrive as inputs. [`Effects::persist`] goes to the log stage and [`Effects::apply`] to the
//! apply stage. Both report completion as inputs.

use std::collections::VecDeque;

use bytes::Bytes;
use ferrite_injected_bugs::injected_bug;
use ferrite_proto::raftpb::{
    ConfChange, ConfState, Entry, HardState, Message, MessageType, Snapshot,
};
use ferrite_raft::{
    Error as RaftError, LOCAL_APPEND_THREAD, LOCAL_APPLY_THREAD, MemStorage, RawNode,
    SnapshotStatus, StateRole,
};

use super::early_votes::EarlyVotes;
use super::gathering::{Gathering, can_gather};
use super::succession::Succession;
use super::unconfirmed::Unconfirmed;

pub use super::gathering::Grouping;
pub use super::unconfirmed::Proposal;

/// Most proposals held back while there is no leader. Beyond this the oldest is dropped, and its client times out.
const HELD_PROPOSALS_MAX: usize = 5_000;
/// Most membership changes held back while there is no leader; further ones are refused. They have no time limit:
/// each stays until its caller is dropped.
const HELD_CHANGES_MAX: usize = 64;
/// Most proposals of followers, of up to 1 MiB each, held back while leadership is being transferred. Further ones are lost.
const HELD_FORWARDED_MAX: usize = 64;
/// Most bytes of proposals in one raft message. etcd uses the same limit for one append.
const PROPOSAL_BATCH_BYTES_MAX: usize = 1 << 20;
/// Most read-index rounds in flight. Reads that arrive meanwhile share the next round.
const READ_ROUNDS_MAX: usize = 2;

/// A job that the log stage has completed. Jobs complete in order.
#[derive(Debug, Default)]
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
#[derive(Debug, Default)]
pub struct PersistJob {
    /// The new hard state, if it changed.
    pub hard_state: Option<HardState>,
    /// Entries to append. The first may overwrite earlier entries from its index on.
    pub entries: Vec<Entry>,
    /// A raft snapshot whose database has already been received.
    pub snapshot: Option<Snapshot>,
    /// Messages to peers and to raft itself that may be sent only after an fsync has covered this job.
    pub responses: Vec<Message>,
    /// Whether the job requires an fsync: it has entries, or a new term or vote.
    pub must_sync: bool,
}

/// Committed and locally durable entries for the apply stage.
#[derive(Debug, Default)]
pub struct ApplyJob {
    /// The entries, in log order.
    pub entries: Vec<Entry>,
    /// Messages to raft once the entries are applied.
    pub responses: Vec<Message>,
}

/// Inputs of the stage. `R` is the type of a waiting linearizable read.
#[derive(Debug)]
pub enum Input<R> {
    /// A message from another member.
    Peer(Message),
    /// Propose this request.
    Propose(Proposal),
    /// Propose a request if this member leads in exactly this term; otherwise drop it.
    ProposeInTerm {
        /// The term in which the request was created.
        term: u64,
        /// The request.
        proposal: Proposal,
    },
    /// Propose a membership change. Its ID identifies the waiting caller.
    ProposeConfChange(ConfChange),
    /// The caller of this membership change is gone: do not propose it any more.
    CancelConfChange(u64),
    /// A linearizable read.
    Read(R),
    /// The log stage has completed a job.
    Persisted(Persisted),
    /// The apply stage has completed a job.
    Applied(Vec<Message>),
    /// The proposal with this ID is applied, but its client gets the response later.
    AppliedUnanswered(u64),
    /// A committed membership change was applied. If it was refused, its node ID is 0.
    ConfChange(ConfChange),
    /// The database file is durable up to this index. The log before it may be released, and a raft snapshot may use
    /// it.
    DatabaseDurable {
        /// Applied index inside the file.
        index: u64,
        /// Membership inside the file.
        conf_state: ConfState,
        /// A snapshot is being sent to a follower, which will need the entries after it: keep them.
        keep_log: bool,
    },
    /// Transfer leadership to this member.
    TransferLeader(u64),
    /// A message to this member was lost.
    Unreachable(u64),
    /// The process of this member seems to have ended: all its connections are closed, and new ones fail.
    Stopped(u64),
    /// The transfer of a snapshot to a member has ended.
    SnapshotSent {
        /// The member.
        id: u64,
        /// Whether the member received it.
        ok: bool,
    },
    /// One tick has passed.
    Tick {
        /// Whether the oldest unfinished fsync has taken longer than an election timeout.
        disk_stalled: bool,
    },
    /// Advance the election clock by this many ticks. Used at start.
    AdvanceTicks(usize),
}

/// Why a linearizable read failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadFailure {
    /// Another leader was elected during the read.
    LeaderChanged,
    /// No quorum confirmed the leader within the request timeout. The waiting reads have been answered with that
    /// error.
    TimedOut,
}

/// The leader and the log indexes, as this member knows them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Leadership {
    /// The leader's ID; 0 if there is none.
    pub leader: u64,
    /// This member's term.
    pub term: u64,
    /// Whether this member is the leader.
    pub is_leader: bool,
    /// Whether this member leads as the only voter and has committed an entry in this term. Its commit index is then
    /// current, and reads need no confirmation.
    pub local_reads_safe: bool,
    /// Whether an election began before the election timeout, so that a former leader may renew leases for longer.
    pub is_early: bool,
    /// Last index of the log in memory.
    pub last_index: u64,
    /// Commit index.
    pub committed: u64,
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
    pub reads_ready: Vec<(u64, Vec<R>)>,
    /// Reads to refuse.
    pub reads_failed: Vec<(ReadFailure, Vec<R>)>,
    /// IDs of the proposals that raft dropped.
    pub dropped: Vec<u64>,
    /// Proposals of an earlier term whose entries are all applied. If a client still waits for one of them, it was lost
    /// and is safe to propose again.
    pub lost: Vec<Proposal>,
    /// Whether there is a new leader.
    pub leader_changed: bool,
    /// Descriptions of invalid messages from peers, to be logged.
    pub rejected_messages: Vec<String>,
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
            lost: Vec::new(),
            leader_changed: false,
            rejected_messages: Vec::new(),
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
            && self.lost.is_empty()
            && self.rejected_messages.is_empty()
            && !self.leader_changed
            && self.slow_reads == 0
            && self.reads_retried.is_empty()
            && self.log_fault.is_none()
    }
}

struct ReadRound<R> {
    context: u64,
    waiters: Vec<R>,
    ticks_waited: usize,
}

/// Parameters of the stage, as ticks or counts.
#[derive(Debug, Clone)]
pub struct Params {
    /// The ID of this member.
    pub id: u64,
    /// Election timeout in ticks.
    pub election_ticks: usize,
    /// An unanswered read-index message is sent again after this many ticks (etcd: 500 ms).
    pub read_retry_ticks: usize,
    /// A proposal is dropped after waiting this many ticks for a leader.
    pub hold_ticks: usize,
    /// Entries before the durable index that are kept in memory for slow followers.
    pub catchup_entries: u64,
    /// Bytes of durable entries kept in memory for slow followers. A follower that needs older entries gets a
    /// snapshot.
    pub log_bytes_max: u64,
    /// Whether members ask for a pre-vote before an election.
    pub pre_vote: bool,
    /// The first read-index context. It must be far from those of earlier runs, which the clock alone does not
    /// ensure: a late response to an earlier run could otherwise confirm a read of this run.
    pub first_read_context: u64,
}

struct Held {
    proposal: Proposal,
    ticks: usize,
}

/// The state of the stage; see the module documentation.
pub struct RaftStage<R> {
    raw: RawNode<MemStorage>,
    params: Params,
    last_hard_state: HardState,
    leadership: Leadership,
    last_leader: u64,
    held: VecDeque<Held>,
    held_changes: VecDeque<ConfChange>,
    held_forwarded: Vec<Message>,
    proposals: Vec<Proposal>,
    gathering: Gathering,
    /// See [`RaftStage::delayed`].
    delayed: usize,
    unconfirmed: Unconfirmed,
    succession: Option<Succession>,
    early_votes: EarlyVotes,
    unsent_reads: Vec<R>,
    rounds: VecDeque<ReadRound<R>>,
    read_context: u64,
    stalled_ticks: usize,
    fault_told: bool,
}

impl<R> RaftStage<R> {
    /// Starts with a core whose storage holds the recovered log.
    pub fn new(raw: RawNode<MemStorage>, hard_state: HardState, params: Params) -> Self {
        let read_context = params.first_read_context;
        RaftStage {
            raw,
            early_votes: EarlyVotes::new(params.election_ticks),
            params,
            last_hard_state: hard_state,
            leadership: Leadership::default(),
            last_leader: 0,
            held: VecDeque::new(),
            held_changes: VecDeque::new(),
            held_forwarded: Vec::new(),
            proposals: Vec::new(),
            gathering: Gathering::default(),
            delayed: 0,
            unconfirmed: Unconfirmed::default(),
            succession: None,
            unsent_reads: Vec::new(),
            rounds: VecDeque::new(),
            read_context,
            stalled_ticks: 0,
            fault_told: false,
        }
    }

    /// The leader and the log indexes.
    pub fn leadership(&self) -> Leadership {
        self.leadership
    }

    /// Read access to the core, for example to the progress of followers.
    pub fn core(&self) -> &RawNode<MemStorage> {
        &self.raw
    }

    /// Forgets the proposals that no client waits for. To be called about once a tick.
    pub fn forget_answered(&mut self, is_waiting: impl Fn(u64) -> bool) {
        self.unconfirmed.retain(is_waiting);
    }

    /// Sets when a busy leader lets proposals wait, so that it appends them in larger groups.
    pub fn set_grouping(&mut self, grouping: Grouping) {
        self.gathering.grouping = grouping;
    }

    /// Number of proposals that wait for others although no entry is being committed. Unless it is 0, the caller must soon
    /// call [`RaftStage::step`] without [`Grouping::AfterCommits`].
    pub fn delayed(&self) -> usize {
        self.delayed
    }

    /// Handles a batch of inputs and returns their effects.
    pub fn step(&mut self, inputs: impl IntoIterator<Item = Input<R>>) -> Effects<R> {
        let mut effects = Effects::default();
        for input in inputs {
            self.handle_input(input, &mut effects);
        }
        self.append_or_wait(&mut effects);
        self.flush_reads();
        while self.raw.has_ready() {
            self.drain_ready(&mut effects);
            self.flush_reads();
        }
        if let Some(fault) = self.raw.log_fault()
            && !std::mem::replace(&mut self.fault_told, true)
        {
            effects.log_fault = Some(fault.clone());
            effects.send.clear();
        }
        self.refresh_leadership();
        effects
    }

    fn handle_input(&mut self, input: Input<R>, effects: &mut Effects<R>) {
        match input {
            Input::Peer(message)
                if message.msg_type() == MessageType::MsgProp && self.is_transferring() =>
            {
                if self.held_forwarded.len() < HELD_FORWARDED_MAX {
                    self.held_forwarded.push(message);
                }
            }
            Input::Peer(message)
                if self.raw.is_leader() && can_gather(&message, self.raw.term()) =>
            {
                self.gathering.add(message.entries, self.raw.term());
            }
            Input::Peer(message) => {
                if self.early_votes.admits(&message) {
                    self.step_message(message, effects);
                }
            }
            Input::Propose(proposal) => self.proposals.push(proposal),
            Input::ProposeInTerm { term, proposal } => {
                let its_term =
                    self.raw.is_leader() && self.raw.basic_status().hard_state.term == term;
                if its_term || injected_bug!("expire-when-deposed") {
                    // Propose at once, because a later input of this batch may end the term. It is not remembered: in another
                    // term it must not be proposed.
                    self.flush_proposals(effects);
                    if self.raw.propose(proposal.data).is_err() {
                        effects.dropped.push(proposal.id);
                    }
                } else {
                    effects.dropped.push(proposal.id);
                }
            }
            Input::ProposeConfChange(change) => {
                self.flush_proposals(effects);
                if self.knows_leader() && self.held_changes.is_empty() {
                    self.propose_change(&change, effects);
                } else if self.held_changes.len() < HELD_CHANGES_MAX {
                    self.held_changes.push_back(change);
                } else {
                    effects.dropped.push(change.id);
                }
            }
            Input::CancelConfChange(id) => self.held_changes.retain(|change| change.id != id),
            Input::Read(waiter) => self.unsent_reads.push(waiter),
            Input::Persisted(done) => self.persisted(done, effects),
            Input::Applied(responses) => {
                for message in responses {
                    self.step_message(message, effects);
                }
                self.find_lost(effects);
            }
            Input::AppliedUnanswered(id) => self.unconfirmed.retain(|other| other != id),
            Input::ConfChange(change) => {
                if let Err(error) = self.raw.apply_conf_change(&change) {
                    effects
                        .rejected_messages
                        .push(format!("a committed membership change: {error}"));
                }
            }
            Input::DatabaseDurable {
                index,
                conf_state,
                keep_log,
            } => self.durable(index, conf_state, keep_log),
            Input::TransferLeader(to) => self.raw.transfer_leader(to),
            Input::Unreachable(id) => self.raw.report_unreachable(id),
            Input::Stopped(id) => self.member_stopped(id),
            Input::SnapshotSent { id, ok } => {
                let status = if ok {
                    SnapshotStatus::Finish
                } else {
                    SnapshotStatus::Failure
                };
                self.raw.report_snapshot(id, status);
            }
            Input::Tick { disk_stalled } => self.tick(disk_stalled, effects),
            Input::AdvanceTicks(ticks) => {
                for _ in 0..ticks {
                    self.raw.tick();
                }
            }
        }
    }

    fn step_message(&mut self, message: Message, effects: &mut Effects<R>) {
        let kind = message.msg_type();
        let from = message.from;
        if let Err(error) = self.raw.step(message)
            && !matches!(error, RaftError::ProposalDropped)
            && !error.is_log_fault()
        {
            effects
                .rejected_messages
                .push(format!("{} from {from:x}: {error}", kind.as_str_name()));
        }
    }

    fn persisted(&mut self, done: Persisted, effects: &mut Effects<R>) {
        if let Some(hard_state) = done.hard_state {
            self.raw.storage_mut().set_hard_state(hard_state);
        }
        if done.snapshot.is_some() {
            // The snapshot may contain them.
            self.unconfirmed.clear();
        }
        if let Some(snapshot) = done.snapshot
            && let Err(error) = self.raw.storage_mut().apply_snapshot(snapshot)
        {
            effects
                .rejected_messages
                .push(format!("installing a snapshot into the log: {error}"));
        }
        if let Err(error) = self.raw.storage_mut().append(&done.entries) {
            effects
                .rejected_messages
                .push(format!("appending to the log in memory: {error}"));
        }
        for message in done.responses {
            if message.to == self.params.id {
                self.step_message(message, effects);
            } else {
                effects.send.push(message);
            }
        }
    }

    fn durable(&mut self, index: u64, conf_state: ConfState, keep_log: bool) {
        let storage = self.raw.storage_mut();
        // A later snapshot may have overtaken this index. That is not an error.
        if storage
            .create_snapshot(index, Some(conf_state), Bytes::new())
            .is_err()
            || keep_log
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
        if keep_from > 0 {
            let _already_compacted = storage.compact(keep_from);
        }
    }

    fn knows_leader(&self) -> bool {
        self.raw.basic_status().soft_state.leader != 0
    }

    /// Whether this leader is transferring its leadership. It accepts no proposals then.
    fn is_transferring(&self) -> bool {
        self.raw.basic_status().lead_transferee != 0
    }

    /// Handles what followers have forwarded during a transfer of leadership. After a successful one raft ignores it, because
    /// it belongs to the old term; the followers propose it again.
    fn release_forwarded(&mut self, effects: &mut Effects<R>) {
        if !self.held_forwarded.is_empty() && !self.is_transferring() {
            for message in std::mem::take(&mut self.held_forwarded) {
                self.step_message(message, effects);
            }
        }
    }

    /// Finds the proposals of earlier terms once an entry of a later term is applied.
    fn find_lost(&mut self, effects: &mut Effects<R>) {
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

    /// Elects a new leader at once if the stopped member was the leader. If the leader runs and only this member
    /// lost its connection, the pre-vote fails, because the others hear from the leader, and the next heartbeat restores it.
    fn member_stopped(&mut self, id: u64) {
        if id != self.raw.leader() || self.raw.is_leader() || !self.params.pre_vote {
            return;
        }
        self.raw.forget_leader();
        self.early_votes.begin();
        let voters = self.raw.config().voters.ids();
        self.succession = Succession::new(self.params.id, id, voters);
        self.campaign_in_turn();
    }

    fn campaign_in_turn(&mut self) {
        let state = self.raw.basic_status().soft_state.state;
        let asks_already = state == StateRole::Candidate;
        if !asks_already
            && self
                .succession
                .is_some_and(|succession| succession.is_turn())
        {
            self.raw.campaign();
        }
    }

    fn tick_succession(&mut self) {
        let Some(succession) = &mut self.succession else {
            return;
        };
        if !succession.tick(self.params.election_ticks) || self.raw.leader() != 0 {
            self.succession = None;
            return;
        }
        if self.raw.basic_status().soft_state.state == StateRole::Candidate {
            succession.restart();
            let ended = succession.leader();
            self.count_as_refusal(ended);
        }
        self.campaign_in_turn();
    }

    /// Counts the missing vote of the ended leader as a refusal of this candidate. When two followers campaign at the same moment,
    /// each refuses the other. Both would otherwise wait for the missing vote until their election timeout.
    fn count_as_refusal(&mut self, ended: u64) {
        let refusal = Message {
            msg_type: MessageType::MsgVoteResp as i32,
            from: ended,
            to: self.params.id,
            term: self.raw.term(),
            reject: true,
            ..Message::default()
        };
        // A leader that was removed before it ended has no vote. Raft then returns an error.
        let _no_vote = self.raw.step(refusal);
    }

    fn propose_change(&mut self, change: &ConfChange, effects: &mut Effects<R>) {
        if self.raw.propose_conf_change(change).is_err() {
            effects.dropped.push(change.id);
        }
    }

    fn tick(&mut self, disk_stalled: bool, effects: &mut Effects<R>) {
        self.stalled_ticks = if disk_stalled {
            self.stalled_ticks + 1
        } else {
            0
        };
        // While its disk is stalled, a member does not campaign. A leader first transfers leadership, and steps down
        // if that takes longer than an election timeout.
        let handing_over = self.raw.is_leader() && self.stalled_ticks <= self.params.election_ticks;
        if disk_stalled && handing_over {
            if self.stalled_ticks == 1
                && let Some(to) = self.best_follower()
            {
                self.raw.transfer_leader(to);
            }
        } else {
            self.raw.set_campaign_allowed(!disk_stalled);
        }
        self.early_votes.tick();
        self.raw.tick();
        self.tick_succession();
        let hold = self.params.hold_ticks;
        for held in &mut self.held {
            held.ticks += 1;
        }
        while self.held.front().is_some_and(|held| held.ticks > hold) {
            self.held.pop_front();
        }
        // Propose one change at a time: raft ignores a change that arrives before the previous one is applied.
        if self.knows_leader()
            && let Some(change) = self.held_changes.pop_front()
        {
            self.propose_change(&change, effects);
        }
        let retry = self.params.read_retry_ticks;
        for round in &mut self.rounds {
            round.ticks_waited += 1;
        }
        // The rounds are sorted by the time at which they began.
        while self
            .rounds
            .front()
            .is_some_and(|round| round.ticks_waited >= hold)
        {
            let waiters = self.rounds.pop_front().map(|round| round.waiters);
            effects.slow_reads += 1;
            effects
                .reads_failed
                .push((ReadFailure::TimedOut, waiters.unwrap_or_default()));
        }
        for round in &self.rounds {
            if round.ticks_waited.is_multiple_of(retry) {
                effects.reads_retried.push(round.context);
                self.raw.read_index(context_bytes(round.context));
            }
        }
        // No proposal waits for a commit longer than a tick.
        self.flush_proposals(effects);
    }

    /// The voter with the longest log, excluding this member.
    fn best_follower(&self) -> Option<u64> {
        let status = self.raw.status();
        status
            .progress
            .iter()
            .filter(|(id, progress)| **id != self.params.id && !progress.is_learner)
            .max_by_key(|(id, progress)| (progress.matched, std::cmp::Reverse(**id)))
            .map(|(id, _)| *id)
    }

    /// Appends the proposals, unless they should wait for the commit of earlier entries or for other proposals.
    fn append_or_wait(&mut self, effects: &mut Effects<R>) {
        self.delayed = 0;
        // The log thread of an only voter groups its writes itself.
        if !self.raw.is_leader() || self.leadership.local_reads_safe {
            return self.flush_proposals(effects);
        }
        let status = self.raw.basic_status();
        let is_committing = status.last_index > status.hard_state.commit;
        let count = self.proposals.len() + self.gathering.forwarded();
        let waits = self.gathering.should_wait(&self.proposals, is_committing);
        match (waits, is_committing) {
            (true, true) => {}
            (true, false) => self.delayed = count,
            (false, true) => self.flush_proposals(effects),
            (false, false) => {
                self.gathering.note_append(count);
                self.flush_proposals(effects);
            }
        }
    }

    fn flush_proposals(&mut self, effects: &mut Effects<R>) {
        self.release_forwarded(effects);
        if !self.knows_leader() || self.is_transferring() {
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
        let forwarded = match self.raw.is_leader() {
            true => self.gathering.release(self.raw.term()),
            false => Vec::new(),
        };
        if self.proposals.is_empty() && forwarded.is_empty() {
            return;
        }
        let mut batch = Vec::with_capacity(forwarded.len() + self.proposals.len());
        let mut bytes = 0;
        // No client of this member waits for what others have forwarded.
        let forwarded = forwarded.into_iter().map(|data| Proposal { id: 0, data });
        for proposal in forwarded.chain(std::mem::take(&mut self.proposals)) {
            if bytes > 0 && bytes + proposal.data.len() > PROPOSAL_BATCH_BYTES_MAX {
                self.propose(std::mem::take(&mut batch), effects);
                bytes = 0;
            }
            bytes += proposal.data.len();
            batch.push(proposal);
        }
        self.propose(batch, effects);
    }

    fn propose(&mut self, batch: Vec<Proposal>, effects: &mut Effects<R>) {
        let data = batch.iter().map(|proposal| proposal.data.clone()).collect();
        let term = self.raw.term();
        if self.raw.propose_batch(data).is_err() {
            let own = batch.iter().map(|proposal| proposal.id);
            effects.dropped.extend(own.filter(|id| *id != 0));
            return;
        }
        for proposal in batch.into_iter().filter(|proposal| proposal.id != 0) {
            self.unconfirmed.push(term, proposal);
        }
    }

    fn flush_reads(&mut self) {
        if self.unsent_reads.is_empty() || self.rounds.len() >= READ_ROUNDS_MAX {
            return;
        }
        self.read_context = self.read_context.wrapping_add(1);
        self.rounds.push_back(ReadRound {
            context: self.read_context,
            waiters: std::mem::take(&mut self.unsent_reads),
            ticks_waited: 0,
        });
        self.raw.read_index(context_bytes(self.read_context));
    }

    fn drain_ready(&mut self, effects: &mut Effects<R>) {
        let ready = self.raw.ready();
        if let Some(soft) = &ready.soft_state {
            let leader = soft.leader;
            if leader != 0 && leader != self.last_leader {
                effects.leader_changed = true;
                self.fail_reads(effects);
            }
            if leader != 0 {
                self.last_leader = leader;
            }
        }
        for state in ready.read_states {
            self.read_confirmed(state.index, &state.request_ctx, effects);
        }
        for mut message in ready.messages {
            self.early_votes.mark(&mut message);
            match message.to {
                LOCAL_APPEND_THREAD => effects.persist.push(self.persist_job(message)),
                LOCAL_APPLY_THREAD => effects.apply.push(ApplyJob {
                    entries: message.entries,
                    responses: message.responses,
                }),
                _ => effects.send.push(message),
            }
        }
        self.append_or_wait(effects);
    }

    fn persist_job(&mut self, message: Message) -> PersistJob {
        debug_assert_eq!(message.msg_type(), MessageType::MsgStorageAppend);
        let hard_state =
            (message.term != 0 || message.vote != 0 || message.commit != 0).then_some(HardState {
                term: message.term,
                vote: message.vote,
                commit: message.commit,
            });
        let mut must_sync = !message.entries.is_empty() || message.snapshot.is_some();
        if let Some(state) = &hard_state {
            must_sync |=
                state.term != self.last_hard_state.term || state.vote != self.last_hard_state.vote;
            self.last_hard_state = *state;
        }
        PersistJob {
            hard_state,
            entries: message.entries,
            snapshot: message.snapshot,
            responses: message.responses,
            must_sync,
        }
    }

    fn read_confirmed(&mut self, index: u64, context: &[u8], effects: &mut Effects<R>) {
        let Ok(context) = <[u8; 8]>::try_from(context).map(u64::from_le_bytes) else {
            return;
        };
        // A late response to an earlier run of this member confirms nothing.
        let own = self.params.first_read_context < context && context <= self.read_context;
        if !own && !injected_bug!("confirm-by-any-answer") {
            return;
        }
        // A confirmed round also confirms every earlier round, whose reads arrived before it began.
        while self
            .rounds
            .front()
            .is_some_and(|round| round.context <= context)
        {
            if let Some(round) = self.rounds.pop_front() {
                effects.reads_ready.push((index, round.waiters));
            }
        }
    }

    fn fail_reads(&mut self, effects: &mut Effects<R>) {
        let waiters: Vec<R> = self
            .rounds
            .drain(..)
            .flat_map(|round| round.waiters)
            .collect();
        if !waiters.is_empty() {
            effects
                .reads_failed
                .push((ReadFailure::LeaderChanged, waiters));
        }
    }

    fn is_sole_voter_leader(&self, committed: u64) -> bool {
        let voters = &self.raw.config().voters;
        let alone =
            !voters.is_joint() && voters.incoming.0.len() == 1 && voters.contains(self.params.id);
        // Until a leader has committed an entry of its own term, its commit index may be behind entries that were
        // acknowledged before its last restart.
        let alone = alone || injected_bug!("leader-reads-alone");
        alone && self.raw.is_leader() && self.raw.entry_term(committed) == Ok(self.raw.term())
    }

    fn refresh_leadership(&mut self) {
        let status = self.raw.basic_status();
        self.leadership = Leadership {
            leader: status.soft_state.leader,
            term: status.hard_state.term,
            is_leader: status.soft_state.state == StateRole::Leader,
            local_reads_safe: self.is_sole_voter_leader(status.hard_state.commit),
            is_early: self.early_votes.is_active(),
            last_index: status.last_index,
            committed: status.hard_state.commit,
        };
    }
}

/// Encodes a read-index context as 8 bytes, little-endian, as an etcd 3.7 leader decodes it.
fn context_bytes(context: u64) -> Bytes {
    Bytes::copy_from_slice(&context.to_le_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;
    use ferrite_proto::raftpb::SnapshotMetadata;
    use ferrite_raft::{Config, ReadOnlyOption};

    /// A member of the cluster of 1, 2 and 3 that has received no messages.
    fn member(id: u64) -> RaftStage<u8> {
        let mut storage = MemStorage::new();
        let metadata = SnapshotMetadata {
            conf_state: Some(ConfState {
                voters: vec![1, 2, 3],
                ..ConfState::default()
            }),
            index: 1,
            term: 1,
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
            applied: 1,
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
            disable_conf_change_validation: false,
            step_down_on_removal: false,
            seed: id,
        };
        let raw = RawNode::new(config, storage).expect("a good configuration");
        let params = Params {
            id,
            election_ticks: 10,
            read_retry_ticks: 5,
            hold_ticks: 12,
            catchup_entries: 1,
            log_bytes_max: 1,
            pre_vote: true,
            first_read_context: 1,
        };
        RaftStage::new(raw, HardState::default(), params)
    }

    #[test]
    fn a_read_without_a_quorum_fails_and_is_not_retried() {
        let mut stage = member(1);
        let tick = || Input::Tick {
            disk_stalled: false,
        };
        stage.step([Input::Read(7)]);
        let (mut retried, mut failed, mut slow) = (0, Vec::new(), 0);
        for ticks in 1..=40 {
            let effects = stage.step([tick()]);
            retried += effects.reads_retried.len();
            slow += effects.slow_reads;
            for (why, readers) in effects.reads_failed {
                failed.push((ticks, why, readers));
            }
        }
        // Retries after five and ten ticks.
        assert_eq!(retried, 2);
        assert_eq!(failed, [(12, ReadFailure::TimedOut, vec![7])]);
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
        let mut stage = member(1);
        let from = |from: u64, kind: MessageType, term: u64, reject: bool| {
            Input::Peer(Message {
                msg_type: kind as i32,
                from,
                to: 1,
                term,
                reject,
                ..Message::default()
            })
        };
        let mut effects = stage.step([from(3, MessageType::MsgHeartbeat, 2, false)]);
        stage.step(persist(&mut effects));
        let mut effects = stage.step([Input::Stopped(3)]);
        stage.step(persist(&mut effects));
        let mut effects = stage.step([from(2, MessageType::MsgPreVoteResp, 3, false)]);
        stage.step(persist(&mut effects));
        let state = |stage: &RaftStage<u8>| stage.core().basic_status().soft_state.state;
        assert_eq!(state(&stage), StateRole::Candidate);
        // The other follower is a candidate too.
        stage.step([from(2, MessageType::MsgVoteResp, 3, true)]);
        let mut sent = Vec::new();
        for _ in 0..2 {
            let effects = stage.step([Input::Tick {
                disk_stalled: false,
            }]);
            sent.extend(effects.send);
        }
        assert!(
            sent.iter()
                .any(|message| message.msg_type() == MessageType::MsgPreVote && message.to == 2),
            "{sent:?}"
        );
    }

    /// Passes inputs to the members 1 and 2 at the same moment, then their messages to each other until there are none.
    fn exchange(stages: &mut [RaftStage<u8>; 2], mut inputs: [Vec<Input<u8>>; 2]) {
        while inputs.iter().any(|inputs| !inputs.is_empty()) {
            let current = std::mem::take(&mut inputs);
            for (own, (stage, current)) in stages.iter_mut().zip(current).enumerate() {
                let mut effects = stage.step(current);
                inputs[own].extend(persist(&mut effects));
                let sent = effects.send.into_iter().filter(|message| message.to != 3);
                inputs[1 - own].extend(sent.map(Input::Peer));
            }
        }
    }

    #[test]
    fn followers_that_learn_of_the_leaders_end_a_tick_apart_split_the_votes_at_most_once() {
        let heartbeat = |to| {
            vec![Input::Peer(Message {
                msg_type: MessageType::MsgHeartbeat as i32,
                from: 3,
                to,
                term: 2,
                ..Message::default()
            })]
        };
        let tick = || {
            vec![Input::Tick {
                disk_stalled: false,
            }]
        };
        let mut stages = [member(1), member(2)];
        exchange(&mut stages, [heartbeat(1), heartbeat(2)]);
        exchange(&mut stages, [vec![Input::Stopped(3)], vec![]]);
        exchange(&mut stages, [tick(), tick()]);
        exchange(&mut stages, [vec![], vec![Input::Stopped(3)]]);
        let leaders =
            |stages: &[RaftStage<u8>; 2]| stages.each_ref().map(|stage| stage.core().leader());
        // Both have their turn at this tick.
        exchange(&mut stages, [tick(), tick()]);
        assert_eq!(leaders(&stages), [0, 0]);
        exchange(&mut stages, [tick(), tick()]);
        assert_eq!(leaders(&stages), [1, 1]);
    }
}
