//! Why a member cannot start.

use std::path::{Path, PathBuf};

use ferrite_datadir::defrag::DefragError;
use ferrite_datadir::metadata::Incompatible;
use ferrite_go_text as go_text;
use ferrite_lifecycle::directory::Defect;
use ferrite_os::full_disk::is_full;
use ferrite_proto::{LogIndex, MemberId, Term};

use super::log_fault::LogFault;

/// etcd applies entries before its log has them, and recovers from that by itself.
const AFTER_ETCD: &str = "If etcd was the last to run here and has crashed, start etcd again instead, let it catch up, and stop it with SIGTERM";

/// Why a member cannot start. Nothing on disk was changed, unless the message says so.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The start has waited for the lock of the database. What it has read before may be outdated, so it must be repeated.
    #[error("another process has used the data directory during this start")]
    UsedMeanwhile,
    /// A directory cannot be created or read.
    #[error("cannot {action} {}: {}", path.display(), go_text::system(source))]
    Io {
        /// The operation that failed.
        action: &'static str,
        /// The path of the operation.
        path: PathBuf,
        /// The operating system's error.
        source: std::io::Error,
    },
    /// The write-ahead log is damaged or locked.
    #[error("write-ahead log: {0}")]
    Wal(#[from] ferrite_wal::Error),
    /// The database file is damaged.
    #[error("database {}: {source}", path.display())]
    Database {
        /// The file.
        path: PathBuf,
        /// The damage.
        source: ferrite_bolt::Error,
    },
    /// The database file is readable, but its contents are inconsistent.
    #[error(
        "database: {0}. Restore this member from a snapshot, or remove it and add it anew. If it is the only copy, see etcdutl verify --accept-damage"
    )]
    Damaged(String),
    /// The log exists, but the database does not.
    #[error(
        "database file ({}) of the backend is missing, although the write-ahead log is there: restore the file, or remove the data folder and add this member anew",
        .0.display()
    )]
    DatabaseMissing(PathBuf),
    /// The database exists, but the log does not.
    #[error(
        "the write-ahead log ({}) is missing, although the database holds applied index {applied}. Check the mount and --wal-dir; after a restore with --wal-dir, the member needs the same flag. If the log is lost, move the data folder aside and add this member anew",
        path.display()
    )]
    LogMissing {
        /// The expected path of the log.
        path: PathBuf,
        /// Applied index of the database.
        applied: LogIndex,
    },
    /// The database was restored, and the log was not.
    #[error(
        "the database was restored, but the write-ahead log in {} is from before that restore, and would undo it. Start the member with the --wal-dir that the restore had, or restore into an empty --data-dir without --wal-dir",
        .0.display()
    )]
    LogBeforeRestore(PathBuf),
    /// The database has applied entries that the log does not contain.
    #[error(
        "the database has applied index {applied}, but the log ends at {last}: the log was cut or replaced; restore this member from a snapshot, or remove it and add it anew. {AFTER_ETCD}"
    )]
    AppliedBeyondLog {
        /// Applied index of the database.
        applied: LogIndex,
        /// Last index of the log.
        last: LogIndex,
    },
    /// The database has applied another entry than the log has at that index.
    #[error(
        "the database has applied entry {applied} of term {applied_term}, but the log has one of term {logged_term} there: the log is outdated; remove this member and add it anew. {AFTER_ETCD}"
    )]
    AppliedOtherEntry {
        /// Applied index of the database.
        applied: LogIndex,
        /// Term of the applied entry.
        applied_term: Term,
        /// Term of the entry in the log.
        logged_term: Term,
    },
    /// etcd 3.6 has counted a member as a voter, and lists it as a learner.
    #[error(
        "the database lists member {0:x} as a learner, but the log knows it as a voter: etcd 3.6 has kept outdated members from etcd 3.5. Remove this member and add it anew, or move its data directory away and start it with --auto-rejoin"
    )]
    OutdatedLearner(MemberId),
    /// etcd 3.6 has counted a member as a learner, and lists it as a voter.
    #[error(
        "the database lists member {0:x} as a voter, but the log knows it as a learner: etcd 3.6 does that after an update of its URLs. Start etcd again, remove member {0:x}, and add it anew"
    )]
    UpdatedLearner(MemberId),
    /// The log's commit index is beyond its last entry.
    #[error(
        "the log has committed index {commit}, but ends at {last}: entries are missing from it; remove this member and add it anew"
    )]
    CommitBeyondLog {
        /// Commit index of the log.
        commit: LogIndex,
        /// Last index of the log.
        last: LogIndex,
    },
    /// The data directory has been in use, and has no log.
    #[error(
        "--auto-rejoin: this member has lost its log, and cannot get the data from another member. Check the mount and --wal-dir. If the log is gone, restore a backup or a snapshot, or delete the data directory to begin again"
    )]
    NoLog,
    /// The leader has refused a new ID for good.
    #[error("--auto-rejoin: the leader refuses this member ({0}); add it with etcdctl member add")]
    NotAMember(String),
    /// An earlier run found proof that acknowledged entries were lost.
    #[error("{0}")]
    LogFault(LogFault),
    /// The data directory is empty, but the cluster knows that this member has run before.
    #[error(
        "member {id:x} has been started before, and its data directory {} is empty: without the entries that it acknowledged it must not vote. \
         Put back the data directory that it stopped with, or replace the member: etcdctl member remove {id:x}, then etcdctl member add", data_dir.display()
    )]
    StartedBefore {
        /// ID of the member.
        id: MemberId,
        /// Its data directory.
        data_dir: PathBuf,
    },
    /// The data directory was copied from another member.
    #[error(
        "the data directory {} is that of member {owner} ({id:x}), and --name and --initial-advertise-peer-urls are those of member {flags}: \
         it was copied from there, and two processes must not be one member. Give {flags} its own data directory, or replace it by a new member", data_dir.display()
    )]
    OtherMember {
        /// ID of the member whose directory it is.
        id: MemberId,
        /// Its name.
        owner: String,
        /// The member that the flags describe.
        flags: String,
        /// The data directory.
        data_dir: PathBuf,
    },
    /// `--force-new-cluster` was used on the data directory of a member that cannot become leader.
    #[error(
        "--force-new-cluster: member {id:x} is {what} and cannot form a cluster: use the data directory of a voting member, or run etcdutl recover on this one"
    )]
    CannotLead {
        /// ID of the member.
        id: MemberId,
        /// What the member is instead of a voter.
        what: &'static str,
    },
    /// The log has a snapshot record, but the database file of that snapshot is missing.
    #[error("database file ({} index {applied}) does not match with snapshot (index {index}): failed to find database snapshot file (snap: snapshot file doesn't exist): {} is missing", path.display(), missing.display())]
    SnapshotMissing {
        /// Path of the database.
        path: PathBuf,
        /// Its applied index.
        applied: LogIndex,
        /// Index of the snapshot.
        index: LogIndex,
        /// The missing file.
        missing: PathBuf,
    },
    /// The cluster version or the storage version is too new for this server.
    #[error(transparent)]
    Incompatible(#[from] Incompatible),
    /// The defragmentation at start failed.
    #[error(transparent)]
    Rewrite(#[from] DefragError),
    /// The members hold different data.
    #[error("{0}")]
    Inconsistent(String),
    /// The flags contradict each other or the running cluster.
    #[error(transparent)]
    Membership(#[from] ferrite_membership::Error),
    /// The flags contradict the running cluster.
    #[error("{0}")]
    Config(String),
    /// The raft core rejected the recovered state.
    #[error("raft: {0}")]
    Raft(#[from] ferrite_raft::Error),
    /// A thread could not be started.
    #[error("cannot start a thread: {0}")]
    Thread(std::io::Error),
}

impl StartError {
    /// What the error says about the data directory.
    pub fn defect(&self) -> Defect {
        match self {
            StartError::LogFault(LogFault::Removed) => Defect::Removal,
            _ if self.is_lost_log() => Defect::Log,
            _ if self.is_damaged_database() => Defect::Database,
            _ => Defect::Other,
        }
    }

    /// Whether a write has found the disk full.
    pub fn is_full_disk(&self) -> bool {
        match self {
            StartError::Io { source, .. } => is_full(source),
            StartError::Wal(error) => error.is_full_disk(),
            StartError::Database {
                source: ferrite_bolt::Error::Io { source, .. },
                ..
            } => is_full(source),
            _ => false,
        }
    }

    /// Whether the database has lost data, so that another member's database can repair it.
    pub fn is_damaged_database(&self) -> bool {
        match self {
            StartError::Database { source, .. } => source.is_damage(),
            other => matches!(
                other,
                StartError::Damaged(_)
                    | StartError::DatabaseMissing(_)
                    | StartError::SnapshotMissing { .. }
            ),
        }
    }

    /// Whether the log has lost entries which the other members have, so that the member needs a new ID.
    pub fn is_lost_log(&self) -> bool {
        match self {
            StartError::Wal(error) => error.is_damage(),
            StartError::LogFault(fault) => !matches!(fault, LogFault::OnlyCopy(_)),
            other => matches!(
                other,
                StartError::LogMissing { .. }
                    | StartError::NoLog
                    | StartError::AppliedBeyondLog { .. }
                    | StartError::AppliedOtherEntry { .. }
                    | StartError::CommitBeyondLog { .. }
            ),
        }
    }
}

/// Turns an I/O error into a [`StartError`] that names the operation and its path.
pub fn io(action: &'static str, path: &Path) -> impl FnOnce(std::io::Error) -> StartError {
    let path = path.to_owned();
    move |source| StartError::Io {
        action,
        path,
        source,
    }
}
