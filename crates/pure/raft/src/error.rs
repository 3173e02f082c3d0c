//! Errors of the consensus core.

use ferrite_proto::{LogIndex, MemberId};

use crate::storage::StorageError;

/// Why an input was refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The proposal was dropped: there is no leader, a leadership transfer is in progress, the leader has too many
    /// uncommitted entries, or forwarding is disabled. The caller may retry.
    #[error("raft proposal dropped")]
    ProposalDropped,
    /// A message that only the member itself may create came from another source.
    #[error("raft: cannot step raft local message")]
    StepLocalMsg,
    /// A response came from a member outside the configuration.
    #[error("raft: cannot step as peer not found")]
    StepPeerNotFound,
    /// The configuration or the stored state is inconsistent.
    #[error("invalid raft configuration: {0}")]
    InvalidConfig(String),
    /// The message is inconsistent or violates the protocol. It had no effect.
    #[error("refused {kind} from {from:x}: {reason}")]
    InvalidMessage {
        /// Name of the message type, or its number if it is unknown.
        kind: String,
        /// The sender according to the message.
        from: MemberId,
        /// The reason.
        reason: &'static str,
    },
    /// The leader's commit index exceeds this log. The leader names only entries that this member has acknowledged,
    /// so they were lost on this member.
    #[error(
        "commit index {commit} is beyond the last index {last_index}: this member's log has lost entries \
         that it acknowledged"
    )]
    CommitOutOfRange {
        /// The leader's commit index.
        commit: LogIndex,
        /// The last index of the local log.
        last_index: LogIndex,
    },
    /// A leader sent an entry that differs from a committed one. So a quorum has lost entries that it had
    /// acknowledged.
    #[error(
        "entry {index} conflicts with a committed entry (committed up to {committed}); it was not taken"
    )]
    CommittedConflict {
        /// The first index that differs.
        index: LogIndex,
        /// The local commit index.
        committed: LogIndex,
    },
    /// The reported applied index is impossible.
    #[error("applied index {index} is outside [{applied}, {committed}]")]
    AppliedOutOfRange {
        /// The reported index.
        index: LogIndex,
        /// The applied index before the report.
        applied: LogIndex,
        /// The local commit index.
        committed: LogIndex,
    },
    /// The membership change is invalid or cannot be decoded.
    #[error("conf change refused: {0}")]
    ConfChange(String),
    /// The storage failed.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

impl Error {
    /// Whether this error proves that acknowledged entries were lost: on this member (`CommitOutOfRange`), or on a
    /// quorum of the others (`CommittedConflict`).
    #[must_use]
    pub fn is_log_fault(&self) -> bool {
        matches!(
            self,
            Self::CommitOutOfRange { .. } | Self::CommittedConflict { .. }
        )
    }
}
