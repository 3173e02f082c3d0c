//! The file `history`, which records the IDs and the history of a data directory. See `docs/reference/formats/history.md`.
//!
//! The file only keeps members of different histories apart. So a member runs on if it is damaged or cannot be written.
//! A start fails only if it cannot record `--force-new-cluster` or replace the file of an earlier log, and a new member waits while the file says that it
//! awaits its mark.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use ferrite_lifecycle::Wait;
use ferrite_lifecycle::directory::{self, Identity};
use ferrite_lifecycle::history::{History, mark_of};
use ferrite_membership::Cluster;
use ferrite_membership::bootstrap::BOOTSTRAP_TERM;
use ferrite_proto::Term;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::disk::Disk;
use super::record_file;
use crate::DataDir;

/// The name of the file, and of its copy.
pub const FILE: &str = "history";

/// The content of the file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Record {
    /// The IDs and the history.
    #[serde(flatten)]
    pub identity: Identity,
    /// The log began empty, and not with a bootstrap or a restore.
    has_joined: bool,
    /// See [`Introduction::awaits_mark`](ferrite_lifecycle::history::Introduction::awaits_mark).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    awaits_mark: bool,
    /// The term in which this member has executed `--force-new-cluster`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    fork_term: Option<Term>,
}

fn path(data_dir: &DataDir) -> PathBuf {
    data_dir.member_dir().join(FILE)
}

/// Whether Ferrite has run on this data directory. A restore writes no history file.
///
/// # Errors
/// The I/O error.
pub fn has_run(disk: &Disk, data_dir: &DataDir) -> io::Result<bool> {
    disk.exists(&path(data_dir))
}

/// The path of the copy beside a log that has its own directory.
fn copy_path(data_dir: &DataDir) -> Option<PathBuf> {
    Some(data_dir.wal_dir.as_ref()?.join(FILE))
}

/// Reads the file at `path`. A missing or damaged file gives `None`.
///
/// # Errors
/// The I/O error.
pub fn read_record(disk: &Disk, path: &Path) -> io::Result<Option<Record>> {
    match record_file::read(disk, path) {
        Err(error) if error.kind() == ErrorKind::InvalidData => {
            tracing::warn!(path = %path.display(), "the history file is damaged; the member takes its history from the others");
            Ok(None)
        }
        record => record,
    }
}

fn read_copy(disk: &Disk, data_dir: &DataDir) -> io::Result<Option<Identity>> {
    let record = copy_path(data_dir).map_or(Ok(None), |path| read_record(disk, &path))?;
    Ok(record.map(|record| record.identity))
}

/// Returns the wait of a member whose log and database do not belong together.
///
/// # Errors
/// The I/O error.
pub fn wait_for_volumes(disk: &Disk, data_dir: &DataDir) -> io::Result<Option<Wait>> {
    let Some(log) = read_copy(disk, data_dir)? else {
        return Ok(None);
    };
    let database = read_record(disk, &path(data_dir))?.map(|record| record.identity);
    Ok(directory::wait_for_volumes(database, log))
}

/// Returns what the data directory and the directory of the log record about their member.
///
/// # Errors
/// The I/O error.
pub fn read_identity(disk: &Disk, data_dir: &DataDir) -> io::Result<Option<Identity>> {
    let own = read_record(disk, &path(data_dir))?.map(|record| record.identity);
    Ok(match (own, read_copy(disk, data_dir)?) {
        (Some(own), Some(copy)) if !own.contradicts(copy) => Some(Identity {
            history: own.history.completed_by(copy.history),
            ..own
        }),
        (own, copy) => own.or(copy),
    })
}

/// Gives the files of an earlier log the history of the log that is about to be created, so that no later start finds the old one.
/// They keep their member ID. Otherwise a start without the new log would take its ID for a used one.
///
/// # Errors
/// The I/O error. The log must not be created.
pub fn replace_history(
    disk: &Disk,
    data_dir: &DataDir,
    new: Identity,
    has_joined: bool,
) -> io::Result<()> {
    for path in [Some(path(data_dir)), copy_path(data_dir)].iter().flatten() {
        let Some(old) = read_record(disk, path)? else {
            continue;
        };
        let record = Record {
            identity: Identity {
                member_id: old.identity.member_id,
                ..new
            },
            has_joined,
            awaits_mark: false,
            fork_term: None,
        };
        record_file::write(disk, path, &record, data_dir.no_fsync)?;
    }
    Ok(())
}

