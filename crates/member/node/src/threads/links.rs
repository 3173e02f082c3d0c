//! The queues and the state that connect the threads of a member with each other and with its callers.

use std::sync::Arc;
use std::time::Instant;

use ferrite_datadir::engine::Engine;
use ferrite_metrics::Metrics;
use parking_lot::Mutex;
use tokio::sync::mpsc::UnboundedSender;

use super::wal::SyncTimer;
use crate::channel::queue::Queue;
use crate::config::Config;
use crate::memory::{Share, Usage};
use crate::recovery::assemble::Stages;
use crate::stage::apply::Input as ApplyInput;
use crate::stage::commit::Input as CommitInput;
use crate::stage::log::Input as LogInput;
use crate::stage::pacer::Pacer;
use crate::stage::raft::Input as RaftInput;
use crate::state::applied_state::AppliedState;
use crate::state::commit_times::CommitTimes;
use crate::state::leases::LeaseManager;
use crate::state::repair::RepairStatus;
use crate::state::status::Status;
use crate::state::tokens::Tokens;
use crate::state::wait::{AppliedIndex, Waiters};
use crate::state::watch_hub::WatchHub;
use crate::state::{Event, ProposalResult, ReadWaiter};

/// Most inputs queued for the raft thread: etcd's limit of 4096 messages, and as many proposals.
const RAFT_QUEUE_MAX: usize = 8_192;

/// Handles to everything that several threads use. Clones share all of it.
#[derive(Clone)]
pub struct Links {
    /// The queue of the raft stage.
    pub raft: Queue<RaftInput<ReadWaiter>>,
    /// The queue of the log stage.
    pub wal: Queue<LogInput>,
    /// The queue of the apply stage.
    pub apply: Queue<ApplyInput>,
    /// The queue of the commit stage.
    pub commit: Queue<CommitInput>,
    /// The leader, the term and the log indexes.
    pub status: Arc<Status>,
    /// The membership, the alarms and the applied position.
    pub published: Arc<AppliedState>,
    /// Reads that wait for an index.
    pub applied: Arc<AppliedIndex<ReadWaiter>>,
    /// Clients that wait for their request.
    pub waiters: Arc<Waiters<ProposalResult>>,
    /// When their entries reached the apply stage.
    pub commit_times: Arc<CommitTimes>,
    /// Clients that wait for a defragmentation.
    pub defragmentations: Arc<Waiters<Result<(), String>>>,
    /// The deadlines of leases.
    pub leases: Arc<LeaseManager>,
    /// The simple tokens.
    pub tokens: Arc<Tokens>,
    /// The watchers.
    pub hub: WatchHub,
    /// The memory that the raft stage and the serving threads hold.
    pub memory: Arc<Usage>,
    /// The current database file.
    pub engine: Arc<Mutex<Engine>>,
    /// What the apply stage publishes for a repair.
    pub repair: Arc<Mutex<RepairStatus>>,
    /// The budget of background work.
    pub pacer: Pacer,
    /// Measures the sync in progress, to detect a stalled disk.
    pub sync_timer: SyncTimer,
    /// Receives events for the rest of the server.
    pub events: UnboundedSender<Event>,
    /// The metrics of this process.
    pub metrics: Arc<Metrics>,
}

impl Links {
    /// Creates empty queues, and publishes the state that the stages start with.
    pub fn new(
        config: &Config,
        stages: &Stages<ReadWaiter>,
        events: UnboundedSender<Event>,
        now: Instant,
    ) -> Self {
        let applier = stages.apply.applier();
        let publisher = stages.apply.publisher().clone();
        let watch_limits = ferrite_watch::Limits::within(config.budget().bytes(Share::WatchQueues));
        Links {
            raft: Queue::new(RAFT_QUEUE_MAX),
            wal: Queue::new(usize::MAX),
            apply: Queue::new(usize::MAX),
            commit: Queue::new(usize::MAX),
            status: publisher.status,
            published: publisher.state,
            applied: Arc::new(
                AppliedIndex::new(applier.progress().index)
                    .dropping(|it: &ReadWaiter| it.reply.is_abandoned()),
            ),
            waiters: Arc::default(),
            commit_times: Arc::default(),
            defragmentations: Arc::default(),
            leases: publisher.leases,
            tokens: publisher.tokens,
            hub: WatchHub::new(Arc::clone(applier.store()), watch_limits),
            memory: Arc::default(),
            engine: Arc::clone(&stages.commit.engine),
            repair: Arc::clone(stages.apply.repair_status()),
            pacer: stages.pacer.clone(),
            sync_timer: SyncTimer::new(now),
            events,
            metrics: Arc::clone(&config.metrics),
        }
    }
}
