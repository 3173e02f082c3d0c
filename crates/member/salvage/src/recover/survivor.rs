//! Reads a stopped member, and applies its whole log in memory. No file is changed.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use ferrite_apply::Applier;
use ferrite_bolt::{Db, DiskFile};
use ferrite_datadir::disk::Disk;
use ferrite_datadir::engine::DatabaseView;
use ferrite_datadir::fault_marker;
use ferrite_datadir::files::DatabaseFiles;
use ferrite_datadir::history_file::read_record;
use ferrite_datadir::metadata::DatabaseMetadata;
use ferrite_lifecycle::directory::Identity;
use ferrite_lifecycle::history::History;
use ferrite_membership::bootstrap::BOOTSTRAP_TERM;
use ferrite_membership::{Cluster, ClusterId, Member};
use ferrite_mvcc::Backend;
use ferrite_proto::etcdserverpb::AlarmType;
use ferrite_proto::raftpb::{ConfChange, EntryType};
use ferrite_proto::{LogIndex, Term, walpb};
use ferrite_wal::fs::OpenMode;
use ferrite_wal::names::snap_db_name;
use prost::Message;

use super::comparison::{Facts, MemberFacts, Role};
use super::error::RecoverError;
use crate::error::Error;
use crate::salvage::error::SalvageError;
use crate::salvage::log::Log;
use crate::salvage::old_log::LogPosition;
use crate::salvage::replay;
use crate::salvage::swap::{HISTORY_FILE, Purpose, Target};
use crate::{file, verify};

const UNLISTED: &str =
    "this member was removed or has not caught up, so its cluster may have gone on without it";
const LOG_FAULT: &str = "member/log-fault says that this log lacks acknowledged entries, or differs from that of the others";
const SALVAGED: &str = "this member was salvaged, and lacks the keys that the salvage has reported as lost. The cluster ID and the numbers are those from before the salvage, but the member IDs are new";
const NO_ENTRY_OF_LEADER: &str = "this log has no entry of a leader, as after a restore, so its term and index cannot be compared with those of an earlier cluster";
const CORRUPT: &str =
    "the alarm CORRUPT concerns this member, and stays raised until etcdctl alarm disarm";

/// The directories of a member.
pub struct Directories {
    /// The data directory.
    pub data: PathBuf,
    /// The directory of the log, if it is not in the data directory.
    pub wal: Option<PathBuf>,
}

impl Directories {
    /// The files to replace. Refuses a directory without a database.
    pub fn target(&self) -> Result<Target, RecoverError> {
        let database = DatabaseFiles::of(&self.data).database;
        if !database
            .try_exists()
            .map_err(Error::io("stat", &database))?
        {
            return Err(RecoverError::Empty(self.data.clone()));
        }
        Ok(Target::of(
            &self.data,
            self.wal.as_deref(),
            Purpose::Recover,
        )?)
    }

    fn member_dir(&self) -> PathBuf {
        self.data.join("member")
    }

    /// Whether a member or a witness runs on the data directory, or waits during its start.
    pub fn is_in_use(&self) -> bool {
        let is_locked = |path: &PathBuf| {
            let file = std::fs::File::open(path);
            file.is_ok_and(|it| matches!(it.try_lock(), Err(std::fs::TryLockError::WouldBlock)))
        };
        let database = DatabaseFiles::of(&self.data).database;
        // A witness takes the lock of a log, which `flock` does not see.
        let has_witness = || {
            let path = self.member_dir().join("witness.lock");
            let lock =
                (Disk::real().fs().open(&path, OpenMode::Write)).and_then(|it| it.try_lock());
            lock.is_err_and(|error| error.kind() == std::io::ErrorKind::WouldBlock)
        };
        [self.member_dir(), database].iter().any(is_locked) || has_witness()
    }

