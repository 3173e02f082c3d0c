//! The inputs, the effects and the parameters of the raft stage.

use std::sync::Arc;

use ferrite_apply::AppliedPosition;
use ferrite_lifecycle::gate::Gate;
use ferrite_membership::Cluster;
use ferrite_proto::raftpb::{ConfChange, ConfState, Entry, HardState, Message, Snapshot};
use ferrite_proto::{LogIndex, MemberId, Term};
use ferrite_raft::Error as RaftError;

use super::catch_up::CatchUpLimits;
use super::in_flight::Proposal;
use super::lost_commit::Transfer;
use crate::state::revocations::LeaseBasis;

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
        seen: AppliedPosition,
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
    /// [`super::RaftStage::step_for_clients`] leaves only those that were lost; propose each of them again.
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
