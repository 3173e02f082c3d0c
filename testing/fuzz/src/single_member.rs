//! A cluster of one member on an in-memory disk. Its four production stages run one after the other in one thread.
//!
//! Nothing runs concurrently here; the simulator tests that. This is the shortest path for a request through log,
//! state machine and database, and for a restart after a crash.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use ferrite_datadir::disk::Disk;
use ferrite_node::recovery::assemble::{Stages, assemble};
use ferrite_node::recovery::recover::recover_on;
use ferrite_node::stage::{apply, commit, log, raft};
use ferrite_node::{Config, MaintenanceConfig, ProposalResult};
use ferrite_wal::fs::Fs;
use ferrite_wal::memfs::MemFs;

const TICK: Duration = Duration::from_millis(100);
const ELECTION_TICKS: usize = 10;
/// Maximum number of stage inputs until nothing is left to do. A request takes about ten.
const STEPS_MAX: usize = 20_000;

/// Why the member stopped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stopped {
    /// It could not start.
    Start(String),
    /// Its disk failed.
    Disk(String),
    /// It could not apply an entry.
    Apply(String),
}

/// A running member.
pub struct SingleMember {
    stages: Stages<u64>,
    now: Instant,
    raft_in: VecDeque<raft::Input<u64>>,
    log_in: VecDeque<log::Input>,
    apply_in: VecDeque<apply::Input>,
    commit_in: VecDeque<commit::Input>,
    answers: Vec<(u64, ProposalResult)>,
    flushed: u64,
}

/// The configuration of the member.
pub fn config() -> Config {
    Config {
        name: "m".into(),
        data_dir: Path::new("/m").to_owned(),
        wal_dir: None,
        client_urls: vec!["http://10.0.0.9:2379".into()],
        peer_urls: vec!["http://10.0.0.1:2380".into()],
        initial_cluster: "m=http://10.0.0.1:2380".into(),
        initial_cluster_token: "alone".into(),
        new_cluster: true,
        join: None,
        is_witness: false,
        leader_priority: 1,
        tick: TICK,
        election_ticks: ELECTION_TICKS,
        advance_election_at_start: true,
        pre_vote: true,
        snapshot_count: 7,
        snapshot_catchup_entries: 3,
        quota_bytes: None,
        max_request_bytes: 1 << 20,
        max_txn_ops: 128,
        batch_interval: TICK,
        batch_pause: None,
        batch_limit: 20,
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
        token_ttl: Duration::from_secs(300),
        warn_apply: Duration::from_secs(100),
        dialer: Default::default(),
        maintenance: MaintenanceConfig::default(),
        metrics: Default::default(),
    }
}

/// Returns a disk with the directories that a new member needs.
///
/// # Errors
/// None, as long as the disk is not set to fail.
pub fn disk(seed: u64) -> std::io::Result<MemFs> {
    let fs = MemFs::new(seed);
    let snap_dir = config().snap_dir();
    fs.create_dir_all(&snap_dir)?;
    for folder in snap_dir.ancestors() {
        fs.sync_dir(folder)?;
    }
    Ok(fs)
}

impl SingleMember {
    /// Starts or restarts the member. It is the leader when the call returns. `life` must differ for each start.
    ///
    /// # Errors
    /// [`Stopped`].
    pub fn start(fs: &MemFs, life: u64) -> Result<Self, Stopped> {
        let config = config();
        let disk = Disk::with_fs(Arc::new(fs.clone()), 4 << 10);
        let now = Instant::now();
        let recovered =
            recover_on(&disk, &config, None).map_err(|error| Stopped::Start(error.to_string()))?;
        let stages = assemble(&config, recovered, life, life << 32, now)
            .map_err(|error| Stopped::Start(error.to_string()))?;
        let mut single_member = SingleMember {
            stages,
            now,
            raft_in: VecDeque::new(),
            log_in: VecDeque::new(),
            apply_in: VecDeque::new(),
            commit_in: VecDeque::new(),
            answers: Vec::new(),
            flushed: 0,
        };
        for _ in 0..4 * ELECTION_TICKS {
            single_member.settle()?;
            if single_member.stages.raft.leadership().is_leader {
                return Ok(single_member);
            }
            single_member.tick();
        }
        panic!("a member alone does not elect itself");
    }