    fn lock(&self, timeout: Duration) -> Result<DiskFile, RecoverError> {
        if let Some(purpose) = self.target()?.interrupted() {
            return Err(RecoverError::Interrupted(self.data.clone(), purpose));
        }
        // A member that waits during its start has locked only its directory.
        if std::fs::File::open(self.member_dir())
            .is_ok_and(|it| matches!(it.try_lock(), Err(std::fs::TryLockError::WouldBlock)))
        {
            return Err(RecoverError::Running(self.data.clone()));
        }
        let path = DatabaseFiles::of(&self.data).database;
        match DiskFile::open(&path, true, |waited| timeout.is_zero() || waited < timeout) {
            Err(ferrite_bolt::Error::Locked { .. }) => {
                Err(RecoverError::Running(self.data.clone()))
            }
            locked => Ok(locked.map_err(Error::database(&path))?),
        }
    }

    /// Opens the database with which the member would start, if it is sound. The error for a damaged one names `end`.
    fn database(
        &self,
        log: &Log,
        end: (Term, LogIndex),
        timeout: Duration,
    ) -> Result<Db, RecoverError> {
        let files = DatabaseFiles::of(&self.data);
        let verified = |path: &Path| {
            let (damage, applied) = verify::find_damage(path, Some(&files), timeout, |_, _| {})?;
            damage.into_iter().next().map_or(Ok(applied), |finding| {
                Err(RecoverError::Damaged {
                    path: path.to_owned(),
                    finding,
                    end,
                })
            })
        };
        let mut path = files.database.clone();
        // The member may have stopped between receiving a raft snapshot and installing it.
        let received = path.with_file_name(snap_db_name(log.start.index));
        if verified(&path)? < log.start.index.0 && received.exists() {
            verified(&received)?;
            if is_database_of(&received, &log.start, timeout)? {
                path = received;
            }
        }
        Ok(file::open_read_only(&path, timeout)?)
    }

    /// Returns the recorded history. Refuses a `--wal-dir` that belongs to another member or history.
    fn history(&self, log: &Log, cluster: &Cluster) -> Result<History, RecoverError> {
        let read = |dir: &Path| {
            let path = dir.join(HISTORY_FILE);
            let record = read_record(&Disk::real(), &path).map_err(Error::io("read", &path))?;
            Ok::<_, Error>(record.map(|record| record.identity))
        };
        let fits = |it: &Identity| (it.cluster_id, it.member_id) == (log.cluster_id, log.member_id);
        let history_of =
            |it: Option<Identity>| it.filter(fits).map(|it| it.history).unwrap_or_default();
        let own = read(&self.member_dir())?;
        let Some(dir) = &self.wal else {
            return Ok(history_of(own));
        };
        let copy = history_of(read(dir)?);
        let is_known = cluster.member(log.member_id).is_some() || cluster.is_removed(log.member_id);
        match own.map_or(is_known, |own| fits(&own) && own.history.continues(copy)) {
            true => Ok(history_of(own).completed_by(copy)),
            false => Err(RecoverError::Log {
                dir: dir.clone(),
                reason: "it belongs to another member or origin than the data directory".to_owned(),
            }),
        }
    }
}

/// Whether a sound file holds the state of this raft snapshot.
fn is_database_of(path: &Path, record: &walpb::Snapshot, timeout: Duration) -> Result<bool, Error> {
    let db = file::open_read_only(path, timeout)?;
    let view = DatabaseView::open(&db).map_err(Error::database(path))?;
    Ok(DatabaseMetadata::read(&view).is_ok_and(|it| it.check_snapshot(record).is_ok()))
}

/// A stopped member with sound files.
pub struct Survivor {
    /// For a salvaged member, these rank it in the cluster from before the salvage.
    pub facts: Facts,
    /// The cluster that the facts describe, and that a recovery replaces.
    pub cluster_id: ClusterId,
    /// The cluster of the current log, if that has no entry of a leader.
    pub bootstrap_cluster_id: Option<ClusterId>,
    /// The state after the last entry. Its changes are never committed to the old database.
    pub state: Applier,
    /// Whether the alarm CORRUPT names this member, or the whole cluster.
    pub has_corrupt_alarm: bool,
    /// Keeps the member from starting.
    _lock: DiskFile,
}

