//! The errors of the store.

use thiserror::Error;

/// The file is unreadable or contains invalid data. The text says what is wrong and where.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{0}")]
pub struct ReadError(pub String);

/// Why an operation on the store failed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Error {
    /// The revision is below the compacted one.
    #[error("mvcc: required revision has been compacted")]
    Compacted,
    /// The revision is above the current one.
    #[error("mvcc: required revision is a future revision")]
    FutureRevision,
    /// The database file is unreadable or inconsistent. If this happens while a log entry is applied, the member must
    /// stop, because its state would differ from the cluster's.
    #[error("database damaged: {0}")]
    Damaged(String),
}

impl From<ReadError> for Error {
    fn from(e: ReadError) -> Self {
        Error::Damaged(e.0)
    }
}
