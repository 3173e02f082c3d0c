//! Why a salvage ends without a result.

use std::io;
use std::path::PathBuf;

/// The way out if the database is usable and the rest of the data directory is not.
const AS_FILE: &str = "To salvage the database alone, copy member/snap/db and member/index to another directory, and name that file db";

/// A refusal or a failure.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)] // the messages describe the variants
pub enum SalvageError {
    /// A result would lack users, roles or the switch of authentication.
    #[error("{0} is damaged, and a result could lack data of authentication. Restore a backup")]
    Authentication(String),
    /// The log is missing or damaged, or does not continue the database.
    #[error("the log in {} may hold acknowledged writes, and cannot be applied: {reason}. If the member has --wal-dir, pass it. {AS_FILE}", dir.display())]
    Log {
        /// The directory of the log.
        dir: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
    /// A newer database waits beside the damaged one.
    #[error("the member has received a newer database, and has not installed it. Move member/snap/db elsewhere, rename {} to db, and run this command again", .0.display())]
    Uninstalled(PathBuf),
    /// The name and the peer URLs of the member are unknown.
    #[error("the list of members is damaged, or lacks this member. {AS_FILE}")]
    Membership,
    /// The members in the `.snap` file or in the log are invalid.
    #[error(transparent)]
    Members(#[from] ferrite_datadir::members::Malformed),
    /// The `.snap` file cannot be read.
    #[error(transparent)]
    Snapshot(ferrite_wal::Error),
    /// A second command works in the same directory.
    #[error("another salvage or recovery runs in {}", .0.display())]
    Busy(PathBuf),
    /// The revisions of the index file cannot be read or stored.
    #[error("cannot copy the revisions of the index file: {0}")]
    Index(io::Error),
    /// The old file cannot be read, or the new one cannot be written.
    #[error(transparent)]
    Database(#[from] ferrite_bolt::Error),
    /// A newer program has written the database.
    #[error(transparent)]
    Version(#[from] ferrite_datadir::metadata::Incompatible),
    /// A record is invalid.
    #[error(transparent)]
    Record(#[from] ferrite_mvcc::ReadError),
    /// The revisions are invalid.
    #[error(transparent)]
    Store(#[from] ferrite_mvcc::Error),
    /// An entry of the log is invalid.
    #[error(transparent)]
    Entry(#[from] ferrite_apply::StateError),
    /// A file operation failed.
    #[error(transparent)]
    File(#[from] crate::error::Error),
}
