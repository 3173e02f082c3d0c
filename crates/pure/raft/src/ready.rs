//! The core's output: the work to do, and the state that goes with it.

use std::fmt;

use bytes::Bytes;
use ferrite_proto::raftpb::{Entry, HardState, Message, Snapshot};
use ferrite_proto::{LogIndex, MemberId};

/// A member's role.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum StateRole {
    /// Follows a leader or waits for one.
    #[default]
    Follower,
    /// Runs a pre-vote. Its term is not raised yet.
    PreCandidate,
    /// Runs an election.
    Candidate,
    /// Leads the cluster.
    Leader,
}

impl fmt::Display for StateRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Follower => "StateFollower",
            Self::PreCandidate => "StatePreCandidate",
            Self::Candidate => "StateCandidate",
            Self::Leader => "StateLeader",
        })
    }
}

/// State that is not persisted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SoftState {
    /// The leader's ID, 0 if none is known.
    pub leader: MemberId,
    /// This member's role.
    pub state: StateRole,
}

/// The response to a read request: the read may be served once `index` is applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadState {
    /// The commit index when the leader received the read, or a later one.
    pub index: LogIndex,
    /// The context of the request.
    pub request_ctx: Bytes,
}

/// The result of a snapshot transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotStatus {
    /// The member received the snapshot.
    Finish,
    /// The transfer failed.
    Failure,
}

/// The work to do.
///
/// Without asynchronous storage writes, do the following in order: write `entries`, `hard_state` and `snapshot` to
/// the disk (durably if `must_sync`) and then to the storage; send `messages`; apply `snapshot` and
/// `committed_entries`; call `advance()`. (A leader may send its append messages during the write. Responses such as
/// votes and append responses must wait.)
///
/// With asynchronous storage writes, all `messages` may be sent at once. Those to [`crate::LOCAL_APPEND_THREAD`] and
/// [`crate::LOCAL_APPLY_THREAD`] contain the same work as the fields here. When it is done, deliver their `responses`
/// in order to their recipients, which may be this member or others. Each thread must do its work in order.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Ready {
    /// Leader and role, if they have changed.
    pub soft_state: Option<SoftState>,
    /// Term, vote and commit index, if they have changed.
    pub hard_state: Option<HardState>,
    /// Responses to read requests.
    pub read_states: Vec<ReadState>,
    /// Entries to write. They replace the stored log from their first index on.
    pub entries: Vec<Entry>,
    /// A snapshot that replaces the log.
    pub snapshot: Option<Snapshot>,
    /// Entries to apply.
    pub committed_entries: Vec<Entry>,
    /// Messages to send.
    pub messages: Vec<Message>,
    /// Whether the write must be synced before it counts. A commit index alone need not be.
    pub must_sync: bool,
}