impl Survivor {
    pub fn read(dirs: &Directories, timeout: Duration) -> Result<Self, RecoverError> {
        let lock = dirs.lock(timeout)?;
        let usual = dirs.member_dir().join("wal");
        let log = Log::read_from(dirs.wal.as_ref().unwrap_or(&usual), None)?;
        if log.end().1 == LogIndex::ZERO {
            return Err(RecoverError::Empty(dirs.data.clone()));
        }
        let files = DatabaseFiles::of(&dirs.data);
        let salvaged = LogPosition::before_salvage(&dirs.member_dir(), &log)?;
        let end = salvaged.map_or(log.end(), |it| (it.last_term, it.last_index));
        let mut state = load(&dirs.database(&log, end, timeout)?, &log, &files.database)?;
        let applied = state.progress();
        let (last_term, last_index) = match log.is_outdated(applied, state.cluster().version) {
            true => (applied.term, applied.index),
            false => log.end(),
        };
        let mut member = MemberFacts::from(&apply(&mut state, &log)?);
        let cluster = state.cluster();
        if cluster.member(log.member_id).is_none() {
            member.role = Role::Unlisted;
        }
        let has_corrupt_alarm = (state.alarms().list(AlarmType::Corrupt).iter())
            .any(|alarm| [0, log.member_id.0].contains(&alarm.member_id));
        let is_marked = dirs.member_dir().join(fault_marker::FILE).exists();
        let ranked = salvaged.unwrap_or(LogPosition {
            cluster_id: log.cluster_id,
            history: dirs.history(&log, cluster)?,
            last_term,
            last_index,
            commit_index: log.commit.max(applied.index),
            revision: state.store().current_revision(),
        });
        let warnings = [
            salvaged.map(|_| SALVAGED),
            (ranked.last_term == BOOTSTRAP_TERM).then_some(NO_ENTRY_OF_LEADER),
            (member.role == Role::Unlisted).then_some(UNLISTED),
            is_marked.then_some(LOG_FAULT),
            has_corrupt_alarm.then_some(CORRUPT),
        ];
        let others = cluster.members.values().filter(|it| it.id != log.member_id);
        let facts = Facts {
            data_dir: dirs.data.display().to_string(),
            cluster_id: format!("{:x}", ranked.cluster_id),
            history: ranked.history,
            member,
            last_term: ranked.last_term,
            last_index: ranked.last_index,
            commit_index: ranked.commit_index,
            revision: ranked.revision,
            others: others.map(MemberFacts::from).collect(),
            warnings: warnings.into_iter().flatten().map(str::to_owned).collect(),
        };
        Ok(Survivor {
            cluster_id: ranked.cluster_id,
            bootstrap_cluster_id: (last_term == BOOTSTRAP_TERM).then_some(log.cluster_id),
            facts,
            state,
            has_corrupt_alarm,
            _lock: lock,
        })
    }
}

fn load(db: &Db, log: &Log, database: &Path) -> Result<Applier, SalvageError> {
    let view = Arc::new(DatabaseView::open(db)?);
    let metadata = DatabaseMetadata::read(&*view)?;
    replay::load(Backend::new(view), metadata, log, database)
}

/// Applies the rest of the log. Returns the member as it was last listed, because an entry may remove it.
fn apply(state: &mut Applier, log: &Log) -> Result<Member, SalvageError> {
    let listed = |state: &Applier| state.cluster().member(log.member_id).cloned();
    let mut member = listed(state);
    for entry in log.continuing(state.progress(), state.cluster().version)? {
        state.apply(entry, |_| false)?;
        member = listed(state).or(member);
    }
    Ok(Member {
        id: log.member_id,
        ..member.or_else(|| last_announced(log)).unwrap_or_default()
    })
}

/// The member as in the last entry that has added or moved it.
fn last_announced(log: &Log) -> Option<Member> {
    (log.entries.iter().rev())
        .filter(|entry| entry.entry_type == EntryType::EntryConfChange as i32)
        .filter_map(|entry| ConfChange::decode(entry.data.clone()).ok())
        .filter_map(|change| serde_json::from_slice::<Member>(&change.context).ok())
        .find(|member| member.id == log.member_id && !member.peer_urls.is_empty())
}
