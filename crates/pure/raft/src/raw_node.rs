//! The interface of the core: takes inputs and returns a [`Ready`].

use bytes::Bytes;
use ferrite_proto::raftpb::{ConfState, Entry, HardState, Message, MessageType, Snapshot};
use ferrite_proto::{LogIndex, MemberId, Term};

use crate::confchange::codec::ConfChangeLike;
use crate::config::Config;
use crate::error::Error;
use crate::message::{
    self, LOCAL_APPEND_THREAD, LOCAL_APPLY_THREAD, NONE, is_local_msg, is_local_target,
    is_response_msg, new_message,
};
use crate::raft::{Campaign, Raft};
use crate::ready::{Ready, SnapshotStatus, SoftState, StateRole};
use crate::sizes;
use crate::status::{BasicStatus, Status};
use crate::storage::{Storage, StorageError};
use crate::tracker::{self, Progress};

/// One member of a raft group. It belongs to a single thread.
#[derive(Clone, Debug)]
pub struct RawNode<S: Storage> {
    raft: Raft<S>,
    async_storage_writes: bool,
    prev_soft_state: SoftState,
    prev_hard_state: HardState,
    /// Messages for `advance()`: they report the last `Ready` as durable and applied.
    steps_on_advance: Vec<Message>,
}

impl<S: Storage> RawNode<S> {
    /// Starts a member with the state in the storage.
    ///
    /// # Errors
    /// `InvalidConfig`, `AppliedOutOfRange` or `ConfChange` if the configuration and the stored state are
    /// inconsistent; `Storage` if the storage cannot be read.
    pub fn new(config: Config, storage: S) -> Result<Self, Error> {
        let async_storage_writes = config.async_storage_writes;
        let raft = Raft::new(config, storage)?;
        Ok(Self {
            prev_soft_state: raft.soft_state(),
            prev_hard_state: raft.hard_state(),
            raft,
            async_storage_writes,
            steps_on_advance: Vec::new(),
        })
    }

    /// Advances the clocks by one tick.
    pub fn tick(&mut self) {
        self.raft.tick();
    }

    /// Advances only the election clock by one tick, without heartbeats or campaigns.
    pub fn tick_quiesced(&mut self) {
        self.raft.tick_quiesced();
    }

    /// Advances only a leader's clock of heartbeats by one tick. The check of its quorum comes one tick later.
    pub fn tick_heartbeat(&mut self) {
        self.raft.tick_heartbeat();
    }

    /// Starts an election now, unless this member cannot or must not lead.
    pub fn campaign(&mut self) {
        let _ = self.raft.step(new_message(MessageType::MsgHup, NONE));
    }

    /// Proposes data for a log entry.
    ///
    /// # Errors
    /// `ProposalDropped` if the proposal was refused. An accepted proposal may still be lost.
    pub fn propose(&mut self, data: Bytes) -> Result<(), Error> {
        self.propose_batch(vec![data])
    }

    /// Proposes several entries at once. Either all or none are accepted. An empty batch does nothing.
    ///
    /// # Errors
    /// `ProposalDropped` if they were refused.
    pub fn propose_batch(&mut self, batch: Vec<Bytes>) -> Result<(), Error> {
        if batch.is_empty() {
            return Ok(());
        }
        let entry = |data| Entry {
            data,
            ..Entry::default()
        };
        self.propose_entries(batch.into_iter().map(entry).collect())
    }

    /// Proposes a membership change. If the leader cannot accept it now, it appends an empty entry instead.
    ///
    /// # Errors
    /// `ProposalDropped` if the change was refused; `ConfChange` if no member could apply it.
    pub fn propose_conf_change(&mut self, change: &impl ConfChangeLike) -> Result<(), Error> {
        self.propose_entries(vec![change.to_entry()])
    }

    fn propose_entries(&mut self, entries: Vec<Entry>) -> Result<(), Error> {
        let mut m = new_message(MessageType::MsgProp, NONE);
        m.from = self.raft.id;
        m.entries = entries;
        self.raft.step(m)
    }

