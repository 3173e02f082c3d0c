//! A member of the simulated cluster: its disk, which survives crashes, and while it runs, its four production
//! stages with their queues.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use ferrite_datadir::disk::Disk;
use ferrite_datadir::incoming::Incoming;
use ferrite_lifecycle::history::provisional_urls;
use ferrite_lifecycle::repair::Handover;
use ferrite_node::handle::history_filter::HistoryFilter;
use ferrite_node::handle::sender_check::Gatekeeper as _;
use ferrite_node::recovery::assemble::{Stages, assemble};
use ferrite_node::recovery::recover::{Recovered, recover_on};
use ferrite_node::stage::{apply, commit, log, raft};
use ferrite_node::state::ids::IdGenerator;
use ferrite_node::state::leases::LeaseManager;
use ferrite_node::state::tokens::Tokens;
use ferrite_node::state::wait::AppliedIndex;
use ferrite_node::state::watch_hub::WatchHub;
use ferrite_node::{Config, MaintenanceConfig, RemoteCluster, StartError, Status};
use ferrite_peer::SnapshotCheck as _;
use ferrite_proto::etcdserverpb::InternalRaftRequest;
use ferrite_proto::membershippb::{Attributes, ClusterMemberAttrSetRequest};
use ferrite_proto::raftpb::Message;
use ferrite_proto::{LogIndex, MemberId, Term};
use ferrite_supervisor::Supervisor;
use ferrite_supervisor::repair::Repairer;
use ferrite_wal::fs::Fs;
use ferrite_wal::memfs::{MemFs, VolumeCopy};
use ferrite_watch::Limits as WatchLimits;

use crate::clock::Clock;
use crate::injected_bug::{InjectedBug, LyingFs};
use crate::plan::Plan;
use crate::safety::{Shadow, shadow_of};
use crate::turns::Turns;

/// Duration of a tick in microseconds.
pub const TICK_US: u64 = 100_000;
/// Election timeout in ticks.
pub const ELECTION_TICKS: usize = 10;

/// Conditions for the next crash of a member.
#[derive(Debug, Clone, Copy, Default)]
pub struct CrashTriggers {
    /// Number of effects until the crash.
    pub effects: Option<u64>,
    /// Restart the member immediately.
    pub quick: bool,
    /// Crash at a file operation, which the disk counts.
    pub writes: bool,
    /// Some reads of the disk will fail.
    pub reads: bool,
}

/// A copy of a disk, and the state of its member at that time.
pub struct EarlierDisk {
    /// The contents of the disk.
    pub volume: VolumeCopy,
    /// Term and vote.
    pub promised: (Term, MemberId),
    /// Last index of the log.
    pub last_index: LogIndex,
}

/// A member. It may be running or not.
pub struct Member {
    /// Its ID.
    pub id: MemberId,
    /// Its configuration.
    pub config: Config,
    /// Its disk.
    pub disk: MemFs,
    /// The same disk with injected bugs.
    pub faulty_disk: Disk,
    /// Number of the current run. It increases with every start.
    pub run: u64,
    /// The running process, if there is one.
    pub running: Option<Running>,
    /// Conditions for the next crash.
    pub armed: CrashTriggers,
    /// The process is suspended until this time, in microseconds.
    pub paused_until: u64,
    /// Its monotonic clock.
    pub clock: Clock,
    /// Its wall clock in milliseconds since 1970. It may be wrong, which must not affect the member.
    pub wall_ms: u64,
    /// A start is scheduled.
    pub starting: bool,
    /// The disk is full.
    pub full: bool,
    /// A bit on the disk was flipped since the last repair, so a read or a start may report damage.
    pub flipped: bool,
    /// The transaction of the database at the last flip, until a scrub after a later one has found nothing.
    pub suspect_since: Option<u64>,
    /// The member has lost its log, and does not vote again yet.
    pub is_rejoining: bool,
    /// Its process is in a start, and answers other members.
    pub is_starting: bool,
    /// The number of processes that have begun.
    starts: i64,
    /// It runs in a copy of the cluster.
    pub is_drill: bool,
    /// The lifecycle of the last one.
    pub supervisor: Supervisor,
    /// The bit is in the log. A start that does not need the segment does not find it, but a later one may: a power cut can take
    /// away the newest snapshot.
    pub flipped_in_log: bool,

