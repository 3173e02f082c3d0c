//! Errors of the work on files, with messages for operators.

use std::io;
use std::path::{Path, PathBuf};

use ferrite_cli::go_text;

/// The way out if the log of a restored database cannot be used.
const WITHOUT_LOG: &str =
    "To give those writes up, copy the file to another directory, and restore the copy";

/// An error while working with files.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The path is the data directory of a witness.
    #[error("{} is the data directory of a witness, which has no data: use that of another member. See docs/start/two-sites.md", .0.display())]
    Witness(PathBuf),
    /// An I/O error.
    #[error("{action} {}: {}", path.display(), go_text::system(source))]
    Io {
        /// The attempted operation, in etcd's wording.
        action: &'static str,
        /// The path of the file or directory.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// The database file cannot be opened, read or written.
    #[error("{}", database(path, source))]
    Database {
        /// The file.
        path: PathBuf,
        /// The error of the database engine.
        source: ferrite_bolt::Error,
    },
    /// The database fails the integrity check.
    #[error(
        "snapshot file integrity check failed. {} errors found.\n{}",
        problems.len(),
        problems.join("\n")
    )]
    Integrity {
        /// One line for each problem.
        problems: Vec<String>,
    },
    /// The database was not written by etcd.
    #[error("{} is no database of etcd: it has no bucket {bucket:?}", path.display())]
    NotEtcd {
        /// The file.
        path: PathBuf,
        /// The missing bucket, which every etcd database has.
        bucket: &'static str,
    },
    /// The content is invalid.
    #[error("{0}")]
    Content(String),
    /// An error of the write-ahead log.
    #[error("write-ahead log: {0}")]
    Wal(#[from] ferrite_wal::Error),
    /// The flags describe an invalid cluster.
    #[error(transparent)]
    Membership(#[from] ferrite_membership::Error),
    /// The snapshot has no hash, but one is required.
    #[error(
        "snapshot missing hash but --skip-hash-check=false; or the file was cut short: look at it with etcdutl snapshot status"
    )]
    HashMissing,
    /// The snapshot does not match its hash.
    #[error("expected sha256 {}, got {}", numbers(expected), numbers(found))]
    HashMismatch {
        /// The hash at the end of the file.
        expected: [u8; 32],
        /// The hash of the file's content.
        found: [u8; 32],
    },
    /// The log beside the database of a member is in use or damaged, or does not continue it.
    #[error("{} may lack the last writes, and the log beside it cannot be applied: {reason}. If the member runs, use etcdctl snapshot save. {WITHOUT_LOG}", database.display())]
    SourceLog {
        /// The file to restore.
        database: PathBuf,
        /// What is wrong with the log.
        reason: String,
    },
    /// The data directory of that database has no log.
    #[error("{} may lack the last writes, and {} has no log. If the member had --wal-dir, make that path a symbolic link to it. {WITHOUT_LOG}", database.display(), dir.display())]
    SourceLogMissing {
        /// The file to restore.
        database: PathBuf,
        /// The usual directory of the log.
        dir: PathBuf,
    },
    /// The log has writes that the database lacks, and the new cluster has several members.
    #[error("{} lacks the last writes of the log beside it, so the members could differ. Make a complete file first: etcdutl snapshot restore {} --skip-hash-check --bump-revision=0 --data-dir complete. Then restore complete/member/snap/db on every member", .0.display(), .0.display())]
    SourceLogAhead(PathBuf),
    /// The target data directory already exists.
    #[error("data-dir {} not empty or could not be read", quoted(.0))]
    DataDirExists(PathBuf),
    /// The target WAL directory already exists.
    #[error("wal-dir {} exists", quoted(.0))]
    WalDirExists(PathBuf),
    /// The WAL directory contains the data directory, so moving the log into place would delete the data.
    #[error(
        "wal-dir {} must not be data-dir {} nor contain it",
        quoted(wal),
        quoted(data)
    )]
    WalDirAbove {
        /// The WAL directory.
        wal: PathBuf,
        /// The data directory.
        data: PathBuf,
    },
    /// The bumped revision would exceed the maximum.
    #[error(
        "--bump-revision {bump} is too large: the latest revision is {latest} and must stay below {limit}"
    )]
    BumpTooLarge {
        /// The requested increase.
        bump: u64,
        /// The latest revision in the snapshot.
        latest: i64,
        /// The upper limit for revisions.
        limit: i64,
    },
    /// The log contains entries that the target version cannot read.
    #[error(
        "cannot downgrade storage, WAL contains newer entries, as the target version ({target}) is lower than the version ({found}) detected from WAL logs"
    )]
    WalTooNew {
        /// The target version.
        target: ferrite_membership::Version,
        /// The version that the entries require.
        found: ferrite_membership::Version,
    },
    /// Defragmentation failed.
    #[error("Failed to defragment etcd data[{}] ({source})", path.display())]
    Defrag {
        /// The data directory.
        path: PathBuf,
        /// The cause.
        source: Box<Error>,
    },
}

impl Error {
    /// Returns a function for `map_err` on I/O operations.
    pub fn io(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_owned();
        move |source| Self::Io {
            action,
            path,
            source,
        }
    }

    /// Returns a function for `map_err` on database operations.
    pub fn database(path: &Path) -> impl Fn(ferrite_bolt::Error) -> Self {
        let path = path.to_owned();
        move |source| Self::Database {
            path: path.clone(),
            source,
        }
    }
}

/// Formats a database error, and adds the file name if the error does not contain it.
fn database(path: &Path, source: &ferrite_bolt::Error) -> String {
    let text = match source {
        ferrite_bolt::Error::Io { action, source } => {
            format!(
                "database file: cannot {action}: {}",
                go_text::system(source)
            )
        }
        other => other.to_string(),
    };
    let name = path.display().to_string();
    if text.contains(&name) {
        text
    } else {
        format!("{name}: {text}")
    }
}

fn quoted(path: &Path) -> String {
    use std::os::unix::ffi::OsStrExt;
    go_text::quote(path.as_os_str().as_bytes())
}

/// Formats bytes like Go's `%v`.
fn numbers(bytes: &[u8]) -> String {
    let numbers: Vec<String> = bytes.iter().map(u8::to_string).collect();
    format!("[{}]", numbers.join(" "))
}