    /// Activates the committed change at `index` and returns the new configuration. Do not call it for a change that
    /// the application refuses (or set its node ID to 0). A change that a received snapshot includes has no effect.
    ///
    /// # Errors
    /// `ConfChange` if the change does not fit the configuration. Nothing changes in that case.
    pub fn apply_conf_change(
        &mut self,
        index: LogIndex,
        change: &impl ConfChangeLike,
    ) -> Result<ConfState, Error> {
        self.raft.apply_conf_change(index, &change.to_v2())
    }

    /// Handles a message from another member, or the response to storage work.
    ///
    /// The transport must not accept messages from peers that name a local thread as their sender.
    ///
    /// # Errors
    /// Why the message was refused. No error is fatal.
    pub fn step(&mut self, m: Message) -> Result<(), Error> {
        let Ok(kind) = MessageType::try_from(m.msg_type) else {
            return Err(message::invalid(&m, "its type is unknown to this version"));
        };
        if !is_local_target(m.from) {
            if is_local_msg(kind) {
                return Err(Error::StepLocalMsg);
            }
            if is_response_msg(kind) && !self.raft.trk.progress.contains_key(&m.from) {
                return Err(Error::StepPeerNotFound);
            }
        }
        self.raft.step(m)
    }

    /// Whether there is work to do. Cheap: does not allocate, and does not access the storage while idle.
    #[must_use]
    pub fn has_ready(&self) -> bool {
        let (r, hard_state) = (&self.raft, self.raft.hard_state());
        !r.msgs.is_empty()
            || !r.msgs_after_append.is_empty()
            || !r.log.unstable.next_entries().is_empty()
            || !r.read_states.is_empty()
            || r.soft_state() != self.prev_soft_state
            || (hard_state != HardState::default() && hard_state != self.prev_hard_state)
            || r.log.unstable.next_snapshot().is_some()
            || r.log.has_next_committed(self.apply_unstable())
    }

    /// Whether committed entries may be applied before they are durable on this member.
    fn apply_unstable(&self) -> bool {
        !self.async_storage_writes || self.raft.runs_ahead_of_storage()
    }

    /// Returns the work to do. The caller must do all of it. Without asynchronous storage writes, it must also call
    /// [`Self::advance`] before the next call.
    pub fn ready(&mut self) -> Ready {
        assert!(
            self.steps_on_advance.is_empty(),
            "ready() called again without advance()"
        );
        let apply_unstable = self.apply_unstable();
        let r = &mut self.raft;
        let (soft_state, hard_state) = (r.soft_state(), r.hard_state());
        let mut rd = Ready {
            soft_state: (soft_state != self.prev_soft_state).then_some(soft_state),
            hard_state: (hard_state != self.prev_hard_state).then_some(hard_state),
            read_states: std::mem::take(&mut r.read_states),
            entries: r.log.unstable.next_entries().to_vec(),
            snapshot: r.log.unstable.next_snapshot().cloned(),
            committed_entries: r.log.next_committed(apply_unstable),
            messages: std::mem::take(&mut r.msgs),
            must_sync: false,
        };
        rd.must_sync = !rd.entries.is_empty()
            || hard_state.vote != self.prev_hard_state.vote
            || hard_state.term != self.prev_hard_state.term;
        self.prev_soft_state = soft_state;
        self.prev_hard_state = hard_state;

        let after_append = std::mem::take(&mut r.msgs_after_append);
        if self.async_storage_writes {
            if !rd.entries.is_empty()
                || rd.hard_state.is_some()
                || rd.snapshot.is_some()
                || !after_append.is_empty()
            {
                rd.messages.push(storage_append(r, &rd, after_append));
            }
            if !rd.committed_entries.is_empty() {
                rd.messages.push(storage_apply(r, &rd));
            }
        } else {
            for m in after_append {
                if m.to == r.id {
                    self.steps_on_advance.push(m);
                } else {
                    rd.messages.push(m);
                }
            }
            self.steps_on_advance
                .extend(storage_append_response(r, &rd));
            if !rd.committed_entries.is_empty() {
                let response = storage_apply_response(r, &rd);
                self.steps_on_advance.push(response);
            }
        }
        r.log.unstable.accept_in_progress();
        if let Some(last) = rd.committed_entries.last() {
            let size = sizes::encoded_size(&rd.committed_entries);
            r.log.accept_applying(last.index, size, apply_unstable);
        }
        rd
    }