    /// The disk will be restored from `copy`, once there is one.
    pub goes_back: bool,
    /// An earlier state of its disk.
    pub copy: Option<EarlierDisk>,
    /// The disk was restored from a copy, so acknowledged entries may be missing.
    pub went_back: bool,
    /// The member has found proof of that and marked its data directory, so it must not start again.
    pub faulted: bool,
    /// The member was removed, so it never starts again.
    pub retired: bool,
}

/// A disk operation of the log or commit stage, which takes some simulated time.
pub enum Unfinished<E> {
    /// No operation is in progress.
    Idle,
    /// The operation is complete, but its result is not reported yet.
    Done(E),
    /// The operation has not started.
    Begun,
}

/// A call of `snapshot save` or `defrag` that a member has accepted.
pub struct Call {
    /// What it waits for.
    pub step: Step,
    /// The member's applied index at the call.
    pub applied: LogIndex,
    /// The member's commit index at the call. The call waits behind these entries.
    pub committed: LogIndex,
    /// Commits since the step could begin.
    pub commits: u64,
}

/// What a call waits for.
pub enum Step {
    /// The flush before a snapshot.
    FlushForSave(mpsc::Receiver<()>),
    /// The flush before a defragmentation.
    FlushForDefrag(mpsc::Receiver<()>),
    /// The defragmentation with this ticket.
    Copy(u64),
}

/// The repair of the database in one run of a member.
#[derive(Default)]
pub struct Repair {
    /// The production state of its attempts.
    pub repairer: Repairer,
    /// When it hands over its leadership.
    pub handover: Handover,
    /// The orders of a step that is still waiting for its transfer.
    pub orders: VecDeque<apply::Order>,
}

/// A running process.
pub struct Running {
    /// The production stages.
    pub stages: Stages<u64>,
    /// The repair of its database.
    pub repair: Repair,
    /// Its history.
    pub history: HistoryFilter,
    /// The membership that its supervisor has last observed.
    pub observed: std::cell::RefCell<Arc<ferrite_membership::Cluster>>,
    /// Inputs of the raft stage.
    pub raft_in: Vec<raft::Input<u64>>,
    /// Inputs of the log stage.
    pub log_in: VecDeque<log::Input>,
    /// Inputs of the apply stage.
    pub apply_in: VecDeque<apply::Input>,
    /// Inputs of the commit stage.
    pub commit_in: VecDeque<commit::Input>,
    /// A run of the raft stage is scheduled.
    pub raft_due: bool,
    /// A run of the apply stage is scheduled.
    pub apply_due: bool,
    /// The effects of a slow batch of the apply stage, which wait for its end.
    pub batch_effects: Vec<apply::Effects<u64>>,
    /// The log write in progress.
    pub log: Unfinished<log::Effects>,
    /// When it started.
    pub log_since: u64,
    /// Decides whether that write has stalled.
    /// The database commit in progress.
    pub commit: Unfinished<commit::Effects>,
    /// The next timeout of the apply stage, if it is scheduled.
    pub turn_at: Option<Instant>,
    /// Reads that wait for an index.
    pub applied: AppliedIndex<u64>,
    /// Generates the request IDs.
    pub ids: IdGenerator,
    /// Requests whose clients wait for this member.
    pub waiting: BTreeSet<u64>,
    /// The proposals of clients that wait for their turn or have it.
    pub turns: Turns,

