//! Recovery: turns the files that a stop or a crash left on disk into a member that can run.
//!
//! Each crash point leaves a state that recovery must resolve:
//!
//! | crash after | on disk | what recovery uses, and why |
//! |---|---|---|
//! | database created, before the log | `db`, no log | bootstrap or join again: nothing was acknowledged yet |
//! | log created, before its first entries (only etcd) | empty log | bootstrap entries from the flags if they match |
//! | an append had begun | torn tail | the log up to its last whole record: the rest was never acknowledged |
//! | entries synced, not applied | log ahead of `db` | both: later entries are applied once committed |
//! | database commit | `db` ahead of the log's commit index | the database: what it has applied is committed |
//! | `.snap` written, no log record | an orphaned `.snap` | the log: a `.snap` without a record is ignored |
//! | received database renamed to `<i>.snap.db`, no record | an orphan | the log: the file is removed |
//! | log record of a received snapshot | no commit index covers it | the old log: the record is revoked, its files are removed |
//! | commit index of that record | `db` behind, `<i>.snap.db` exists | the received file is renamed over `db` |
//! | received database renamed over `db` | `db` at the snapshot's index | the database, then the log after it |
//! | a commit was appended to the index file | index file ahead of `db` | the index file up to the database's commit |
//! | database commit, by a power failure | index file behind `db` | the database: the index file is built again |
//! | a repair renamed the damaged database | `db.replacement`, no `db` | that file, which is complete |
//! | log of a restore copied to `--wal-dir` | both copies, no `member/history` | the one in the data directory: it is copied again |
//! | a defragmentation had begun | `db` and `db.tmp…` | `db`: the copy is removed |
//!
//! If the log lacks entries that the database has applied or that the log's own commit index covers, no crash
//! explains it: the member fails with a named error. It also fails if the data directory is marked
//! ([`super::log_fault`]).

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use ferrite_apply::{AppliedPosition, Applier, Lessor};
use ferrite_datadir::disk::Disk;
use ferrite_datadir::engine::{DatabaseView, Engine};
use ferrite_datadir::fault_marker::Marker;
use ferrite_datadir::history_file::{Found, HistoryFile, read_identity, replace_history};
use ferrite_datadir::metadata::{DatabaseMetadata, store_term};
use ferrite_datadir::{damage, defrag, members};
use ferrite_injected_bugs::rare_branch;
use ferrite_lifecycle::directory::Identity;
use ferrite_lifecycle::flags::{Taken, check_unused};
use ferrite_lifecycle::history::{History, has_published, origin_of};
use ferrite_lifecycle::join::place::Place;
use ferrite_membership::bootstrap::BOOTSTRAP_TERM;
use ferrite_membership::{
    Cluster, ClusterId, Member, Version, conf_change_for_bootstrap, initial, parse_initial_cluster,
};
use ferrite_mvcc::{Backend, ReadError, RestoreOptions, Store};
use ferrite_proto::etcdserverpb::Metadata;
use ferrite_proto::raftpb::{ConfChange, Entry, EntryType, HardState, Snapshot, SnapshotMetadata};
use ferrite_proto::{LogIndex, MemberId, Term, walpb};
use ferrite_raft::MemStorage;
use ferrite_wal::Wal;
use prost::Message;

use super::coverage::applied_position;
use super::error::{StartError, io};
use super::force_new_cluster::force_new_cluster;
use super::log_fault::LogFault;
use super::{received, resolve, restored_log};
use crate::config::Config;
use crate::pacing::constants::ZEROING_PAUSE;
use crate::state::ids::IdGenerator;

/// What a running cluster reports about itself.
#[derive(Debug, Clone)]
pub struct RemoteCluster {
    /// Its members and cluster ID.
    pub cluster: Cluster,
}