    /// The replicated state.
    pub fn applier(&self) -> &ferrite_apply::Applier {
        self.stages.apply.applier()
    }

    /// Advances the time by one tick.
    pub fn tick(&mut self) {
        self.now += TICK;
        self.raft_in.push_back(raft::Input::Tick);
    }

    /// Proposes a request and performs all work that follows. Returns the response if there is one yet: a physical
    /// compaction has none until it is complete.
    ///
    /// # Errors
    /// [`Stopped`].
    pub fn propose(&mut self, id: u64, data: Vec<u8>) -> Result<Option<ProposalResult>, Stopped> {
        self.answers.clear();
        let data = Bytes::from(data);
        self.raft_in
            .push_back(raft::Input::Propose(raft::Proposal { id, data }));
        self.settle()?;
        let at = self
            .answers
            .iter()
            .position(|(answered, _)| *answered == id);
        Ok(at.map(|at| self.answers.swap_remove(at).1))
    }

    /// Defragments the database.
    ///
    /// # Errors
    /// [`Stopped`].
    pub fn defragment(&mut self) -> Result<(), Stopped> {
        self.commit_in
            .push_back(commit::Input::Defragment { ticket: 1 });
        self.settle()
    }

    /// Writes everything that is applied to the database file.
    ///
    /// # Errors
    /// [`Stopped`].
    pub fn flush(&mut self) -> Result<(), Stopped> {
        let (sender, receiver) = std::sync::mpsc::channel();
        self.apply_in.push_back(apply::Input::Flush(sender));
        self.settle()?;
        if receiver.try_recv().is_ok() {
            self.flushed += 1;
        }
        Ok(())
    }

    /// Runs all stages until nothing is left to do.
    fn settle(&mut self) -> Result<(), Stopped> {
        for _ in 0..STEPS_MAX {
            if !self.raft_in.is_empty() {
                let effects = self.stages.raft.step(self.raft_in.drain(..));
                self.log_in
                    .extend(effects.persist.into_iter().map(log::Input::Persist));
                self.apply_in
                    .extend(effects.apply.into_iter().map(apply::Input::Apply));
            } else if !self.log_in.is_empty() {
                let effects = (self.stages.log.step(&mut self.log_in))
                    .map_err(|error| Stopped::Disk(error.to_string()))?;
                self.raft_in
                    .extend(effects.persisted.into_iter().map(raft::Input::Persisted));
            } else if let Some(input) = self.apply_in.pop_front() {
                let now = self.now;
                let effects = (self.stages.apply)
                    .step(input, || now, |_| true, |_, _, _| {}, |_| {})
                    .map_err(Stopped::Apply)?;
                self.applied(effects);
            } else if let Some(input) = self.commit_in.pop_front() {
                let effects = self.stages.commit.step(input).map_err(Stopped::Disk)?;
                self.committed(effects);
            } else {
                let effects = self.stages.apply.handle_timeout(|| self.now);
                let idle = effects.commit.is_empty()
                    && effects.raft.is_empty()
                    && effects.hashes.is_empty()
                    && effects.compacted.is_empty();
                self.applied(effects);
                if idle {
                    return Ok(());
                }
                // A compaction pauses between its batches.
                self.now += Duration::from_millis(10);
            }
        }
        panic!("a member alone never has done all its work");
    }

    fn applied(&mut self, effects: apply::Effects<u64>) {
        self.answers.extend(effects.answers);
        self.commit_in.extend(effects.commit);
        self.raft_in.extend(effects.raft);
        for job in effects.hashes {
            if let Err(error) = job.run(self.stages.apply.applier().store()) {
                panic!("the hash of a compaction: {error}");
            }
        }
    }

    fn committed(&mut self, effects: commit::Effects) {
        if let Some(durable) = effects.durable {
            self.raft_in.push_back(raft::Input::DatabaseDurable {
                index: durable.index,
                conf_state: durable.conf_state,
            });
        }
        self.log_in
            .extend(effects.snapshots.into_iter().map(log::Input::Snapshot));
        self.apply_in
            .extend(effects.committed.into_iter().map(apply::Input::Committed));
        if effects.continue_defrag {
            self.commit_in.push_back(commit::Input::ContinueDefrag);
        }
    }
}
