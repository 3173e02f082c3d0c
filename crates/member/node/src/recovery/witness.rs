//! Opens or creates the data directory of a witness.

use std::io::ErrorKind;
use std::sync::Arc;

use ferrite_datadir::disk::Disk;
use ferrite_datadir::fault_marker::Marker;
use ferrite_datadir::history_file::{Found, HistoryFile, replace_history};
use ferrite_datadir::witness_file::{self, path};
use ferrite_lifecycle::directory::Identity;
use ferrite_lifecycle::history::{EMPTY_REVISION, History};
use ferrite_lifecycle::join::place::Place;
use ferrite_membership::{Cluster, Member};
use ferrite_wal::Wal;
use ferrite_wal::fs::{LogFile, OpenMode};
use ferrite_witness::Record;

use super::error::{StartError, io};
use super::log_fault::LogFault;
use super::recover::{is_new_founder, open_history};
use crate::config::Config;

/// Everything that a witness starts from.
pub struct RecoveredWitness {
    /// The disk that holds the files.
    pub disk: Disk,
    /// Its state.
    pub record: Record,
    /// The history of the data directory.
    pub history: Arc<HistoryFile>,
    /// The members that must be reachable before the log names them.
    pub remotes: Vec<Member>,
    /// Keeps a second process out of the directory.
    pub lock: Box<dyn LogFile>,
}

impl RecoveredWitness {
    /// What the log says about its witness and its cluster.
    pub fn place(&self) -> Place {
        Place {
            identity: self.history.identity(),
            applied: self.record.cluster.clone(),
            applied_index: self.record.committed().1,
            newest: self.record.cluster.clone(),
            log_end: self.record.last(),
        }
    }
}

/// Whether the data directory has the log of a member in the role that the command line gives.
///
/// # Errors
/// It has that of the other role. An ID never changes its role: a witness has acknowledged entries that it cannot apply.
pub fn has_log(disk: &Disk, config: &Config) -> Result<bool, StartError> {
    let has_wal = Wal::exists_on(&**disk.fs(), &config.wal_dir())?;
    let (has_file, dir) = (
        disk.exists(&path(&config.directory())),
        config.data_dir.display(),
    );
    match config.is_witness {
        true if has_wal => Err(StartError::Config(format!(
            "{dir} is the data directory of a member with data. A witness needs an empty one and a new ID; see docs/start/two-sites.md"
        ))),
        true => has_file.map_err(io("open", &path(&config.directory()))),
        false if !has_wal && matches!(has_file, Ok(true)) => Err(StartError::Config(format!(
            "{dir} is the data directory of a witness. Start it with etcd witness; to give it data, see docs/start/two-sites.md"
        ))),
        false => Ok(has_wal),
    }
}

fn lock(disk: &Disk, config: &Config) -> Result<Box<dyn LogFile>, StartError> {
    let path = path(&config.directory()).with_extension("lock");
    let file = disk
        .fs()
        .open(&path, OpenMode::Create)
        .map_err(io("open", &path))?;
    file.try_lock()
        .map_err(io("lock, perhaps because another witness runs,", &path))?;
    Ok(file)
}

/// Opens the directory of a witness that has run before.
pub fn restart(disk: &Disk, config: &Config) -> Result<RecoveredWitness, StartError> {
    let (lock, marker) = (lock(disk, config)?, Marker::of(disk, &config.directory()));
    if let Some(reason) = marker.read().map_err(io("read", marker.path()))? {
        return Err(StartError::LogFault(LogFault::decode(reason)));
    }
    let record =
        witness_file::read(disk, &config.directory()).map_err(|error| match error.kind() {
            ErrorKind::InvalidData => StartError::LogFault(LogFault::Lost(format!(
                "{} is damaged, so this witness needs a new ID",
                path(&config.directory()).display()
            ))),
            _ => io("read", &path(&config.directory()))(error),
        })?;
    open(disk, config, lock, record, None)
}

/// Creates the directory of a witness that bootstraps `cluster`, or joins it.
pub fn create(
    disk: &Disk,
    config: &Config,
    cluster: &Cluster,
    own: Identity,
    bootstraps: bool,
) -> Result<RecoveredWitness, StartError> {
    if cluster.members.len() < 2 {
        return Err(StartError::Config(
            "a witness needs members with data: set --initial-cluster or --join".into(),
        ));
    }
    let known = Cluster::from_members(
        cluster.id,
        cluster.members.values().filter(|_| bootstraps).cloned(),
    );
    let lock = lock(disk, config)?;
    replace_history(disk, &config.directory(), own, !bootstraps)
        .map_err(io("write the history file in", &config.member_dir()))?;
    let recovered = open(
        disk,
        config,
        lock,
        Record::new(own.member_id, known),
        Some((own.history, cluster)),
    )?;
    let marker = Marker::of(disk, &config.directory());
    marker
        .remove()
        .map_err(io("remove the file", marker.path()))?;
    Ok(RecoveredWitness {
        remotes: cluster.members.values().cloned().collect(),
        ..recovered
    })
}

/// `stated` is the history and the membership that the others have stated to a new witness.
fn open(
    disk: &Disk,
    config: &Config,
    lock: Box<dyn LogFile>,
    mut record: Record,
    stated: Option<(History, &Cluster)>,
) -> Result<RecoveredWitness, StartError> {
    record.cluster.max_learners = config.max_learners;
    // After a kill, the last write may exist only in memory.
    witness_file::reset(disk, &config.directory(), &record)
        .map_err(io("write", &path(&config.directory())))?;
    // etcd would take the directory for an empty one, and run under this ID. It cannot open a directory as its database.
    disk.fs()
        .create_dir_all(&config.database())
        .map_err(io("create the folder", &config.database()))?;
    let found = Found {
        identity: Identity {
            cluster_id: record.cluster.id,
            member_id: record.id,
            history: stated.map(|(history, _)| history).unwrap_or_default(),
        },
        is_new: stated.is_some(),
        is_new_founder: stated.is_some_and(|(_, it)| is_new_founder(config, it, record.id)),
        last_term: record.last().0,
        applied_term: record.committed().0,
        origin: EMPTY_REVISION,
    };
    Ok(RecoveredWitness {
        history: open_history(disk, config, found)?,
        disk: disk.clone(),
        record,
        remotes: Vec::new(),
        lock,
    })
}