/// Everything that a node starts from.
pub struct Recovered {
    /// The disk that holds the files.
    pub disk: Disk,
    /// The log, open for appending.
    pub wal: Wal,
    /// The ID of this member.
    pub member_id: MemberId,
    /// The ID of the cluster.
    pub cluster_id: ClusterId,
    /// The history of the data directory.
    pub history: Arc<HistoryFile>,
    /// The log entries in memory.
    pub storage: MemStorage,
    /// The recovered term, vote and commit index.
    pub hard_state: HardState,
    /// The replicated state.
    pub applier: Applier,
    /// The database file.
    pub engine: Engine,
    /// Index of the newest `.snap` file.
    pub last_snapshot: LogIndex,
    /// Whether the member had run before this start.
    pub restarted: bool,
    /// Members that are known only from the flags. They must be reachable before the log names them.
    pub remotes: Vec<Member>,
}

impl Recovered {
    /// Creates the generator of this run's request IDs; see [`IdGenerator::new`].
    pub fn request_ids(&self, unix_ms: u64, nonce: u64) -> IdGenerator {
        let log = self.restarted.then(|| self.storage.log());
        IdGenerator::new(self.member_id, unix_ms, log, nonce)
    }

    /// What the log says about its member and its cluster.
    pub fn place(&self) -> Place {
        let (applied, log) = (self.applier.progress(), self.storage.log());
        let last = log.last().map(|it| (it.term, it.index));
        Place {
            identity: self.history.identity(),
            applied: self.applier.cluster().clone(),
            applied_index: applied.index,
            newest: with_later_changes(self.applier.cluster(), log, applied.index),
            log_end: last.unwrap_or_default().max((applied.term, applied.index)),
        }
    }
}

/// Whether this member has run before.
///
/// # Errors
/// The log directory cannot be read.
pub fn is_initialized(config: &Config) -> Result<bool, StartError> {
    Ok(Wal::exists(&config.wal_dir())?
        || ferrite_datadir::witness_file::path(&config.directory()).exists())
}

/// Checks whether a member without a data directory may bootstrap or join as its flags say. Runs before anything is written.
///
/// # Errors
/// [`StartError`]: the member has been started before, or the flags contradict the cluster.
pub fn check_first_start(
    disk: &Disk,
    config: &Config,
    running: Option<&Cluster>,
) -> Result<(), StartError> {
    let database = config.database();
    // If only a part of the data directory is missing, recovery reports it.
    match config.new_cluster || disk.exists(&database).map_err(io("open", &database))? {
        true => verified_initial_cluster(config).map(drop),
        false => described(config, running).map(drop),
    }
}

/// Starts a member from its disk. If the disk holds no member, bootstraps a cluster or joins one. `remote` is what a
/// running cluster reports about itself; a join requires it. The directories must exist.
///
/// # Errors
/// [`StartError`].
pub fn recover_on(
    disk: &Disk,
    config: &Config,
    remote: Option<RemoteCluster>,
) -> Result<Recovered, StartError> {
    let database = config.database();
    let initialized = Wal::exists_on(&**disk.fs(), &config.wal_dir())?;
    let marker = Marker::of(disk, &config.directory());
    let fault = marker.read().map_err(io("read", marker.path()))?;
    let marked = fault.is_some();
    if let Some(reason) = fault
        && initialized
        && !config.force_new_cluster
    {
        return Err(StartError::LogFault(LogFault::decode(reason)));
    }
    let exists = disk.exists(&database).map_err(io("open", &database))?;
    if initialized && !exists {
        return Err(StartError::DatabaseMissing(database));
    }
    // The database is written before the log is created, so an empty file means damage. Opening it would initialize
    // it.
    let is_empty = disk.is_empty(&database);
    if initialized && is_empty.map_err(io("read", &database))? {
        return Err(StartError::Damaged(format!(
            "{} is empty, although the write-ahead log is there",
            database.display()
        )));
    }
    let engine = open_engine(disk, config)?;
    let recovered = if initialized {
        restart(disk, config, engine)?
    } else {
        let facts = read_metadata(config, &engine)?;
        if facts.progress.index > LogIndex::ZERO {
            return Err(StartError::LogMissing {
                path: config.wal_dir(),
                applied: facts.progress.index,
            });
        }
        let (cluster, own) = described(config, remote.as_ref().map(|it| &it.cluster))?;
        create(disk, config, engine, &cluster, identity(cluster.id, own))?
    };
    let files = config.files();
    damage::recall(disk, &files, recovered.engine.db())
        .map_err(io("read", &files.damage_marker()))?;
    if marked {
        // The marker concerned a log that no longer exists, or a cluster that this one replaces.
        marker
            .remove()
            .map_err(io("remove the file", marker.path()))?;
    }
    Ok(recovered)
}

