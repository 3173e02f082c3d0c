//! Why an operation on a backup failed.

use std::io;
use std::path::Path;

use ferrite_client::{Status, describe};

/// Why an operation on a backup failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A local file or directory cannot be used.
    #[error("{action} {path}: {source}")]
    Io {
        /// The attempted operation.
        action: &'static str,
        /// The file or directory.
        path: String,
        /// The operating system's error.
        source: io::Error,
    },
    /// The store has answered that a file does not exist.
    #[error("{name} is not in the backup")]
    Absent {
        /// The file.
        name: String,
    },
    /// A file is in a storage class from which it must be retrieved before it can be read.
    #[error("{name} is archived: retrieve it with the tools of the bucket first")]
    Archived {
        /// The file.
        name: String,
    },
    /// The store of the backup does not respond, or refuses a request. This says nothing about the file.
    #[error("cannot {action} {name} in the backup: {source}")]
    Store {
        /// The attempted operation.
        action: &'static str,
        /// The file.
        name: String,
        /// The store's error.
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// These endpoints serve different clusters.
    #[error("{0} and {1} lead to two clusters; correct --endpoints, and start the run again")]
    TwoClusters(String, String),
    /// This endpoint passes its calls to different clusters.
    #[error(
        "the calls to {0} lead to two clusters, so nothing more is saved; correct that proxy or --endpoints, and start the run again"
    )]
    MixedEndpoint(String),
    /// The endpoints lead to another cluster than before, for this reason.
    #[error("{0}")]
    ClusterReplaced(String),
    /// The cluster does not answer, and this endpoint may lead to another one.
    #[error(
        "{0}; {1} is not used, because it may lead to another cluster. To use it, start the run without the endpoints that do not answer"
    )]
    UnprovedEndpoint(Box<Error>, String),
    /// The address of a backup is invalid.
    #[error("{place}: {reason}")]
    Place {
        /// The address.
        place: String,
        /// What is wrong with it.
        reason: String,
    },
    /// A file of the backup was read, and its content is wrong.
    #[error("{name} is damaged: {reason}")]
    Damaged {
        /// The file.
        name: String,
        /// What is wrong with it.
        reason: String,
    },
    /// A file is encrypted and none of the keys decrypts it, or a key is invalid.
    #[error("{0}")]
    Key(String),
    /// The backup does not contain the requested time or revision.
    #[error("{0}")]
    NotCovered(String),
    /// The text is not a time or a duration.
    #[error("{0}")]
    Time(String),
    /// A database file cannot be read or written.
    #[error("database file: {0}")]
    Database(#[from] ferrite_bolt::Error),
    /// The content of a database is invalid.
    #[error(transparent)]
    Content(#[from] ferrite_mvcc::Error),
    /// A call to the cluster failed.
    #[error("the cluster: {}", ferrite_client::damage_behind(.0).unwrap_or_else(|| describe(.0)))]
    Cluster(#[from] Box<Status>),
    /// The snapshot that a member sent is unusable.
    #[error("snapshot of the cluster: {0}")]
    Snapshot(String),
}

impl From<Status> for Error {
    fn from(status: Status) -> Self {
        Self::Cluster(Box::new(status))
    }
}

impl Error {
    /// Returns a function for `map_err` on local files.
    pub(crate) fn io(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.display().to_string();
        move |source| Self::Io {
            action,
            path,
            source,
        }
    }

    /// Returns a function for `map_err` on the store.
    pub(crate) fn store<E>(action: &'static str, name: &str) -> impl FnOnce(E) -> Self
    where
        E: Into<Box<dyn std::error::Error + Send + Sync>>,
    {
        let name = name.to_owned();
        move |source| Self::Store {
            action,
            name,
            source: source.into(),
        }
    }

    /// Replaces the file name in an error of the store.
    pub(crate) fn renamed(self, name: String) -> Self {
        match self {
            Self::Store { action, source, .. } => Self::Store {
                action,
                name,
                source,
            },
            error => error,
        }
    }

    /// Converts the error of a reader that decrypts or decompresses. Only errors of the system are no damage.
    pub(crate) fn decoding(name: &str, error: io::Error) -> Self {
        match error.kind() {
            _ if error.raw_os_error().is_some() => Self::store("read", name)(error),
            io::ErrorKind::UnexpectedEof => Self::damaged(name, "it was cut off"),
            _ => Self::damaged(name, error.to_string()),
        }
    }

    pub(crate) fn damaged(name: &str, reason: impl Into<String>) -> Self {
        Self::Damaged {
            name: name.to_owned(),
            reason: reason.into(),
        }
    }
}
