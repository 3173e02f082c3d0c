//! The state machine of one member: its state, its changes of role, and the dispatch of messages to the other files
//! of this module.
//!
//! There are two outboxes. Messages that promise something about this member's disk (votes and append responses) wait
//! in `msgs_after_append` until the write that covers them is complete. All other messages may be sent at once.
//!
//! Heartbeat responses and read requests promise only that the sender has seen no higher term. The term in memory is never below the
//! stored one, so they need not wait.
//!
//! The leader's own acknowledgement waits too. Its followers can therefore commit an entry before the leader has synced it, because they
//! are a quorum that has the entry on disk.

mod append;
mod conf;
mod election;
mod follower;
mod leader;
mod proposal;
mod read_index;
mod receipt;
mod snapshot;

use ferrite_injected_bugs::{injected_bug, invariant};
use ferrite_proto::raftpb::{HardState, Message, MessageType};
use ferrite_proto::{LogIndex, MemberId, Term};

use crate::confchange::{equivalent, restore};
use crate::config::Config;
use crate::error::Error;
use crate::log::RaftLog;
use crate::message::{self, NONE};
use crate::prng::Prng;
use crate::read_only::ReadOnly;
use crate::ready::{ReadState, SoftState, StateRole};
use crate::sizes;
use crate::storage::Storage;
use crate::tracker::ProgressTracker;

pub(crate) use election::Campaign;

#[derive(Clone, Debug)]
pub(crate) struct Raft<S> {
    pub(crate) id: MemberId,
    pub(crate) term: Term,
    pub(crate) vote: MemberId,
    pub(crate) log: RaftLog<S>,
    pub(crate) trk: ProgressTracker,
    /// The configuration includes every change up to this index, and no later one.
    pub(crate) config_index: LogIndex,
    pub(crate) state: StateRole,
    pub(crate) lead: MemberId,
    pub(crate) lead_transferee: MemberId,
    /// Messages that may be sent at once.
    pub(crate) msgs: Vec<Message>,
    /// Messages that may be sent once all entries returned for writing so far are durable.
    pub(crate) msgs_after_append: Vec<Message>,
    pub(crate) read_states: Vec<ReadState>,
    read_only: ReadOnly,
    /// Read requests that wait for the first commit of this leader's term.
    pending_reads: Vec<Message>,
    /// The log may contain a conf change up to this index. No other one may be proposed until it is applied.
    pub(crate) pending_conf_index: LogIndex,
    /// Payload bytes of the leader's uncommitted entries. This value may be too low, but never too high.
    uncommitted_size: u64,
    election_elapsed: usize,
    heartbeat_elapsed: usize,
    /// Chosen at each change of role from `[election_tick, 2 * election_tick)`.
    randomized_election_timeout: usize,
    campaign_allowed: bool,
    /// The ticks for which this follower still obeys an order to campaign that it could not obey at once.
    order_ticks: usize,
    /// Ticks that a follower waits in addition.
    pub(crate) campaign_delay: usize,
    /// Members that get no entry after `append_limit`.
    limited: std::collections::BTreeSet<MemberId>,
    append_limit: LogIndex,
    /// The highest index that this follower has acknowledged since the last heartbeat.
    acknowledged: LogIndex,
    /// Proof that this log contradicts the cluster's. Once it is set, this member sends no more messages.
    log_fault: Option<Error>,
    rng: Prng,
    cfg: Config,
}