fn open_engine(disk: &Disk, config: &Config) -> Result<Engine, StartError> {
    let path = config.database();
    disk.open_unused_database(&path, config.files().index(), config.database_options())
        .map_err(|source| StartError::Database { path, source })?
        .ok_or(StartError::UsedMeanwhile)
}

fn read_metadata(config: &Config, engine: &Engine) -> Result<DatabaseMetadata, StartError> {
    let view = engine.view().map_err(|source| StartError::Database {
        path: config.database(),
        source,
    })?;
    DatabaseMetadata::read(&*view).map_err(|error| unreadable(config, &view, error))
}

/// Tells damage from another error of a read, for which no repair may replace the database.
fn unreadable(config: &Config, view: &DatabaseView, error: impl ToString) -> StartError {
    match view.io_error().cloned() {
        Some(source) => StartError::Database {
            path: config.database(),
            source,
        },
        None => StartError::Damaged(error.to_string()),
    }
}

/// The cluster that `--initial-cluster` lists. A valid list needs no name resolution.
///
/// # Errors
/// [`StartError`], with etcd's message.
pub fn listed_cluster(config: &Config) -> Result<Cluster, StartError> {
    let pairs = parse_initial_cluster_flag(config)?;
    initial::verify_join(&config.name, &pairs)?;
    Ok(Cluster::from_initial_cluster(
        &config.initial_cluster_token,
        &pairs,
    )?)
}

fn parse_initial_cluster_flag(config: &Config) -> Result<Vec<(String, String)>, StartError> {
    parse_initial_cluster(&config.initial_cluster).map_err(|error| {
        StartError::Config(format!(
            "error setting up initial cluster: {error} (--initial-cluster={})",
            config.initial_cluster
        ))
    })
}

/// The members that `--initial-cluster` lists, checked as far as possible without a disk.
fn verified_initial_cluster(config: &Config) -> Result<Vec<(String, String)>, StartError> {
    let pairs = parse_initial_cluster_flag(config)?;
    if config.new_cluster {
        initial::verify_bootstrap(
            &config.name,
            &pairs,
            &config.peer_urls,
            &mut resolve::same_urls,
        )?;
    } else {
        initial::verify_join(&config.name, &pairs)?;
    }
    Ok(pairs)
}

/// The cluster that the flags describe, with the IDs from the running cluster, and this member's ID.
pub fn described(
    config: &Config,
    remote: Option<&Cluster>,
) -> Result<(Cluster, MemberId), StartError> {
    let pairs = verified_initial_cluster(config)?;
    let mut cluster = Cluster::from_initial_cluster(&config.initial_cluster_token, &pairs)?;
    cluster.max_learners = config.max_learners;
    if config.new_cluster {
        if let Some(found) = remote
            && let Some(own) = cluster.member_by_name(&config.name)
            && found.id == cluster.id
        {
            check_already_bootstrapped(found, own.id)?;
        }
    } else {
        let Some(found) = remote else {
            return Err(StartError::Config(
                "cannot fetch cluster info from peer urls: could not retrieve cluster information from the given URLs"
                    .into(),
            ));
        };
        cluster
            .validate_and_assign_ids(found, &mut resolve::same_urls)
            .map_err(|error| {
                StartError::Config(format!(
                    "error validating peerURLs {}: {error}",
                    config.initial_cluster
                ))
            })?;
    }
    let Some(own) = cluster.member_by_name(&config.name).map(|member| member.id) else {
        return Err(StartError::Config(format!(
            "couldn't find local name {:?} in the initial cluster configuration",
            config.name
        )));
    };
    if !config.new_cluster && remote.is_some_and(|running| check_unused(running, own).is_err()) {
        return Err(StartError::StartedBefore {
            id: own,
            data_dir: config.data_dir.clone(),
        });
    }
    Ok((cluster, own))
}