    /// The log as the raft stage has last written it.
    pub shadow: Shadow,
    /// The highest durable index so far.
    pub durable_max: LogIndex,
    /// The highest revision so far.
    pub revision: i64,
    /// The term in which the member led at the last check; `None` if it did not lead.
    pub led: Option<Term>,
    /// The published state of raft.
    pub status: Arc<Status>,
    /// The deadlines of leases.
    pub leases: Arc<LeaseManager>,
    /// The watchers.
    pub hub: WatchHub,
    /// The simple tokens.
    pub tokens: Arc<Tokens>,
    /// The checker's own record of these tokens: when each was assigned or last used, and whether a database was
    /// installed since, which may have removed it.
    pub tokens_seen: BTreeMap<String, (Instant, bool)>,
    /// The state up to this index came from a database, so the member does not know the tokens assigned before.
    pub from_database: LogIndex,
    /// The compacted revision in that database. The member has a hash only for later compactions.
    pub compacted_in_database: i64,
    /// The index of the last database that the commit stage has installed.
    pub installed_index: LogIndex,
    /// Calls of `snapshot save` and `defrag` that have not ended.
    pub calls: Vec<Call>,
    /// The ticket of the last such defragmentation.
    pub last_ticket: u64,
    /// A member that the transport has just reported as stopped, although its messages arrive.
    pub suspected_although_heard: Option<MemberId>,
    /// The term and the time at which this member last gave up a leader that seemed to have ended.
    pub gave_up_leader: Option<(Term, u64)>,
}

/// Returns the name of the member at this position in `World::members`.
pub fn name(member_index: usize) -> String {
    format!("m{member_index}")
}

/// Returns its peer URL.
pub fn peer_url(member_index: usize) -> String {
    format!("http://10.0.0.{member_index}:2380")
}

impl Running {
    /// The request with which a member publishes itself, and whether it is the final one.
    pub(crate) fn publication(&self, member_index: usize) -> (InternalRaftRequest, bool) {
        let leader = self.stages.raft.leadership().leader;
        let prepared = self.history.prepare_publication(self.cluster(), leader);
        let is_final = prepared.unwrap_or(false);
        let urls = vec![format!("http://10.0.0.{member_index}:2379")];
        let request = InternalRaftRequest {
            cluster_member_attr_set: Some(ClusterMemberAttrSetRequest {
                member_id: self.history.own().identity().member_id,
                member_attributes: Some(Attributes {
                    name: name(member_index),
                    client_urls: if is_final {
                        urls
                    } else {
                        provisional_urls(&urls)
                    },
                }),
            }),
            ..InternalRaftRequest::default()
        };
        (request, is_final)
    }
}

/// Returns the `--initial-cluster` for this number of members.
pub fn initial_cluster(members: usize) -> String {
    (0..members)
        .map(|member_index| format!("{}={}", name(member_index), peer_url(member_index)))
        .collect::<Vec<_>>()
        .join(",")
}

impl Member {
    /// Creates a member that has never run.
    pub fn new(
        member_index: usize,
        members: usize,
        id: MemberId,
        plan: &Plan,
        seed: u64,
        mutation: Option<InjectedBug>,
    ) -> Result<Member, String> {
        let disk = MemFs::new(seed);
        // A member that is added lists those before it.
        let mut config = config(
            member_index,
            initial_cluster(members.max(member_index + 1)),
            plan,
        );
        config.new_cluster = member_index < members;
        config.maintenance.fast_lease_keep_alive = !seed.is_multiple_of(4);
        let snap_dir = config.snap_dir();
        disk.create_dir_all(&snap_dir)
            .map_err(|error| error.to_string())?;
        for folder in snap_dir.ancestors() {
            disk.sync_dir(folder).map_err(|error| error.to_string())?;
        }
        let fs = Arc::new(LyingFs::new(disk.clone(), mutation));
        Ok(Member {
            id,
            supervisor: Supervisor::new(&config, 0),
            starts: 0,
            is_drill: false,
            config,
            faulty_disk: Disk::with_fs(fs, plan.segment_bytes).with_cache_bytes(plan.cache_bytes),
            disk,
            run: 0,
            running: None,
            armed: CrashTriggers::default(),
            paused_until: 0,
            clock: Clock::new(Instant::now(), 1000),
            wall_ms: 1_764_000_000_000,
            starting: false,
            full: false,
            flipped: false,
            suspect_since: None,
            is_rejoining: false,
            is_starting: false,
            flipped_in_log: false,

            goes_back: false,
            copy: None,
            went_back: false,
            faulted: false,
            retired: false,
        })
    }