/// What recovery has found in the log and the database.
#[derive(Debug, Clone, Copy)]
pub struct Found {
    /// The IDs in the log, and the history that the other members have stated to a new one.
    pub identity: Identity,
    /// Whether this start has created the log.
    pub is_new: bool,
    /// It has created the log for an ID that another bootstrap may repeat, and that is not known to have been published.
    pub is_new_founder: bool,
    /// The term of the last entry; 0 for an empty log.
    pub last_term: Term,
    /// The term of the last applied entry.
    pub applied_term: Term,
    /// The origin that the store would be at the beginning of a log.
    pub origin: i64,
}

/// The file of a running member.
pub struct HistoryFile {
    disk: Disk,
    path: PathBuf,
    copy_path: Option<PathBuf>,
    no_fsync: bool,
    record: Mutex<Record>,
    /// What the file may hold: the last saved record, and those whose writes have failed since. This lock is held during a
    /// write, so that readers of `record` never wait for the disk.
    saved: Mutex<Vec<Option<Record>>>,
    /// The file may say that the log awaits its mark.
    awaits_mark: AtomicBool,
    /// This run began before the first entry of a leader, or while the log awaited its mark.
    sees_beginning: bool,
    /// The log was there before this run, and had no history file. So etcd has created it.
    is_taken_over: bool,
    is_untouched: watch::Sender<bool>,
}