impl<S: Storage> Raft<S> {
    pub(crate) fn new(cfg: Config, storage: S) -> Result<Self, Error> {
        let cfg = cfg.checked()?;
        let (hard_state, conf_state) = storage.initial_state()?;
        let mut log = RaftLog::new(storage, cfg.max_committed_size_per_ready)?;
        let mut trk = ProgressTracker::new(cfg.max_inflight_msgs, cfg.max_inflight_bytes);
        (trk.config, trk.progress) = restore(trk.clone(), log.last_index(), &conf_state)?;
        if !equivalent(&conf_state, &trk.conf_state()) {
            let reason = format!("the stored conf state contradicts itself: {conf_state:?}");
            return Err(Error::InvalidConfig(reason));
        }
        let (mut term, mut vote) = (Term::ZERO, NONE);
        if hard_state != HardState::default() {
            let (commit, last) = (hard_state.commit, log.last_index());
            if commit < log.committed || commit > last {
                return Err(Error::InvalidConfig(format!(
                    "stored commit index {commit} is outside [{}, {last}]: was the log damaged, cut or lost?",
                    log.committed
                )));
            }
            log.committed = commit;
            (term, vote) = (hard_state.term, hard_state.vote);
        }
        if cfg.applied > LogIndex::ZERO {
            log.applied_to(cfg.applied, 0)?;
        }
        let mut raft = Self {
            id: cfg.id,
            term,
            vote,
            config_index: log.applied,
            log,
            trk,
            state: StateRole::Follower,
            lead: NONE,
            lead_transferee: NONE,
            msgs: Vec::new(),
            msgs_after_append: Vec::new(),
            read_states: Vec::new(),
            read_only: ReadOnly::new(cfg.read_only),
            pending_reads: Vec::new(),
            pending_conf_index: LogIndex::ZERO,
            uncommitted_size: 0,
            election_elapsed: 0,
            heartbeat_elapsed: 0,
            randomized_election_timeout: 0,
            campaign_allowed: true,
            order_ticks: 0,
            campaign_delay: 0,
            limited: Default::default(),
            append_limit: LogIndex::ZERO,
            acknowledged: LogIndex::ZERO,
            log_fault: None,
            rng: Prng::new(cfg.seed, cfg.id.0),
            cfg,
        };
        raft.become_follower(term, NONE);
        Ok(raft)
    }

    pub(crate) fn soft_state(&self) -> SoftState {
        SoftState {
            leader: self.lead,
            state: self.state,
        }
    }

    pub(crate) fn hard_state(&self) -> HardState {
        HardState {
            term: self.term,
            vote: self.vote,
            commit: self.log.committed,
        }
    }

    /// Advances the clocks by one tick.
    pub(crate) fn tick(&mut self) {
        if self.log_fault.is_some() {
            return;
        }
        if self.state == StateRole::Leader {
            self.tick_leader();
        } else {
            self.tick_election();
        }
    }

    pub(crate) fn tick_quiesced(&mut self) {
        self.election_elapsed += 1;
    }

    /// Adds sender and term to a message and puts it into its outbox.
    fn send(&mut self, mut m: Message) {
        use MessageType::*;
        if m.from == NONE {
            m.from = self.id;
        }
        match m.msg_type() {
            // Vote messages carry the term of the election, which may differ from this member's term.
            MsgVote | MsgVoteResp | MsgPreVote | MsgPreVoteResp => assert!(
                m.term != Term::ZERO,
                "{} sent without a term",
                m.msg_type().as_str_name()
            ),
            MsgProp if self.cfg.forward_in_term => m.term = self.term,
            // Forwarded requests belong to the client, so the leader of any term may accept them.
            MsgProp | MsgReadIndex => m.term = Term::ZERO,
            _ => m.term = self.term,
        }
        match m.msg_type() {
            MsgAppResp if m.reject && self.rejects_at_once() => self.msgs.push(m),
            MsgAppResp | MsgVoteResp | MsgPreVoteResp => self.msgs_after_append.push(m),
            _ => {
                assert!(
                    m.to != self.id,
                    "{} sent to itself",
                    m.msg_type().as_str_name()
                );
                self.msgs.push(m);
            }
        }
    }