    /// Starts the process with the production code for recovery.
    ///
    /// # Errors
    /// Why it cannot start.
    pub fn start(
        &mut self,
        seed: u64,
        plan: &Plan,
        now: Instant,
        remote: Option<RemoteCluster>,
    ) -> Result<(), StartError> {
        self.run(
            recover_on(&self.faulty_disk, &self.config, remote)?,
            seed,
            plan,
            now,
        )
    }

    /// Begins an attempt to start.
    pub(crate) fn begin_start(&mut self) {
        // With `--join`, a process remembers its plan and its request between attempts.
        if !std::mem::replace(&mut self.is_starting, true) || self.config.join.is_none() {
            self.starts += 1;
            let random = ferrite_membership::member_id(
                &self.config.peer_urls,
                &self.config.name,
                Some(self.starts),
            );
            self.supervisor = Supervisor::new(&self.config, random.0);
        }
    }

    /// Runs a recovered member.
    pub(crate) fn run(
        &mut self,
        recovered: Recovered,
        seed: u64,
        plan: &Plan,
        now: Instant,
    ) -> Result<(), StartError> {
        (self.run, self.id) = (self.run + 1, recovered.member_id);
        let history = HistoryFilter::new(Arc::clone(&recovered.history), self.run);
        let shadow = shadow_of(&recovered.storage);
        let applied = recovered.applier.progress().index;
        let revision = recovered.applier.store().current_revision();
        let compacted_in_database = recovered.applier.store().compact_revision();
        let hub = WatchHub::new(
            Arc::clone(recovered.applier.store()),
            WatchLimits {
                responses: plan.watch_queue,
                // With a short queue, streams also lose it to each other.
                total_bytes: plan.watch_queue << 10,
                ..WatchLimits::default()
            },
        );
        let ids = recovered.request_ids(self.wall_ms, seed);
        let mut stages = assemble(&self.config, recovered, seed, seed >> 1, now)?;
        stages
            .apply
            .limit_buffers(plan.batch_bytes, plan.batch_bytes.saturating_mul(2));
        stages.raft.follow_gate(&self.supervisor.gate());
        let publisher = stages.apply.publisher().clone();
        self.running = Some(Running {
            durable_max: stages.log.durable_index(),
            stages,
            repair: Default::default(),
            history,
            observed: Default::default(),
            raft_in: Vec::new(),
            log_in: VecDeque::new(),
            apply_in: VecDeque::new(),
            commit_in: VecDeque::new(),
            raft_due: false,
            apply_due: false,
            batch_effects: Vec::new(),
            log: Unfinished::Idle,
            log_since: 0,
            commit: Unfinished::Idle,
            turn_at: None,
            applied: AppliedIndex::new(applied),
            ids,
            waiting: BTreeSet::new(),
            turns: Turns::new(seed, now),

            shadow,
            revision,
            led: None,
            status: publisher.status,
            leases: publisher.leases,
            hub,
            tokens: publisher.tokens,
            tokens_seen: BTreeMap::new(),
            from_database: applied,
            compacted_in_database,
            installed_index: LogIndex::ZERO,
            calls: Vec::new(),
            last_ticket: 0,
            suspected_although_heard: None,
            gave_up_leader: None,
        });
        Ok(())
    }

    /// Whether the damage that was done to the disk explains the error of a start.
    pub fn explains(&self, error: &StartError) -> bool {
        let is_log_damaged = self.flipped_in_log || self.faulted;
        (error.is_lost_log() && is_log_damaged) || (error.is_damaged_database() && self.flipped)
    }