impl HistoryFile {
    /// Reads the file, and corrects it if it was written for another log.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn open(disk: &Disk, data_dir: &DataDir, found: Found) -> io::Result<Arc<HistoryFile>> {
        let (saved, mut identity) = (read_record(disk, &path(data_dir))?, found.identity);
        // etcd leaves the file in place when it creates a new log.
        let ids = (identity.cluster_id, identity.member_id);
        let fits = |it: Identity| !found.is_new && (it.cluster_id, it.member_id) == ids;
        let earlier = saved.filter(|it| fits(it.identity));
        let has_joined = found.last_term == Term::ZERO || earlier.is_some_and(|it| it.has_joined);
        let is_untouched = !has_joined && found.last_term == BOOTSTRAP_TERM;
        let sees_beginning = found.applied_term <= BOOTSTRAP_TERM;
        if let Some(earlier) = earlier.filter(|_| !is_untouched) {
            identity.history = earlier.identity.history;
        }
        if let Some(copy) = read_copy(disk, data_dir)?
            && fits(copy)
            && !(is_untouched || copy.contradicts(identity))
        {
            identity.history = identity.history.completed_by(copy.history);
        }
        if sees_beginning && !has_joined {
            identity.history.origin = Some(found.origin);
        }
        let awaits_mark = identity.history.mark.is_none()
            && (is_untouched || found.is_new_founder || earlier.is_some_and(|it| it.awaits_mark));
        let file = HistoryFile {
            disk: disk.clone(),
            path: path(data_dir),
            copy_path: copy_path(data_dir),
            no_fsync: data_dir.no_fsync,
            record: Mutex::new(Record {
                identity,
                has_joined,
                awaits_mark,
                fork_term: earlier.and_then(|it| it.fork_term),
            }),
            saved: Mutex::new(vec![saved]),
            awaits_mark: AtomicBool::new(awaits_mark),
            sees_beginning: sees_beginning || awaits_mark,
            is_taken_over: !found.is_new && earlier.is_none(),
            is_untouched: watch::Sender::new(is_untouched),
        };
        file.complete(History::default());
        Ok(Arc::new(file))
    }

    /// The IDs and the history.
    pub fn identity(&self) -> Identity {
        self.record.lock().identity
    }

    /// See [`Introduction::is_untouched`](ferrite_lifecycle::history::Introduction::is_untouched).
    pub fn is_untouched(&self) -> bool {
        *self.is_untouched.borrow()
    }

    /// Whether the member is untouched, and Ferrite has bootstrapped it. etcd can publish itself while its log is untouched.
    pub fn is_untouched_bootstrap(&self) -> bool {
        self.is_untouched() && !self.is_taken_over && !self.identity().history.is_restored()
    }

    /// Whether the next start may find that the log awaits its mark. The member must not publish itself finally until that ends.
    pub fn awaits_mark(&self) -> bool {
        self.awaits_mark.load(Ordering::SeqCst)
    }

    /// Records that the log has passed its beginning, and takes the unknown parts of the history from `known`. This blocks.
    ///
    /// # Errors
    /// The file may still say that the log awaits its mark.
    pub fn end_wait_for_mark(&self, known: History) -> io::Result<()> {
        let written = self.update(|record| {
            record.identity.history = record.identity.history.completed_by(known);
            record.awaits_mark = false;
        });
        // A file that could never be written says nothing.
        if written.is_err() && self.disk.exists(&self.path)? {
            return written;
        }
        self.awaits_mark.store(false, Ordering::SeqCst);
        Ok(())
    }

    /// Whether this data directory has executed `--force-new-cluster`.
    pub fn is_forced(&self) -> bool {
        self.record.lock().fork_term.is_some()
    }

    /// Waits until the member may publish itself.
    pub async fn touched(&self) {
        // The sender lives as long as `self`.
        let _open = self
            .is_untouched
            .subscribe()
            .wait_for(|is| !is)
            .await
            .is_ok();
    }

    /// Notes the term of the last applied entry.
    pub fn note_applied(&self, term: Term) {
        if self.sees_beginning && term > BOOTSTRAP_TERM && self.is_untouched() {
            self.is_untouched.send_replace(false);
        }
    }

    /// Notes an entry that has changed the membership. The mark is on disk before any later entry is applied.
    pub fn note_change(&self, before: &Cluster, after: &Cluster, data: &[u8]) {
        let mark = mark_of(self.identity().member_id, before, after, data);
        if self.sees_beginning && mark.is_some() {
            self.complete(History {
                mark,
                ..History::default()
            });
        }
    }

    /// Takes the unknown parts of the history from `known`, and saves the file if it differs. This blocks.
    pub fn complete(&self, known: History) {
        let written =
            self.update(|it| it.identity.history = it.identity.history.completed_by(known));
        if let Err(error) = written {
            tracing::warn!(path = %self.path.display(), %error, "cannot write the history file");
        }
    }

    /// Records the history that `--force-new-cluster` begins. This blocks. After an error, the member must not start.
    pub fn fork(&self, term: Term) -> io::Result<()> {
        let nonce = self.disk.nonce()? ^ self.identity().member_id.0;
        // A fork that has led has a later term. One that has not is replaced, so that its parent's members learn of their removal.
        let is_repeated = self.record.lock().fork_term.replace(term) == Some(term);
        self.update(|record| {
            let history = &mut record.identity.history;
            if is_repeated {
                history.mark = history.parent_mark;
            }
            *history = history.forked(nonce);
        })
    }

    /// Changes the record. The change holds in memory even if the file cannot be written.
    fn update(&self, change: impl FnOnce(&mut Record)) -> io::Result<()> {
        let mut saved = self.saved.lock();
        let mut record = *self.record.lock();
        change(&mut record);
        record.awaits_mark &= record.identity.history.mark.is_none();
        let written = match *saved == [Some(record)] {
            true => Ok(()),
            false => self.check_in_place(&saved).and_then(|()| {
                if !saved.contains(&Some(record)) {
                    saved.push(Some(record));
                }
                self.write(&self.path, record)
            }),
        };
        if written.is_ok() {
            *saved = vec![Some(record)];
            self.awaits_mark.store(record.awaits_mark, Ordering::SeqCst);
        }
        // The copy must not contradict the file after a failed fork.
        let may_copy = written.is_ok() || !record.identity.contradicts(self.identity());
        if let Some(path) = &self.copy_path
            && may_copy
            && !read_record(&self.disk, path).is_ok_and(|copy| copy == Some(record))
            && let Err(error) = self.write(path, record)
        {
            tracing::warn!(path = %path.display(), %error, "cannot write the history file");
        }
        *self.record.lock() = record;
        written
    }

    /// Checks that a marker of a lost log may be written. This blocks.
    ///
    /// # Errors
    /// The marker would condemn sound files.
    pub(super) fn check_markable(&self) -> io::Result<()> {
        match self.is_untouched() && self.identity().history.is_new_restore() {
            true => Err(io::Error::other(
                "a restore that has never run stays usable",
            )),
            false => self.check_in_place(&self.saved.lock()),
        }
    }

    /// Fails if the path leads to another data directory than at the start, because a volume was mounted over it.
    fn check_in_place(&self, saved: &[Option<Record>]) -> io::Result<()> {
        let differs = match read_record(&self.disk, &self.path) {
            Ok(Some(found)) => !saved.contains(&Some(found)),
            _ => matches!(self.disk.exists(&self.path), Ok(false)),
        };
        let is_replaced = differs && !saved.contains(&None);
        match is_replaced {
            true => Err(io::Error::other(
                "another data directory is mounted there; restart this member",
            )),
            false => Ok(()),
        }
    }

    fn write(&self, path: &Path, record: Record) -> io::Result<()> {
        record_file::write(&self.disk, path, &record, self.no_fsync)
    }
}