    /// Handles a message. After an error the message had no effect, with two exceptions: its term may have been
    /// adopted, and a log fault silences this member.
    pub(crate) fn step(&mut self, m: Message) -> Result<(), Error> {
        let kind = message::check(&m, self.id)?;
        if self.log_fault.is_some() {
            return self.step_silenced(kind, &m);
        }
        let before = self.log.committed;
        let outcome = self.dispatch(kind, m);
        let RaftLog {
            applied,
            applying,
            committed,
            ..
        } = self.log;
        invariant!(
            before <= committed,
            "the commit index falls from {before} to {committed}"
        );
        invariant!(
            applied <= applying && applying <= committed,
            "applied {applied}, applying {applying}, committed {committed}"
        );
        if let Err(error) = &outcome
            && error.is_log_fault()
            && !injected_bug!("go-on-without-log")
        {
            self.silence(error.clone());
        }
        outcome
    }

    /// Ends this member's participation: drops its unsent messages and sends nothing from now on.
    fn silence(&mut self, fault: Error) {
        self.log_fault = Some(fault);
        self.become_follower(self.term, NONE);
        self.msgs.clear();
        self.msgs_after_append.clear();
    }

    /// A member with a log fault accepts only the reports of its own storage.
    fn step_silenced(&mut self, kind: MessageType, m: &Message) -> Result<(), Error> {
        match kind {
            MessageType::MsgStorageAppendResp => self.entries_stored(m),
            MessageType::MsgStorageApplyResp => self.entries_applied(m),
            MessageType::MsgProp => Err(Error::ProposalDropped),
            _ => Ok(()),
        }
    }

    pub(crate) fn log_fault(&self) -> Option<&Error> {
        self.log_fault.as_ref()
    }

    fn entries_stored(&mut self, m: &Message) -> Result<(), Error> {
        if m.index != LogIndex::ZERO {
            self.log.unstable.stable_to(crate::log::EntryId {
                term: m.log_term,
                index: m.index,
            });
        }
        self.snapshot_installed(m)
    }

    fn entries_applied(&mut self, m: &Message) -> Result<(), Error> {
        if let Some(last) = m.entries.last() {
            self.applied_to(last.index, sizes::encoded_size(&m.entries))?;
            let payload = sizes::payload_size(&m.entries);
            self.uncommitted_size = self.uncommitted_size.saturating_sub(payload);
        }
        Ok(())
    }

    fn dispatch(&mut self, kind: MessageType, m: Message) -> Result<(), Error> {
        use MessageType::*;
        if m.term > self.term {
            if !self.adopt_term(kind, &m) {
                return Ok(());
            }
        } else if m.term < self.term && m.term != Term::ZERO {
            return self.answer_lower_term(kind, &m);
        }
        match kind {
            MsgHup => self.hup(self.usual_campaign()),
            MsgStorageAppendResp => self.entries_stored(&m)?,
            MsgStorageApplyResp => self.entries_applied(&m)?,
            MsgVote | MsgPreVote => self.handle_vote_request(kind, &m),
            _ => match self.state {
                StateRole::Leader => return self.step_leader(kind, m),
                StateRole::Follower => return self.step_follower(kind, m),
                StateRole::Candidate | StateRole::PreCandidate => {
                    return self.step_candidate(kind, m);
                }
            },
        }
        Ok(())
    }

    /// Handles a message with a higher term. Returns false if the message must not be processed further.
    fn adopt_term(&mut self, kind: MessageType, m: &Message) -> bool {
        use MessageType::*;
        if matches!(kind, MsgVote | MsgPreVote) {
            let transfer = m.context.as_ref() == message::CAMPAIGN_TRANSFER;
            // With `check_quorum`, a member that hears from its leader ignores vote requests, unless the leader
            // started the election to transfer leadership.
            let in_lease = self.cfg.check_quorum
                && self.lead != NONE
                && self.election_elapsed < self.cfg.election_tick;
            if in_lease && !transfer {
                return false;
            }
        }
        match kind {
            // A pre-vote request and a granted pre-vote do not change the receiver's term. A rejection does: its
            // sender is already in that term.
            MsgPreVote => {}
            MsgPreVoteResp if !m.reject => {}
            MsgApp | MsgHeartbeat | MsgSnap => self.become_follower(m.term, m.from),
            _ => self.become_follower(m.term, NONE),
        }
        true
    }

