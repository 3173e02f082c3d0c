//! The interface through which the core reads the stored log.

use ferrite_proto::raftpb::{ConfState, Entry, HardState, Snapshot};
use ferrite_proto::{LogIndex, Term};

/// Why the storage could not return the data.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StorageError {
    /// The index is before the start of the log, so a snapshot covers it.
    #[error("requested index is unavailable due to compaction")]
    Compacted,
    /// The index is beyond the end of the log.
    #[error("requested entry at index is unavailable")]
    Unavailable,
    /// A snapshot is being created. Try again later.
    #[error("snapshot is temporarily unavailable")]
    SnapshotTemporarilyUnavailable,
    /// The requested snapshot is older than the current one.
    #[error("requested index is older than the existing snapshot")]
    SnapshotOutOfDate,
    /// The entries do not follow the end of the log.
    #[error("missing log entries: the log ends at {last_index}, cannot append at {index}")]
    Gap {
        /// The last index of the log.
        last_index: LogIndex,
        /// The index of the first entry.
        index: LogIndex,
    },
    /// Any other error, with the storage's message.
    #[error("storage failed: {0}")]
    Other(String),
}

/// The stored log, which the core only reads and the caller writes. The data of a [`crate::Ready`] must be in the
/// storage before it is reported as written, by `advance()` or by the response to its storage message. The core does
/// not read an entry before that.
pub trait Storage {
    /// The saved term, vote and commit index (zeros at the first start), and the configuration.
    fn initial_state(&self) -> Result<(HardState, ConfState), StorageError>;

    /// The entries in `[lo, hi)`, limited to a prefix of at most `max_size` encoded bytes but at least one entry.
    ///
    /// # Errors
    /// `Compacted` if `lo` is compacted; `Unavailable` if the range exceeds the end of the log.
    fn entries(
        &self,
        lo: LogIndex,
        hi: LogIndex,
        max_size: u64,
    ) -> Result<Vec<Entry>, StorageError>;

    /// The term of the entry at `index`, in `[first_index - 1, last_index]`. The term before the first entry is kept
    /// to match appends.
    ///
    /// # Errors
    /// `Compacted` or `Unavailable` outside that range.
    fn term(&self, index: LogIndex) -> Result<Term, StorageError>;

    /// The index of the first entry, or of the next one if the log is empty.
    fn first_index(&self) -> LogIndex;

    /// The index of the last entry, or of the snapshot if there are no entries.
    fn last_index(&self) -> LogIndex;

    /// The snapshot to send to a follower that is too far behind.
    ///
    /// # Errors
    /// `SnapshotTemporarilyUnavailable` if it must be created first. The core tries again.
    fn snapshot(&self) -> Result<Snapshot, StorageError>;
}