/// The identity of a member that does not know its history.
pub fn identity(cluster_id: ClusterId, member_id: MemberId) -> Identity {
    Identity {
        cluster_id,
        member_id,
        history: History::default(),
    }
}

/// Whether the log begins with the snapshot of a restore. A bootstrap with a tiny `--snapshot-count` has such a snapshot too, but only
/// a restore has a vote in its first hard state.
fn begins_with_restore(disk: &Disk, config: &Config, record: &walpb::Snapshot) -> bool {
    record.term == BOOTSTRAP_TERM
        && Wal::first_hard_state_on(&**disk.fs(), &config.wal_dir())
            .is_none_or(|state| state.vote != MemberId::NONE)
}

/// Whether the ID `own` follows from the flags, and `cluster` does not show it as published. The ID of an added member never repeats.
pub(super) fn is_new_founder(config: &Config, cluster: &Cluster, own: MemberId) -> bool {
    cluster.member(own).is_some_and(|it| {
        !has_published(it)
            && own
                == ferrite_membership::member_id(&it.peer_urls, &config.initial_cluster_token, None)
    })
}

fn found(identity: Identity, storage: &MemStorage, applier: &Applier, is_restored: bool) -> Found {
    let applied_term = applier.progress().term;
    let origin = origin_of(
        applier.store().current_revision().into(),
        is_restored
            || applier.auth().view().state().revision() > 1
            || !applier.lessor().ids().is_empty(),
    );
    Found {
        identity,
        is_new: false,
        is_new_founder: false,
        last_term: storage
            .log()
            .iter()
            .last()
            .map_or(applied_term, |entry| entry.term),
        applied_term,
        origin,
    }
}

fn known_history(disk: &Disk, config: &Config) -> Result<History, StartError> {
    let identity = read_identity(disk, &config.directory())
        .map_err(io("read the history file in", &config.member_dir()))?;
    Ok(identity.map(|it| it.history).unwrap_or_default())
}

/// Refuses the database of etcd 3.6 if it lists a voter as a learner, or the reverse. That version counts its quorum by raft's
/// configuration, and Ferrite by the database. A correction would be no safer: if another program has run here, it has counted by the
/// database too.
fn check_roles(
    config: &Config,
    engine: &Engine,
    facts: &DatabaseMetadata,
    record: &walpb::Snapshot,
) -> Result<(), StartError> {
    let has_commit_of_etcd = engine.view().is_ok_and(|view| view.tx().stamp().is_none());
    if !has_commit_of_etcd || facts.version() != Some(Version::new(3, 6, 0)) {
        return Ok(());
    }
    if let Some(id) = facts.outdated_learner(record) {
        return Err(StartError::OutdatedLearner(id));
    }
    match facts.updated_learner(record) {
        Some(id) if !config.force_new_cluster => Err(StartError::UpdatedLearner(id)),
        _ => Ok(()),
    }
}

pub(super) fn open_history(
    disk: &Disk,
    config: &Config,
    found: Found,
) -> Result<Arc<HistoryFile>, StartError> {
    HistoryFile::open(disk, &config.directory(), found)
        .map_err(io("read the history file in", &config.member_dir()))
}

/// Joins or bootstraps `cluster` with an empty data directory, whatever the flags say about its members.
pub fn enter(
    disk: &Disk,
    config: &Config,
    cluster: &Cluster,
    identity: Identity,
    bootstraps: bool,
) -> Result<Recovered, StartError> {
    let config = Config {
        new_cluster: bootstraps,
        ..config.clone()
    };
    create(
        disk,
        &config,
        open_engine(disk, &config)?,
        cluster,
        identity,
    )
}