    /// Handles a message with a lower term.
    fn answer_lower_term(&mut self, kind: MessageType, m: &Message) -> Result<(), Error> {
        use MessageType::*;
        // A commit holds in every later term. A former leader may be the only member that knows of a removal.
        if kind == MsgApp
            && m.entries.is_empty()
            && self.log.term(m.index) == Ok(m.log_term)
            && !injected_bug!("late-commit-is-ignored")
        {
            self.log.commit_to(m.commit.min(m.index))?;
        }
        match kind {
            // The message may only be late. But if this member raised its term while partitioned, leases and pre-vote
            // keep it from raising the others' terms: without this response it could never rejoin.
            MsgHeartbeat | MsgApp if self.cfg.check_quorum || self.cfg.pre_vote => {
                self.send(message::new_message(MsgAppResp, m.from));
            }
            // Without this response, a candidate with an older term and a longer log would repeat its requests
            // forever.
            MsgPreVote => {
                let mut no = message::new_message(MsgPreVoteResp, m.from);
                no.term = self.term;
                no.reject = true;
                self.send(no);
            }
            // Entries that were written in an older term may have been replaced. A snapshot is committed state in any
            // term.
            MsgStorageAppendResp => self.snapshot_installed(m)?,
            _ => {}
        }
        Ok(())
    }

    fn reset(&mut self, term: Term) {
        if self.term != term {
            self.term = term;
            self.vote = NONE;
        }
        self.lead = NONE;
        self.acknowledged = LogIndex::ZERO;
        self.append_limit = LogIndex::ZERO;
        self.election_elapsed = 0;
        self.heartbeat_elapsed = 0;
        let spread = self.rng.below(self.cfg.election_tick);
        self.randomized_election_timeout = self.cfg.election_tick + spread;
        self.lead_transferee = NONE;
        self.order_ticks = 0;
        self.trk.reset_votes();
        self.trk.undecided = None;
        let last = self.log.last_index();
        for (&id, pr) in &mut self.trk.progress {
            pr.restart(if id == self.id { last } else { LogIndex::ZERO }, last + 1);
        }
        self.pending_conf_index = LogIndex::ZERO;
        self.uncommitted_size = 0;
        self.read_only.reset();
        self.pending_reads.clear();
    }

    pub(crate) fn become_follower(&mut self, term: Term, lead: MemberId) {
        self.reset(term);
        self.lead = lead;
        self.state = StateRole::Follower;
    }

    /// Allows or forbids this member to campaign and lead. Forbidding it also ends a current campaign or leadership.
    pub(crate) fn set_campaign_allowed(&mut self, allowed: bool) {
        self.campaign_allowed = allowed;
        if !allowed && self.state != StateRole::Follower {
            self.become_follower(self.term, NONE);
        }
    }

    pub(crate) fn campaign_allowed(&self) -> bool {
        self.campaign_allowed
    }

    pub(crate) fn set_election_timeout(&mut self, ticks: usize) {
        self.randomized_election_timeout = ticks;
    }

    /// Records that entries up to `index`, with `size` encoded bytes, are applied. If a joint configuration can end
    /// now, the leader proposes that.
    pub(crate) fn applied_to(&mut self, index: LogIndex, size: u64) -> Result<(), Error> {
        let index = index.max(self.log.applied);
        self.log.applied_to(index, size)?;
        if self.order_ticks > 0 {
            self.hup(Campaign::Transfer);
        }
        if self.trk.config.auto_leave
            && index >= self.pending_conf_index
            && self.state == StateRole::Leader
        {
            // If the proposal is refused, it is repeated after the next applied entries.
            let _ = self.propose(vec![crate::confchange::codec::leave_joint_entry()]);
        }
        Ok(())
    }
}