    /// Reports that the last [`Ready`] is written and applied.
    ///
    /// # Panics
    /// If asynchronous storage writes are enabled. The responses to storage messages then replace this call.
    pub fn advance(&mut self) {
        assert!(
            !self.async_storage_writes,
            "advance() called with asynchronous storage writes"
        );
        let mut steps = std::mem::take(&mut self.steps_on_advance);
        for m in steps.drain(..) {
            let _ = self.raft.step(m);
        }
        self.steps_on_advance = steps; // keeps its memory
    }

    /// Requests an index for a linearizable read, which is safe once that index is applied. The index arrives as a
    /// [`crate::ReadState`] with this context. The request may be lost: repeat it after a while with another context.
    pub fn read_index(&mut self, context: Bytes) {
        let mut m = new_message(MessageType::MsgReadIndex, NONE);
        m.entries.push(Entry {
            data: context,
            ..Entry::default()
        });
        let _ = self.raft.step(m);
    }

    /// Requests a leadership transfer to a member. It is abandoned after an election timeout.
    pub fn transfer_leader(&mut self, to: MemberId) {
        let mut m = new_message(MessageType::MsgTransferLeader, NONE);
        m.from = to;
        let _ = self.raft.step(m);
    }

    /// Reports that messages do not reach a member.
    pub fn report_unreachable(&mut self, id: MemberId) {
        let mut m = new_message(MessageType::MsgUnreachable, NONE);
        m.from = id;
        let _ = self.raft.step(m);
    }

    /// Reports the result of a snapshot transfer. Required for every `MsgSnap` that was returned.
    pub fn report_snapshot(&mut self, id: MemberId, status: SnapshotStatus) {
        let mut m = new_message(MessageType::MsgSnapStatus, NONE);
        m.from = id;
        m.reject = status == SnapshotStatus::Failure;
        let _ = self.raft.step(m);
    }

    /// Makes a follower forget its leader, so that it can vote for another member in the same term. No effect on a
    /// leader or with lease-based reads.
    pub fn forget_leader(&mut self) {
        let _ = self
            .raft
            .step(new_message(MessageType::MsgForgetLeader, NONE));
    }

    /// Makes a follower that cannot campaign, such as a learner, forget a leader that has been silent for two election timeouts.
    pub fn forget_silent_leader(&mut self) {
        if self.raft.is_campaign_overdue() {
            self.forget_leader();
        }
    }

    /// Sends these members no entry after `index`, as a slow network would. A new term begins with the index 0.
    pub fn limit_appends(&mut self, ids: &std::collections::BTreeSet<MemberId>, index: LogIndex) {
        self.raft.limit_appends(ids, index);
    }

    /// Keeps the commit of the entries after `index` from taking effect: they are not returned for applying. If the
    /// first one removes another voter, which is `leaving`, a leader neither announces them nor hands over.
    pub fn limit_commit(&mut self, index: LogIndex, leaving: Option<MemberId>) {
        self.raft.limit_commit(index, leaving);
    }

    /// The highest position that a quorum has reached, if each member has this one.
    pub fn reached_by_quorum<P: Copy + Ord + From<u64>>(
        &self,
        position: impl Fn(MemberId) -> Option<P>,
    ) -> P {
        self.raft.trk.reached_by_quorum(position)
    }

    /// Delays the first campaign of a follower by this many ticks.
    pub fn set_campaign_delay(&mut self, ticks: usize) {
        self.raft.campaign_delay = ticks;
    }

