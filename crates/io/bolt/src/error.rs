//! The errors of the database engine, with messages for operators.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

/// An error of the database engine. It can be cloned because every call after a failed commit returns the same error.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Error {
    /// Another process holds the file lock.
    #[error(
        "database file {} is locked by another process; stop that process or wait for it",
        path.display()
    )]
    Locked {
        /// Path of the locked file.
        path: PathBuf,
    },
    /// An I/O error.
    #[error("database file: cannot {action}: {source}")]
    Io {
        /// The failed operation, with the file offset if there is one.
        action: String,
        /// The operating system's error, shared so that it can be cloned.
        source: Arc<io::Error>,
    },
    /// The file is not a database, or neither of its two meta pages is valid.
    #[error("not a usable database file: {reason}")]
    NotADatabase {
        /// Why each meta page is invalid.
        reason: String,
    },
    /// A page is damaged. Restore the member from a snapshot or from its peers.
    #[error("database damaged at page {page}: {reason}")]
    Damage {
        /// The page's number in the file.
        page: u64,
        /// The inconsistency.
        reason: String,
    },
    /// The pages do not match the stamp of their commit. Without their checksums it is unknown which page is damaged.
    #[error(
        "database damaged: its pages do not have the checksums with which they were written; see etcdutl verify"
    )]
    Altered,
    /// A write transaction was requested on a read-only database.
    #[error("database was opened read-only")]
    ReadOnly,
    /// The key or bucket name is empty.
    #[error("key is empty")]
    KeyEmpty,
    /// The key or bucket name is longer than the format allows.
    #[error(
        "key of {len} bytes is larger than {} bytes",
        crate::format::MAX_KEY_BYTES
    )]
    KeyTooLarge {
        /// Its length in bytes.
        len: usize,
    },
    /// The value is longer than the format allows.
    #[error(
        "value of {len} bytes is larger than {} bytes",
        crate::format::MAX_VALUE_BYTES
    )]
    ValueTooLarge {
        /// Its length in bytes.
        len: usize,
    },
    /// The bucket does not exist.
    #[error("bucket {:?} does not exist", String::from_utf8_lossy(name))]
    BucketMissing {
        /// The name of the bucket.
        name: Vec<u8>,
    },
    /// A key was used as a bucket, or a bucket as a key.
    #[error("{:?} is a {is}, not a {wanted}", String::from_utf8_lossy(key))]
    Incompatible {
        /// The key or bucket name.
        key: Vec<u8>,
        /// What exists under this name.
        is: &'static str,
        /// What the call requires.
        wanted: &'static str,
    },
    /// The requested page size is not supported by the format.
    #[error("page size {0} is not a power of two from 1024 to 65536")]
    PageSize(usize),
    /// A new page failed its check before it was written. Nothing was written.
    #[error("refused to write page {page}: {reason}")]
    Unwritable {
        /// The page's number.
        page: u64,
        /// The inconsistency.
        reason: String,
    },
}

impl Error {
    /// Whether the file has lost data. That includes a sector that the disk cannot read, and a file that ends too early.
    pub fn is_damage(&self) -> bool {
        match self {
            Error::Damage { .. } | Error::Altered | Error::NotADatabase { .. } => true,
            Error::Io { action, source } => {
                let is_bad_sector =
                    source.raw_os_error() == Some(rustix::io::Errno::IO.raw_os_error());
                action.starts_with("read")
                    && (is_bad_sector || source.kind() == io::ErrorKind::UnexpectedEof)
            }
            _ => false,
        }
    }

    pub(crate) fn io(action: impl Into<String>, source: io::Error) -> Error {
        Error::Io {
            action: action.into(),
            source: Arc::new(source),
        }
    }

    pub(crate) fn damage(page: u64, reason: impl Into<String>) -> Error {
        Error::Damage {
            page,
            reason: reason.into(),
        }
    }
}