/// Creates the log of a member that bootstraps a cluster or joins one.
fn create(
    disk: &Disk,
    config: &Config,
    engine: Engine,
    cluster: &Cluster,
    identity: Identity,
) -> Result<Recovered, StartError> {
    let own = identity.member_id;
    let metadata = Metadata {
        node_id: own,
        cluster_id: cluster.id.0,
    };
    let (hard_state, entries) = match config.new_cluster {
        true => bootstrap_entries(cluster),
        // A joining member receives its entries from the leader. The term tells its log from that of an interrupted bootstrap.
        false => (
            HardState {
                term: BOOTSTRAP_TERM,
                ..HardState::default()
            },
            Vec::new(),
        ),
    };
    replace_history(disk, &config.directory(), identity, !config.new_cluster)
        .map_err(io("write the history file in", &config.member_dir()))?;
    // Create the log together with its bootstrap entries. Members found through a discovery service are in no flag,
    // so a restart could not rebuild the entries.
    let wal = Wal::create_with_entries(
        &config.wal_dir(),
        &metadata,
        &hard_state,
        &entries,
        disk.wal_options(&config.directory(), ZEROING_PAUSE),
    )?;
    let mut storage = MemStorage::new();
    append(&mut storage, &entries)?;
    storage.set_hard_state(hard_state);
    let remotes = if config.new_cluster {
        Vec::new()
    } else {
        cluster
            .members
            .values()
            .filter(|member| member.id != own)
            .cloned()
            .collect()
    };
    let empty = Cluster {
        id: cluster.id,
        max_learners: config.max_learners,
        ..Cluster::default()
    };
    let applier = build_applier(config, &engine, own, empty, AppliedPosition::default())?;
    Ok(Recovered {
        history: open_history(
            disk,
            config,
            Found {
                is_new: true,
                is_new_founder: is_new_founder(config, cluster, own),
                ..found(identity, &storage, &applier, false)
            },
        )?,
        disk: disk.clone(),
        wal,
        member_id: own,
        cluster_id: cluster.id,
        storage,
        hard_state,
        applier,
        engine,
        last_snapshot: LogIndex::ZERO,
        restarted: false,
        remotes,
    })
}

/// Refuses to bootstrap a cluster that is already running: this member would start with an empty log under an ID that
/// has voted before or was removed.
fn check_already_bootstrapped(running: &Cluster, own: MemberId) -> Result<(), StartError> {
    match check_unused(running, own) {
        Err(Taken::Used) => Err(StartError::Config(format!(
            "member {own:x} has already been bootstrapped"
        ))),
        Err(Taken::Removed) => Err(StartError::Config(format!(
            "cluster {:x} exists already, and member {own:x} is not one of its members: add it with \
             etcdctl member add and start it with --initial-cluster-state=existing",
            running.id
        ))),
        _ => Ok(()),
    }
}

/// The entries that every bootstrap member starts with. They count as committed.
fn bootstrap_entries(cluster: &Cluster) -> (HardState, Vec<Entry>) {
    let entries = conf_change_for_bootstrap(cluster.members.values());
    let hard_state = HardState {
        term: BOOTSTRAP_TERM,
        vote: MemberId::NONE,
        commit: LogIndex(entries.len() as u64),
    };
    (hard_state, entries)
}

fn append(storage: &mut MemStorage, entries: &[Entry]) -> Result<(), StartError> {
    storage
        .append(entries)
        .map_err(|error| StartError::Damaged(format!("the log has a gap: {error}")))
}

/// Runs an operation on the log. If a crash has torn the last record, it cuts that off and runs the operation again.
///
/// # Errors
/// The error of the operation or of the repair.
pub fn with_wal_repair<T>(
    disk: &Disk,
    wal_dir: &Path,
    mut run: impl FnMut() -> Result<T, ferrite_wal::Error>,
) -> Result<T, StartError> {
    match run() {
        Err(error) if error.is_repairable() => {
            tracing::warn!(path = %wal_dir.display(), error = %error, "the log ends in a torn record; cutting it off");
            Wal::repair_on(&**disk.fs(), wal_dir)?;
            Ok(run()?)
        }
        other => Ok(other?),
    }
}

/// Calls [`Wal::settle_on`], unless the member never syncs.
///
/// # Errors
/// The I/O error.
pub fn settle_log(disk: &Disk, config: &Config) -> Result<(), StartError> {
    if !config.no_fsync {
        Wal::settle_on(&**disk.fs(), &config.wal_dir())?;
    }
    Ok(())
}