    /// Commits the changes of the membership up to an entry that another member has applied, if the log holds that entry.
    /// A leader commits only by its own count.
    ///
    /// That is safe because a commit holds in every later term, and because the term of the entry is compared.
    pub fn learn_commit(&mut self, (term, index): (Term, LogIndex)) {
        self.raft.learn_commit((term, index));
    }

    /// Allows or forbids this member to campaign and lead. Forbidding it takes effect at once: a candidate gives up
    /// and a leader steps down (transfer leadership first, if there is time). The member still responds to votes and
    /// appends.
    pub fn set_campaign_allowed(&mut self, allowed: bool) {
        self.raft.set_campaign_allowed(allowed);
    }

    /// Whether this member may campaign and lead.
    #[must_use]
    pub fn campaign_allowed(&self) -> bool {
        self.raft.campaign_allowed()
    }

    /// Proof that this log contradicts the cluster's, if there is any. From then on the member does not vote,
    /// campaign or acknowledge. A restart would lose the proof, so the caller must prevent the member from starting
    /// again.
    #[must_use]
    pub fn log_fault(&self) -> Option<&Error> {
        self.raft.log_fault()
    }

    /// Makes the leader of `term` transfer the leadership to itself. If it cannot campaign at once, it stays a follower.
    pub fn end_term(&mut self, term: Term) {
        if self.is_leader() && self.raft.term == term {
            self.raft.become_follower(term, NONE);
            self.raft.hup(Campaign::Transfer);
        }
    }

    /// Makes a leader a follower in the same term. It can lead again only after an election in a later term.
    #[cfg(feature = "test-controls")]
    pub fn step_down(&mut self) {
        if self.is_leader() {
            self.raft.become_follower(self.raft.term, NONE);
        }
    }

    /// Sets the current election timeout, until the next change of role or term. For simulators and tests.
    pub fn set_election_timeout(&mut self, ticks: usize) {
        self.raft.set_election_timeout(ticks);
    }

    /// The member's ID.
    #[must_use]
    pub fn id(&self) -> MemberId {
        self.raft.id
    }

    /// The current term.
    #[must_use]
    pub fn term(&self) -> Term {
        self.raft.term
    }

    /// The leader's ID, 0 if none is known.
    #[must_use]
    pub fn leader(&self) -> MemberId {
        self.raft.lead
    }

    /// Whether this member believes that it leads.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.raft.state == StateRole::Leader
    }

    /// The last index of the log, durable or not.
    #[must_use]
    pub fn last_index(&self) -> LogIndex {
        self.raft.log.last_index()
    }

    /// The index up to which the storage is known to have this log. It means nothing while a snapshot is unstable.
    #[must_use]
    pub fn stored_index(&self) -> LogIndex {
        self.raft.log.unstable.offset - 1
    }

    /// The index up to which entries were returned for writing.
    #[must_use]
    pub fn submitted_index(&self) -> LogIndex {
        self.raft.log.unstable.offset_in_progress - 1
    }

    /// For a leader: the commit index as far as followers may learn it.
    pub fn announced_commit(&self) -> LogIndex {
        self.raft.announced_commit()
    }

    /// For a leader: an index after which its log has no membership change.
    pub fn pending_conf_index(&self) -> LogIndex {
        self.raft.pending_conf_index
    }

    /// The term of an entry in the log, durable or not.
    ///
    /// # Errors
    /// `Compacted` or `Unavailable` if the log does not contain the entry.
    pub fn entry_term(&self, index: LogIndex) -> Result<Term, StorageError> {
        self.raft.log.term(index)
    }

    /// Whether a received snapshot has replaced the log, and the storage still has the old one.
    #[must_use]
    pub fn has_unstable_snapshot(&self) -> bool {
        self.raft.log.has_snapshot()
    }

    /// The active configuration.
    #[must_use]
    pub fn config(&self) -> &tracker::Config {
        &self.raft.trk.config
    }

    /// The active configuration includes every change up to this index, and no later one.
    #[must_use]
    pub fn config_index(&self) -> LogIndex {
        self.raft.config_index
    }

    /// The progress of each member, sorted by ID. Only meaningful while this member leads. Nothing is copied.
    pub fn progress(&self) -> impl Iterator<Item = (MemberId, &Progress)> {
        self.raft.trk.progress.iter().map(|(&id, pr)| (id, pr))
    }

    /// A copy of the whole status.
    #[must_use]
    pub fn status(&self) -> Status {
        let progress = if self.is_leader() {
            self.raft.trk.progress.clone()
        } else {
            tracker::ProgressMap::new()
        };
        Status {
            basic: self.basic_status(),
            config: self.raft.trk.config.clone(),
            progress,
        }
    }

    /// The status without the members' progress, which would have to be copied.
    #[must_use]
    pub fn basic_status(&self) -> BasicStatus {
        BasicStatus {
            id: self.raft.id,
            hard_state: self.raft.hard_state(),
            soft_state: self.raft.soft_state(),
            applied: self.raft.log.applied,
            last_index: self.raft.log.last_index(),
            lead_transferee: self.raft.lead_transferee,
        }
    }

    /// The storage.
    #[must_use]
    pub fn storage(&self) -> &S {
        &self.raft.log.storage
    }

    /// Write access to the storage, for the work in a [`Ready`].
    pub fn storage_mut(&mut self) -> &mut S {
        &mut self.raft.log.storage
    }
}

