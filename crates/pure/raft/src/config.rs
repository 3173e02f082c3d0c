//! The configuration of a member. It is checked at start and never changes.

use ferrite_proto::{LogIndex, MemberId};

use crate::error::Error;
use crate::message::{NONE, is_local_target};

/// "No limit" in the size fields of [`Config`].
pub const NO_LIMIT: u64 = u64::MAX;

/// How a leader confirms its leadership before it answers a read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReadOnlyOption {
    /// A quorum confirms the leader by responding to a heartbeat. This is safe with any clocks.
    #[default]
    Safe,
    /// The leader relies on its lease, which is the election timeout. Requires `check_quorum` and clocks with bounded
    /// drift.
    LeaseBased,
}

/// Configuration of a member.
#[derive(Clone, Debug)]
pub struct Config {
    /// ID of the member. Neither 0 nor the ID of a local thread.
    pub id: MemberId,
    /// A follower may campaign after this many ticks without a message from a leader. The actual timeout is random in
    /// `[election_tick, 2 * election_tick)`. Must be greater than `heartbeat_tick`, usually ten times as much.
    pub election_tick: usize,
    /// Ticks between two heartbeats of the leader.
    pub heartbeat_tick: usize,
    /// The last index that the application has applied, so that it is not returned again. 0 at the first start.
    pub applied: LogIndex,
    /// Send storage work as messages to [`crate::LOCAL_APPEND_THREAD`] and [`crate::LOCAL_APPLY_THREAD`]. The caller
    /// delivers the `responses` of these messages when the work is done, and does not call `advance()`.
    ///
    /// The caller must hold each `MsgVote` until the append of the same `Ready` is done. A candidate that loses its term
    /// in a crash could otherwise lead that term twice.
    pub async_storage_writes: bool,
    /// Most bytes of entries in one append message. A single larger entry is still sent. 0: one entry per message.
    pub max_size_per_msg: u64,
    /// Most bytes of committed entries that are returned but not applied yet. 0: `max_size_per_msg`.
    pub max_committed_size_per_ready: u64,
    /// Most payload bytes of the leader's uncommitted entries. Beyond that, proposals are dropped. 0: no limit.
    pub max_uncommitted_entries_size: u64,
    /// Most append messages in flight to one follower.
    pub max_inflight_msgs: usize,
    /// Most payload bytes in flight to one follower. 0: no limit; otherwise at least `max_size_per_msg`.
    pub max_inflight_bytes: u64,
    /// A leader steps down if no quorum responds within an election timeout. A member that hears from its leader
    /// refuses to vote for others.
    pub check_quorum: bool,
    /// Run a pre-vote before an election, to check without a new term whether it could be won.
    pub pre_vote: bool,
    /// How linearizable reads are confirmed.
    pub read_only: ReadOnlyOption,
    /// A follower drops proposals instead of forwarding them to the leader.
    pub disable_proposal_forwarding: bool,
    /// Forwarded proposals carry the sender's term. Only the leader of exactly this term appends them; a member in a later
    /// term drops them. Otherwise they carry no term, and the leader of any term appends them.
    pub forward_in_term: bool,
    /// A follower acknowledges an append without entries only if it has not acknowledged the same index since the last
    /// heartbeat. The leader sends such an append to announce a new commit index, and needs no response to it.
    pub skip_repeated_acks: bool,
    /// Only promises wait for the storage. Committed entries are returned for applying before they are durable on this member,
    /// rejections of appends leave at once, and heartbeat responses carry a receipt. The caller must not store what it has applied
    /// before the log has it.
    pub runs_ahead_of_storage: bool,
    /// The leader answers a follower's read without heartbeats if the two are a quorum. The follower accepts the response
    /// only if its term is not higher, which proves as much as its response to a heartbeat.
    pub requester_confirms_reads: bool,
    /// A candidate whose election times out still counts the votes for its term during the next pre-vote. Otherwise no member wins
    /// while a voter that is needed takes longer than the election timeout to store its vote.
    pub counts_late_votes: bool,
    /// A leader does not check conf changes against its current configuration when they are proposed.
    pub disable_conf_change_validation: bool,
    /// A leader becomes a follower as soon as it applies its own removal or demotion.
    pub step_down_on_removal: bool,
    /// Seed of the election timeouts. It is combined with the member's ID, so a cluster can use one seed.
    pub seed: u64,
}

impl Default for Config {
    /// etcd's defaults (an election timeout of ten heartbeats, no limits). The caller must set the ID.
    fn default() -> Self {
        Self {
            id: NONE,
            election_tick: 10,
            heartbeat_tick: 1,
            applied: LogIndex::ZERO,
            async_storage_writes: false,
            max_size_per_msg: NO_LIMIT,
            max_committed_size_per_ready: NO_LIMIT,
            max_uncommitted_entries_size: NO_LIMIT,
            max_inflight_msgs: 512,
            max_inflight_bytes: NO_LIMIT,
            check_quorum: false,
            pre_vote: false,
            read_only: ReadOnlyOption::Safe,
            disable_proposal_forwarding: false,
            forward_in_term: false,
            skip_repeated_acks: false,
            runs_ahead_of_storage: false,
            requester_confirms_reads: false,
            counts_late_votes: false,
            disable_conf_change_validation: false,
            step_down_on_removal: false,
            seed: 0,
        }
    }
}

impl Config {
    /// Refuses an invalid configuration, and replaces zeros that stand for a default.
    pub(crate) fn checked(mut self) -> Result<Self, Error> {
        let refuse = |reason: &'static str| Err(Error::InvalidConfig(reason.into()));
        if self.id == NONE {
            return refuse("cannot use none as id: give the member an ID other than 0");
        }
        if is_local_target(self.id) {
            return refuse("cannot use a local thread's ID as id: choose a smaller one");
        }
        if self.heartbeat_tick == 0 {
            return refuse("heartbeat tick must be greater than 0");
        }
        if self.election_tick <= self.heartbeat_tick {
            return refuse("election tick must be greater than heartbeat tick");
        }
        if self.max_uncommitted_entries_size == 0 {
            self.max_uncommitted_entries_size = NO_LIMIT;
        }
        if self.max_committed_size_per_ready == 0 {
            self.max_committed_size_per_ready = self.max_size_per_msg.max(1);
        }
        if self.max_inflight_msgs == 0 {
            return refuse("max inflight messages must be greater than 0");
        }
        if self.max_inflight_bytes == 0 {
            self.max_inflight_bytes = NO_LIMIT;
        } else if self.max_inflight_bytes < self.max_size_per_msg {
            return refuse("max inflight bytes must be at least the max message size");
        }
        if self.read_only == ReadOnlyOption::LeaseBased && !self.check_quorum {
            return refuse("lease-based reads need check quorum: turn it on, or use safe reads");
        }
        Ok(self)
    }
}