/// After a kill or a failed rename, recent names may exist only in memory. Recovery relies on them, so this makes them durable.
fn sync_names(disk: &Disk, config: &Config) -> Result<(), StartError> {
    if config.no_fsync {
        return Ok(());
    }
    let (wal_dir, snap_dir) = (config.wal_dir(), config.snap_dir());
    if let Some(parent) = wal_dir.parent() {
        match disk.fs().sync_dir(parent) {
            // The parent directory existed before this member and belongs to another user.
            Err(error) if error.kind() == std::io::ErrorKind::PermissionDenied => {}
            synced => synced.map_err(io("sync the folder", parent))?,
        }
    }
    for folder in [&*wal_dir, &*snap_dir] {
        disk.fs()
            .sync_dir(folder)
            .map_err(io("sync the folder", folder))?;
    }
    Ok(())
}

fn restart(disk: &Disk, config: &Config, mut engine: Engine) -> Result<Recovered, StartError> {
    let (wal_dir, snaps) = (config.wal_dir(), disk.snap_dir(&config.snap_dir()));
    snaps.remove_orphans()?;
    sync_names(disk, config)?;
    settle_log(disk, config)?;
    let record = with_wal_repair(disk, &wal_dir, || {
        Wal::newest_valid_snapshot_on(&**disk.fs(), &wal_dir)
    })?;
    let record = record.unwrap_or_default();
    let mut facts = read_metadata(config, &engine)?;
    restored_log::check_origin(disk, config, &engine, &facts, &record)?;
    if record.index > facts.progress.index {
        drop(engine);
        received::install(disk, config, &record, facts.progress.index)?;
        engine = open_engine(disk, config)?;
        facts = read_metadata(config, &engine)?;
    }
    facts.check_versions()?;
    check_roles(config, &engine, &facts, &record)?;
    engine = defragment_at_start(disk, config, engine)?;
    let options = disk.wal_options(&config.directory(), ZEROING_PAUSE);
    let (mut wal, mut recovered) = with_wal_repair(disk, &wal_dir, || {
        Wal::open(&wal_dir, &record, options.clone())
    })?;
    if !config.no_fsync {
        // Raft treats the recovered entries as durable and acknowledges them without writing them again.
        wal.sync()?;
    }
    let member_id = recovered.metadata.node_id;
    let cluster_id = ClusterId(recovered.metadata.cluster_id);
    let progress = applied_position(facts.progress, facts.version(), &record, &recovered)?;
    let has_reliable_members = facts.has_reliable_members();
    let stored = Cluster {
        max_learners: config.max_learners,
        ..facts.cluster(cluster_id.0)
    };
    let mut storage = MemStorage::new();
    if record.index == LogIndex::ZERO && recovered.entries.is_empty() {
        // etcd creates the log before the bootstrap entries. A member that has joined has none, whatever its flags say.
        if config.new_cluster
            && recovered.hard_state.term == Term::ZERO
            && known_history(disk, config)? == History::default()
        {
            match incomplete_bootstrap(config, member_id, cluster_id)? {
                Some(cluster) => {
                    let (hard_state, entries) = bootstrap_entries(&cluster);
                    wal.save(Some(&hard_state), &entries, true)?;
                    append(&mut storage, &entries)?;
                    recovered.hard_state = hard_state;
                }
                None => tracing::warn!(
                    "cluster-id" = %format!("{:x}", cluster_id.0),
                    "the write-ahead log has no entries, and the flags describe another cluster than it was made for; \
                     waiting for a leader of its cluster. If there is none, remove the data folder and start again"
                ),
            }
        }
    } else if recovered.hard_state.commit < progress.index {
        rare_branch!("a start finds the database ahead of the commit index");
        // Persist the commit index now. The next start ignores a snapshot record beyond the log's last commit
        // index, although the segments before that record may be gone by then.
        recovered.hard_state.commit = progress.index;
        wal.save(Some(&recovered.hard_state), &[], true)?;
    }
    let cluster = match has_reliable_members || progress.index == LogIndex::ZERO {
        true => stored.clone(),
        false => membership_from_log(
            disk,
            config,
            &record,
            &recovered.entries,
            progress.index,
            &stored,
        )?,
    };
    let newest = with_later_changes(&cluster, &recovered.entries, progress.index);
    members::warn_of_unknown_voters(&newest, &record, &recovered.entries);
    let forged = if config.force_new_cluster {
        Some(force_new_cluster(&mut recovered, &newest)?)
    } else {
        is_own_directory(config, &newest, member_id)?;
        None
    };
    if record.index > LogIndex::ZERO || !cluster.members.is_empty() {
        storage = log_after(&record, &cluster)?;
    }
    append(&mut storage, &recovered.entries)?;
    storage.set_hard_state(recovered.hard_state);
    correct_database(config, &engine, &stored, &cluster, progress.term)?;
    let applier = build_applier(config, &engine, member_id, cluster, progress)?;
    let found = found(
        identity(cluster_id, member_id),
        &storage,
        &applier,
        begins_with_restore(disk, config, &record),
    );
    let history = open_history(disk, config, found)?;
    received::discard_others(&mut wal, &snaps, &record, &applier)?;
    if let Some(forged) = forged {
        let forked = history.fork(recovered.hard_state.term);
        forked.map_err(io("write the history file in", &config.member_dir()))?;
        wal.save(Some(&recovered.hard_state), &forged, true)?;
    }
    Ok(Recovered {
        history,
        disk: disk.clone(),
        wal,
        member_id,
        cluster_id,
        storage,
        hard_state: recovered.hard_state,
        applier,
        engine,
        last_snapshot: record.index,
        restarted: true,
        remotes: Vec::new(),
    })
}

