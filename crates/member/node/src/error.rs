//! Why a call on the node failed.

use ferrite_apply::ApplyError;

/// Why one call failed. The server maps it to the client's gRPC status in one place. The messages are etcd's without
/// their prefix.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum Error {
    /// The request was applied and returned an error.
    #[error(transparent)]
    Apply(#[from] ApplyError),
    /// The encoded request is larger than `--max-request-bytes`.
    #[error("request is too large")]
    TooLarge,
    /// Too many committed entries are not applied yet, or the raft thread's queue is full.
    #[error("too many requests")]
    TooManyRequests,
    /// The proposal waited for a leader until its deadline.
    #[error("context deadline exceeded")]
    DeadlineExceeded,
    /// No response in time.
    #[error("request timed out")]
    Timeout,
    /// No response in time, and the leader changed meanwhile.
    #[error("request timed out, possibly due to previous leader failure")]
    TimeoutLeaderFailure,
    /// No response in time, and the connection to the leader, or to a quorum, was lost meanwhile.
    #[error("request timed out, possibly due to connection lost")]
    TimeoutConnectionLost,
    /// Raft dropped the proposal because a leadership transfer is in progress.
    #[error("raft proposal dropped")]
    Dropped,
    /// Another leader was elected during a linearizable read.
    #[error("leader changed")]
    LeaderChanged,
    /// This member is not the leader.
    #[error("not leader")]
    NotLeader,
    /// The transfer target does not exist or is a learner.
    #[error("bad leader transferee")]
    BadTransferee,
    /// The leadership transfer did not complete in time.
    #[error("request timed out, leader transfer took too long")]
    TransferTimeout,
    /// Too few voters have started for this membership change.
    #[error("re-configuration failed due to not enough started members")]
    NotEnoughStarted,
    /// Too few members have been connected long enough for this membership change.
    #[error("unhealthy cluster")]
    Unhealthy,
    /// The learner has not caught up with the leader.
    #[error("can only promote a learner member which is in sync with leader")]
    LearnerNotReady,
    /// The update of a learner would make older members take it for a voter.
    #[error(
        "a learner cannot be updated while the cluster version is below 3.7; remove it and add it again"
    )]
    LearnerUpdate,
    /// No leader is known.
    #[error("no leader")]
    NoLeader,
    /// This member received a lease request as the leader, but cannot confirm that it still is.
    #[error("not a primary lessor")]
    NotPrimary,
    /// The committed entries were not applied on this member in time.
    #[error("request timed out, waiting for the applied index took too long")]
    AppliedIndexTimeout,
    /// The cluster cannot be downgraded to the requested version.
    #[error(transparent)]
    Downgrade(#[from] ferrite_membership::version_policy::DowngradeError),
    /// The node is stopping.
    #[error("server stopped")]
    Stopped,
}