/// The message with the write work of a `Ready` and the responses that must wait for it.
///
/// The member's own acknowledgement comes before the report that its entries are durable, because the terms of
/// unstable entries can be read without the storage.
fn storage_append<S: Storage>(r: &Raft<S>, rd: &Ready, responses: Vec<Message>) -> Message {
    let mut m = new_message(MessageType::MsgStorageAppend, LOCAL_APPEND_THREAD);
    m.from = r.id;
    m.entries.clone_from(&rd.entries);
    if let Some(hs) = &rd.hard_state {
        // All zeros mean "unchanged".
        (m.term, m.vote, m.commit) = (hs.term, hs.vote, hs.commit);
    }
    m.snapshot.clone_from(&rd.snapshot);
    m.responses = responses;
    m.responses.extend(storage_append_response(r, rd));
    m
}

/// The report that a write and all earlier ones are durable; `None` if no report is needed.
///
/// The report is ignored once the term has changed, because an entry may have been replaced and written again
/// meanwhile. Every report names the log's last entry while any entry is unstable, so a later one covers those that
/// were ignored.
fn storage_append_response<S: Storage>(r: &Raft<S>, rd: &Ready) -> Option<Message> {
    let unstable = !r.log.unstable.entries.is_empty();
    if !unstable && rd.snapshot.is_none() {
        return None;
    }
    let mut m = new_message(MessageType::MsgStorageAppendResp, r.id);
    m.from = LOCAL_APPEND_THREAD;
    m.term = r.term;
    if unstable {
        let last = r.log.last_entry_id();
        (m.index, m.log_term) = (last.index, last.term);
    }
    // Omit the data, which is not needed here and may be large.
    m.snapshot = rd.snapshot.as_ref().map(|s| Snapshot {
        data: Bytes::new(),
        metadata: s.metadata.clone(),
    });
    Some(m)
}

/// The message with the entries of a `Ready` to apply. It has no term.
fn storage_apply<S: Storage>(r: &Raft<S>, rd: &Ready) -> Message {
    let mut m = new_message(MessageType::MsgStorageApply, LOCAL_APPLY_THREAD);
    m.from = r.id;
    m.entries.clone_from(&rd.committed_entries);
    m.responses.push(storage_apply_response(r, rd));
    m
}

fn storage_apply_response<S: Storage>(r: &Raft<S>, rd: &Ready) -> Message {
    let mut m = new_message(MessageType::MsgStorageApplyResp, r.id);
    m.from = LOCAL_APPLY_THREAD;
    m.entries.clone_from(&rd.committed_entries);
    m
}