/// An empty log that continues after a snapshot, if there is one.
fn log_after(record: &walpb::Snapshot, cluster: &Cluster) -> Result<MemStorage, StartError> {
    if record.index == LogIndex::ZERO {
        return Ok(MemStorage::with_conf_state(cluster.conf_state()));
    }
    let snapshot = Snapshot {
        metadata: Some(SnapshotMetadata {
            conf_state: Some(cluster.conf_state()),
            index: record.index,
            term: record.term,
        }),
        ..Snapshot::default()
    };
    let mut storage = MemStorage::new();
    storage
        .apply_snapshot(snapshot)
        .map_err(|error| StartError::Damaged(error.to_string()))?;
    Ok(storage)
}

/// Stores the members and the term that a database of etcd 3.4 or 3.5 can lack.
fn correct_database(
    config: &Config,
    engine: &Engine,
    stored: &Cluster,
    cluster: &Cluster,
    term: Term,
) -> Result<(), StartError> {
    members::replace(engine, stored, cluster)
        .and_then(|()| store_term(engine, term))
        .map_err(|source| StartError::Database {
            path: config.database(),
            source,
        })
}

/// Refuses the data directory of another member. Names and URLs may have changed since it was written, so it counts
/// as a copy only if both the name and the peer URLs in the flags belong to another member.
fn is_own_directory(config: &Config, cluster: &Cluster, id: MemberId) -> Result<(), StartError> {
    let Some(own) = cluster.member(id).filter(|own| own.name != config.name) else {
        return Ok(());
    };
    let described = cluster.members.values().find(|member| {
        let urls = |urls: &[String]| urls.iter().cloned().collect::<BTreeSet<_>>();
        member.id != id
            && member.name == config.name
            && urls(&member.peer_urls) == urls(&config.peer_urls)
    });
    match described {
        Some(described) => Err(StartError::OtherMember {
            id,
            owner: own.name.clone(),
            flags: described.name.clone(),
            data_dir: config.data_dir.clone(),
        }),
        None => Ok(()),
    }
}