    /// Ends the process. A power failure also loses unsynced writes.
    pub fn crash(&mut self, power: bool) {
        self.is_starting = false;
        if power {
            self.disk.crash();
        } else {
            // Buffers that are flushed while the process is dropped must not reach the disk.
            self.disk.fail_after(Some(0));
        }
        self.running = None;
        self.disarm();
    }

    /// Cancels the pending failures.
    pub(crate) fn disarm(&mut self) {
        self.armed = CrashTriggers::default();
        self.disk.fail_after(None);
        self.disk.fail_reads(None);
    }

    /// Returns the path of the database received for a snapshot.
    pub fn received(&self, index: LogIndex) -> PathBuf {
        self.config
            .snap_dir()
            .join(ferrite_wal::snap::snap_db_name(index))
    }

    /// Saves a received database like the transport: under a temporary name, then check, fsync, rename and fsync of
    /// the directory. An existing file is replaced.
    ///
    /// # Errors
    /// The I/O error, or one of the kind `InvalidData` if the check refuses the database.
    pub fn receive(&self, message: &Message, database: &[u8]) -> std::io::Result<()> {
        let metadata = message.snapshot.as_ref().and_then(|s| s.metadata.as_ref());
        let index = metadata.map_or(LogIndex::ZERO, |metadata| metadata.index);
        let fs = self.faulty_disk.fs();
        let folder = self.config.snap_dir();
        let temporary = folder.join("tmp1");
        let file = fs.open(&temporary, ferrite_wal::fs::OpenMode::Create)?;
        let refused = |reason| std::io::Error::new(std::io::ErrorKind::InvalidData, reason);
        let mut check = Box::new(Incoming::new(
            &self.faulty_disk,
            &self.config.directory(),
            self.id,
            message,
        ));
        let start = check.inspect(database).map_err(refused)?;
        file.write_at(0, &database[start..])?;
        check.finish(&temporary).map_err(refused)?;
        file.sync()?;
        self.faulty_disk.rename(&temporary, &self.received(index))
    }
}

/// Returns the configuration of the member at this position.
pub fn config(member_index: usize, initial_cluster: String, plan: &Plan) -> Config {
    Config {
        name: name(member_index),
        data_dir: Path::new("/").join(name(member_index)),
        wal_dir: None,
        client_urls: vec!["http://10.0.0.9:2379".into()],
        peer_urls: vec![peer_url(member_index)],
        initial_cluster,
        initial_cluster_token: "simulated".into(),
        new_cluster: true,
        join: None,
        is_witness: false,
        leader_priority: 1,
        tick: Duration::from_micros(TICK_US),
        election_ticks: ELECTION_TICKS,
        advance_election_at_start: true,
        pre_vote: plan.pre_vote,
        snapshot_count: plan.snapshot_count,
        snapshot_catchup_entries: plan.catchup_entries,
        quota_bytes: plan.quota_bytes,
        max_request_bytes: 1 << 20,
        max_txn_ops: 128,
        batch_interval: Duration::from_micros(plan.batch_interval_us),
        batch_pause: None,
        batch_limit: 10_000,
        max_snapshots: 2,
        max_wals: 2,
        max_learners: 1,
        strict_reconfig_check: true,
        force_new_cluster: false,
        no_fsync: false,
        memory_limit: None,
        peer_read_timeout: Duration::from_secs(5),
        peer_write_timeout: Duration::from_secs(5),
        peer_connections_max: 100,
        token_ttl: Duration::from_micros(plan.token_ttl_us),
        warn_apply: Duration::from_millis(100),
        dialer: Default::default(),
        maintenance: MaintenanceConfig {
            lease_checkpoint_interval: plan.checkpoints.then_some(Duration::from_secs(1)),
            lease_checkpoint_persist: plan.checkpoints,
            compaction_batch_limit: plan.compaction_slice,
            auto_rejoin: true,
            ..MaintenanceConfig::default()
        },
        metrics: Default::default(),
    }
}