/// Defragments the database if that frees at least `bootstrap_defrag_threshold_bytes`.
fn defragment_at_start(disk: &Disk, config: &Config, engine: Engine) -> Result<Engine, StartError> {
    let threshold = config.maintenance.bootstrap_defrag_threshold_bytes;
    if threshold == 0 {
        return Ok(engine);
    }
    let (size, in_use) = (engine.db().size(), engine.db().in_use_bytes());
    if size.saturating_sub(in_use) < threshold {
        tracing::info!(
            "current-db-size-bytes" = size,
            "current-db-size-in-use-bytes" = in_use,
            "bootstrap-defrag-threshold-bytes" = threshold,
            "Skipping defragmentation"
        );
        return Ok(engine);
    }
    let options = config.database_options();
    match defrag::run_to_end(disk, &config.database(), &engine, options) {
        // The file is as it was. The member repairs a damaged page while it runs.
        Err(defrag::DefragError::Aborted(error)) => {
            tracing::warn!(error, "Skipping defragmentation");
            Ok(engine)
        }
        defragmented => Ok(defragmented?),
    }
}

/// The bootstrap cluster from the flags, if the log was created for the same cluster.
fn incomplete_bootstrap(
    config: &Config,
    member_id: MemberId,
    cluster_id: ClusterId,
) -> Result<Option<Cluster>, StartError> {
    let pairs = parse_initial_cluster(&config.initial_cluster)?;
    let cluster = Cluster::from_initial_cluster(&config.initial_cluster_token, &pairs)?;
    Ok((cluster.id == cluster_id && cluster.member(member_id).is_some()).then_some(cluster))
}

/// Returns the membership that etcd 3.5 starts with: that of the `.snap` file and the log. Without that file, the `stored` one stays.
pub fn membership_from_log(
    disk: &Disk,
    config: &Config,
    record: &walpb::Snapshot,
    entries: &[Entry],
    applied: LogIndex,
    stored: &Cluster,
) -> Result<Cluster, StartError> {
    let mut snapshot = None;
    if record.index > LogIndex::ZERO {
        snapshot = disk
            .snap_dir(&config.snap_dir())
            .load_newest_matching(std::slice::from_ref(record))?
            .snapshot;
    }
    members::of_log(record, snapshot.as_ref(), entries, applied, stored).map_err(
        |error| match error {
            members::Malformed::Snapshot(error) => error.into(),
            entry @ members::Malformed::Entry(..) => StartError::Damaged(entry.to_string()),
        },
    )
}

/// The membership after all changes that the log holds beyond the applied index.
pub(super) fn with_later_changes(
    cluster: &Cluster,
    entries: &[Entry],
    applied: LogIndex,
) -> Cluster {
    let mut newest = cluster.clone();
    for entry in entries.iter().filter(|entry| entry.index > applied) {
        if entry.entry_type == EntryType::EntryConfChange as i32
            && let Ok(change) = ConfChange::decode(entry.data.clone())
        {
            let _refused = newest.apply_conf_change(&change);
        }
    }
    newest
}

fn build_applier(
    config: &Config,
    engine: &Engine,
    member_id: MemberId,
    cluster: Cluster,
    progress: AppliedPosition,
) -> Result<Applier, StartError> {
    let view = engine.view().map_err(|source| StartError::Database {
        path: config.database(),
        source,
    })?;
    let backend = Backend::new(view.clone());
    let damaged = |error: ReadError| unreadable(config, &view, error);
    let mut lessor = Lessor::load(&backend, lease_ttl_min_seconds(config)).map_err(damaged)?;
    let options = RestoreOptions {
        resume_compaction: true,
        compaction_hash: true,
    };
    let store = Store::restore(backend.clone(), &mut lessor, options)
        .map_err(|error| unreadable(config, &view, error))?;
    let applier_config = ferrite_apply::Config {
        member_id,
        quota_bytes: config.quota_bytes,
        lease_ttl_min_seconds: lease_ttl_min_seconds(config),
        lease_checkpoint_persist: config.maintenance.lease_checkpoint_persist,
    };
    Applier::new(
        applier_config,
        backend,
        Arc::new(store),
        cluster,
        lessor,
        progress,
    )
    .map_err(damaged)
}

/// The shortest lease TTL: one and a half election timeouts, rounded up to whole seconds.
fn lease_ttl_min_seconds(config: &Config) -> i64 {
    let ms = config.election_timeout().as_millis() * 3 / 2;
    i64::try_from(ms.div_ceil(1000)).unwrap_or(i64::MAX)
}
