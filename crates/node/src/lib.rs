//! A running member: everything between a client's proposal and its response.
//!
//! The stages ([`stage`]) decide, the threads ([`threads`]) execute, and [`recovery`] restores a member from its disk.
//! Code that serves clients uses [`Node`] and never handles a thread.

mod admission;
mod applied_state;
pub mod background;
mod call_timer;
pub mod config;
pub mod database;
mod error;
mod failpoint_in_call;
pub mod idgen;
pub mod mailbox;
pub mod pacing;
mod physical_compaction;
pub mod queue;
pub mod reconfigure;
pub mod recovery;
pub mod shared_stage;
pub mod slow;
pub mod stage;
mod status;
mod sync;
pub mod threads;
pub mod wait;
pub mod watch_hub;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::mpsc::RecvTimeoutError;
use std::thread::JoinHandle;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use ferrite_apply::{AuthView, Response, operation};
use ferrite_metrics::{Metrics, Operation};
use ferrite_mvcc::Store;
use ferrite_peer::Transport;
use ferrite_proto::etcdserverpb::InternalRaftRequest;
use ferrite_proto::raftpb::ConfChange;
use parking_lot::Mutex;
use prost::Message as _;
use tokio::sync::{Notify, mpsc};

pub use applied_state::AppliedState;
pub use config::{Config, MaintenanceConfig};
pub use error::Error;
pub use failpoint_in_call::failpoint_in_call;
pub use recovery::StartError;
pub use recovery::recover::RemoteCluster;
pub use status::{RaftStatus, Status};
pub use threads::OnFatal;

use admission::Admission;
use background::leases::{self, LeaseManager};
use background::no_space::NoSpaceAlarm;
use background::tokens::Tokens;
use database::engine::Engine;
use database::snapshot::{PeerHandler, Transfers};
use idgen::IdGenerator;
use pacing::fair_queue::{self, ConnectionId, Ending};
use queue::Queue;
use recovery::assemble::assemble;
use recovery::log_fault::Marker;
use recovery::recover::Recovered;
use shared_stage::SharedStage;
use stage::apply::Input as ApplyInput;
use stage::commit::Input as CommitInput;
use stage::log::Input as LogInput;
use stage::raft::{Input, Proposal};
use threads::append_delay::AppendDelay;
use threads::apply::ApplyThread;
use threads::commit::CommitThread;
use threads::commit_timer::CommitTimer;
use threads::heartbeats::HeartbeatMonitor;
use threads::raft::RaftThread;
use threads::refusals::Refusals;
use threads::shared::SharedStages;
use threads::wal::{LogThread, SyncTimer};
use wait::{AppliedIndex, Waiters};
use watch_hub::WatchHub;

/// The result of a proposal.
pub type ProposalResult = Result<Response, Error>;
/// A waiting linearizable read.
pub type ReadWaiter = mailbox::Reply<Result<(), Error>>;

/// A defragmentation waits this long for a compaction in progress, which frees space in the file.
const COMPACTION_WAIT: Duration = Duration::from_secs(2);
/// Most inputs queued for the raft thread: etcd's limit of 4096 messages, and as many proposals.
const RAFT_QUEUE_MAX: usize = 8_192;
/// Most committed but unapplied entries before proposals are refused.
const BACKLOG_MAX: u64 = 5_000;
/// The same limit for requests that free resources.
const PRIORITY_BACKLOG_MAX: u64 = 2 * BACKLOG_MAX;

/// Events that the node sends to the rest of the server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// This member became leader or follower in a new term, and has applied that term's first entry.
    FirstCommitInTerm,
    /// A member's name, the cluster version or the downgrade target changed.
    ClusterAttributes,
    /// This member was removed from the cluster.
    RemovedSelf,
    /// The database quota is exceeded. The request is answered after the NOSPACE alarm is raised.
    NoSpace {
        /// ID of the request that exceeded the quota.
        request: u64,
    },
}

struct Threads {
    raft: JoinHandle<()>,
    wal: JoinHandle<()>,
    apply: JoinHandle<()>,
    commit: JoinHandle<()>,
}

/// A running member. Cheap to clone.
#[derive(Clone)]
pub struct Node(Arc<Inner>);

// Without these two implementations, the compiler checks every type inside a node again for each future that holds one. That
// doubles the time for checking the server's crate.
// SAFETY: the only field is `Send`, as the assertion below proves.
unsafe impl Send for Node {}
// SAFETY: the only field is `Sync`, as the assertion below proves.
unsafe impl Sync for Node {}
const _: fn(&Node) -> &(dyn Send + Sync) = |Node(field)| field;

struct Inner {
    config: Config,
    member_id: u64,
    cluster_id: u64,
    restarted: bool,
    store: Arc<Store>,
    status: Arc<Status>,
    published: Arc<AppliedState>,
    applied: Arc<AppliedIndex<ReadWaiter>>,
    waiters: Arc<Waiters<ProposalResult>>,
    defragmentations: Arc<Waiters<Result<(), String>>>,
    ids: IdGenerator,
    admission: Admission,
    raft: Queue<Input<ReadWaiter>>,
    wal: Queue<LogInput>,
    apply: Queue<ApplyInput>,
    commit: Queue<CommitInput>,
    transport: Transport,
    engine: Arc<Mutex<Engine>>,
    leases: Arc<LeaseManager>,
    auth: AuthView,
    tokens: Arc<Tokens>,
    watch: SyncTimer,
    hub: WatchHub,
    shared: SharedStages,
    threads: Mutex<Option<Threads>>,
    no_space: Arc<NoSpaceAlarm>,
}

impl Node {
    /// Starts the threads of a recovered member. Returns the receiver of its events. `runtime` runs the connections
    /// to other members.
    ///
    /// # Errors
    /// [`StartError`].
    pub fn start(
        config: Config,
        recovered: Recovered,
        runtime: &tokio::runtime::Handle,
        on_fatal: OnFatal,
    ) -> Result<(Node, mpsc::UnboundedReceiver<Event>), StartError> {
        let now = Instant::now();
        let unix_ms = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .map_or(0, |since| {
                u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
            });
        let member_id = recovered.member_id;
        let progress = recovered.applier.progress();
        let (events, event_receiver) = mpsc::unbounded_channel();
        let raft: Queue<Input<ReadWaiter>> = Queue::new(RAFT_QUEUE_MAX);
        let wal = Queue::new(usize::MAX);
        let apply = Queue::new(usize::MAX);
        let commit = Queue::new(usize::MAX);
        let status = Arc::new(Status::default());
        let published = Arc::new(AppliedState::new(&recovered.applier));
        threads::apply::set_version_metric(&config.metrics, recovered.applier.cluster());
        threads::apply::set_alarm_metrics(&config.metrics, recovered.applier.alarms());
        let applied = Arc::new(AppliedIndex::new(progress.index));
        let waiters = Arc::new(Waiters::default());
        let defragmentations = Arc::new(Waiters::default());
        let leases = Arc::new(LeaseManager::new(
            recovered.applier.lessor().view(),
            Arc::clone(&status),
            config.election_timeout(),
            config.maintenance.lease_checkpoint_interval,
            now,
        ));
        let auth = recovered.applier.auth().view().clone();
        let tokens = Arc::new(Tokens::new(config.token_ttl));
        let remotes = recovered.remotes.clone();
        let transfers = Arc::new(Transfers::default());
        let watch = SyncTimer::new(now);
        let admission = Admission::new(&config, now);
        let nonce = startup_nonce(unix_ms);
        let ids = recovered.request_ids(unix_ms, nonce);
        let store = Arc::clone(recovered.applier.store());
        let election_timeout = config.election_timeout();
        let cluster_id = recovered.cluster_id;
        let restarted = recovered.restarted;
        let marker = Marker::of(&recovered.disk, &config);
        let stages = assemble(&config, recovered, nonce, nonce >> 1, now)?;
        let engine = Arc::clone(&stages.commit.engine);
        let handler = Arc::new(PeerHandler {
            member_id,
            raft: raft.clone(),
            published: Arc::clone(&published),
            engine: Arc::clone(&engine),
            transfers: Arc::clone(&transfers),
            events: events.clone(),
            metrics: Arc::clone(&config.metrics),
        });
        let transport = Transport::start_with(
            peer_config(&config, &member_id, cluster_id),
            handler,
            runtime.clone(),
            &config.dialer,
        );
        for member in published.cluster().members.values() {
            if member.id != member_id {
                transport.add_peer(member.id, &member.peer_urls);
            }
        }
        for member in &remotes {
            transport.add_remote(member.id, &member.peer_urls);
        }
        let raft_thread = RaftThread {
            stage: stages.raft,
            queue: raft.clone(),
            wal: wal.clone(),
            apply: apply.clone(),
            transport: transport.clone(),
            status: Arc::clone(&status),
            applied: Arc::clone(&applied),
            waiters: Arc::clone(&waiters),
            watch: watch.clone(),
            tick: config.tick,
            election_timeout,
            read_timeout: config.request_timeout(),
            heartbeats: HeartbeatMonitor::new(config.tick),
            marker,
            data_dir: config.data_dir.clone(),
            metrics: Arc::clone(&config.metrics),
            asked_for_term: 0,
            next_tick: Instant::now() + config.tick,
            stalled_before: false,
            commits: CommitTimer::default(),
            append_delay: AppendDelay::default(),
            refusals: Refusals::default(),
        };
        let watch_limits = ferrite_watch::Limits {
            total_bytes: config.budget().watch_bytes,
            ..ferrite_watch::Limits::default()
        };
        let hub = WatchHub::with_limits(Arc::clone(&store), watch_limits);
        let apply_thread = ApplyThread {
            hub: hub.clone(),
            stage: stages.apply,
            raft: raft.clone(),
            commit: commit.clone(),
            waiters: Arc::clone(&waiters),
            applied: Arc::clone(&applied),
            published: Arc::clone(&published),
            leases: Arc::clone(&leases),
            tokens: Arc::clone(&tokens),
            transport: transport.clone(),
            events,
            member_id,
            warn_apply: config.warn_apply,
            metrics: Arc::clone(&config.metrics),
            compacting: None,
            foreign_cost: admission.foreign_cost(),
            on_fatal: on_fatal.clone(),
        };
        let shared = SharedStages {
            raft: SharedStage::new(raft.clone(), raft_thread),
            apply: SharedStage::new(apply.clone(), apply_thread),
            status: Arc::clone(&status),
        };
        let log_thread = LogThread {
            stage: stages.log,
            priority: stages.commit.disk.priority().clone(),
            queue: wal.clone(),
            raft: raft.clone(),
            apply: apply.clone(),
            run_next: Box::new({
                let shared = shared.clone();
                move |applies| match applies {
                    true => shared.run_raft_and_apply(),
                    false => shared.run_raft(),
                }
            }),
            transport: transport.clone(),
            watch: watch.clone(),
            on_fatal: on_fatal.clone(),
        };
        let commit_thread = CommitThread {
            stage: stages.commit,
            queue: commit.clone(),
            raft: raft.clone(),
            apply: apply.clone(),
            wal: wal.clone(),
            transfers,
            defragmentations: Arc::clone(&defragmentations),
            metrics: Arc::clone(&config.metrics),
            defragmenting: None,
            on_fatal,
        };
        let threads = Threads {
            raft: spawn("raft", {
                let shared = shared.clone();
                move || {
                    if let Some(ended) = shared.raft.run(|| shared.apply.queue().wake()) {
                        ended.end();
                    }
                }
            })?,
            wal: spawn("wal", move || log_thread.run())?,
            apply: spawn("apply", {
                let shared = shared.clone();
                move || drop(shared.apply.run(|| shared.run_raft()))
            })?,
            commit: spawn("commit", move || commit_thread.run())?,
        };
        let node = Node(Arc::new(Inner {
            config,
            member_id,
            cluster_id,
            restarted,
            store,
            status,
            published,
            applied,
            waiters,
            defragmentations,
            ids,
            admission,
            raft,
            wal,
            apply,
            commit,
            transport,
            engine,
            leases,
            auth,
            tokens,
            watch,
            hub,
            shared,
            threads: Mutex::new(Some(threads)),
            no_space: Arc::default(),
        }));
        runtime.spawn(leases::run_expiry(node.clone()));
        Ok((node, event_receiver))
    }

    /// The configuration from the start.
    pub fn config(&self) -> &Config {
        &self.0.config
    }

    /// The ID of this member.
    pub fn member_id(&self) -> u64 {
        self.0.member_id
    }

    /// The ID of the cluster.
    pub fn cluster_id(&self) -> u64 {
        self.0.cluster_id
    }

    /// Whether this member had run before this start.
    pub fn restarted(&self) -> bool {
        self.0.restarted
    }

    /// The store, for reading. Reads are serializable, unless the caller awaits [`Node::linearizable`] first.
    pub fn store(&self) -> &Arc<Store> {
        &self.0.store
    }

    /// The watchers of this member.
    pub fn watch_hub(&self) -> &WatchHub {
        &self.0.hub
    }

    /// Users, roles and permissions.
    pub fn auth(&self) -> &AuthView {
        &self.0.auth
    }

    /// The simple tokens of this member.
    pub fn tokens(&self) -> &Tokens {
        &self.0.tokens
    }

    /// The leader, the term and the log indexes.
    pub fn status(&self) -> &Status {
        &self.0.status
    }

    /// The membership, the alarms and the applied position.
    pub fn published(&self) -> &AppliedState {
        &self.0.published
    }

    /// The metrics of this process.
    pub fn metrics(&self) -> &Arc<Metrics> {
        &self.0.config.metrics
    }

    /// Number of proposals and membership changes that are not applied yet.
    pub fn pending_proposals(&self) -> usize {
        self.0.waiters.len()
    }

    /// The connections to the other members.
    pub fn transport(&self) -> &Transport {
        &self.0.transport
    }

    /// The current database file.
    pub fn engine(&self) -> Engine {
        self.0.engine.lock().clone()
    }

    /// Index of the last applied entry.
    pub fn applied_index(&self) -> u64 {
        self.0.applied.get()
    }

    /// Age of the log write in progress; zero if there is none.
    pub fn log_write_age(&self) -> Duration {
        self.0.watch.age(Instant::now())
    }

    /// A new request ID.
    pub fn next_id(&self) -> u64 {
        self.0.ids.next()
    }

    /// Whether so many committed entries are not applied yet that this proposal is refused. The limit is higher for
    /// requests that free resources.
    pub fn exceeds_backlog(&self, request: &InternalRaftRequest) -> bool {
        let most = if self.has_priority(request) {
            PRIORITY_BACKLOG_MAX
        } else {
            BACKLOG_MAX
        };
        self.backlog() > most
    }

    fn has_priority(&self, request: &InternalRaftRequest) -> bool {
        self.0.config.maintenance.priority_requests && request.lease_revoke.is_some()
    }

    fn backlog(&self) -> u64 {
        self.0
            .status
            .committed()
            .saturating_sub(self.applied_index())
    }

    /// Proposes a request and waits until this member has applied it.
    ///
    /// # Errors
    /// [`Error`]. After a timeout the request may still be applied.
    pub fn propose(
        &self,
        request: InternalRaftRequest,
    ) -> impl Future<Output = ProposalResult> + Send {
        self.propose_until(request, None, None)
    }

    /// Like [`Node::propose`], with an earlier deadline. A request from a client's `connection` first waits for its
    /// turn, as [`pacing`] decides.
    ///
    /// # Errors
    /// [`Error`]. After a timeout the request may still be applied.
    pub fn propose_until(
        &self,
        mut request: InternalRaftRequest,
        connection: Option<ConnectionId>,
        deadline: Option<Instant>,
    ) -> impl Future<Output = ProposalResult> + Send {
        let physical_revision = (request.compaction.as_ref())
            .and_then(|compaction| compaction.physical.then_some(compaction.revision));
        // Health checks list the alarms, and a compaction ends an overload.
        let is_urgent =
            request.alarm.is_some() || request.compaction.is_some() || self.has_priority(&request);
        let connection = connection.filter(|_| !is_urgent);
        // Encode the request before the first await: it is a large struct that the future should not hold.
        let taken = if self.exceeds_backlog(&request) {
            Err(Error::TooManyRequests)
        } else {
            let asked = RequestMetricGuard::new(self, operation(&request));
            Ok((asked, self.proposal(&mut request)))
        };
        async move {
            let (asked, proposal) = taken?;
            let outcome = match (proposal, physical_revision) {
                (Ok(proposal), Some(revision)) => {
                    // Boxed, so that the futures of all other requests stay small.
                    Box::pin(self.compact_physically(proposal, revision, deadline)).await
                }
                (Ok(proposal), None) => {
                    self.propose_in_turn(proposal, connection, asked.started, deadline)
                        .await
                }
                (Err(error), _) => Err(error),
            };
            asked.answered(&outcome);
            outcome
        }
    }

    async fn propose_in_turn(
        &self,
        proposal: Proposal,
        connection: Option<ConnectionId>,
        started: Instant,
        deadline: Option<Instant>,
    ) -> ProposalResult {
        let mut timeout = self.0.config.request_timeout();
        let cost = fair_queue::cost(proposal.data.len());
        let mut turn = connection.map(|from| self.0.admission.arrive(from, cost, started));
        if let Some(turn) = &mut turn {
            if turn.is_waiting() {
                // Boxed, so that the futures of requests that do not wait stay small.
                match Box::pin(turn.wait(timeout, deadline)).await {
                    Err(Error::Timeout) => return Err(self.timeout_cause(started)),
                    waited => waited?,
                }
            }
            turn.ending = Ending::Abandoned;
        }
        if let Some(deadline) = deadline {
            timeout = timeout.min(deadline.saturating_duration_since(Instant::now()));
        }
        let answer = self.wait_for(proposal.id, Input::Propose(proposal), Some(timeout));
        let outcome = answer.await;
        if let Some(turn) = &mut turn {
            turn.ending = match outcome {
                Ok(_) | Err(Error::Apply(_)) => Ending::Applied,
                Err(Error::TooManyRequests | Error::Dropped) => Ending::Unused,
                Err(_) => Ending::Abandoned,
            };
        }
        outcome
    }

    /// Costs of the proposals of clients, in bytes: those in raft, and those that wait for their turn.
    pub fn proposal_costs(&self) -> (u64, u64) {
        self.0.admission.costs()
    }

    fn proposal(&self, request: &mut InternalRaftRequest) -> Result<Proposal, Error> {
        let id = self.next_id();
        request.header.get_or_insert_default().id = id;
        let length = request.encoded_len();
        if length > self.0.config.max_request_bytes {
            return Err(Error::TooLarge);
        }
        let mut data = Vec::with_capacity(length);
        request.encode_raw(&mut data);
        let data = Bytes::from(data);
        Ok(Proposal { id, data })
    }

    /// Proposes a membership change and waits until it is applied. It has no time limit of its own.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn propose_conf_change(&self, change: ConfChange) -> ProposalResult {
        let id = self.next_id();
        let _withdrawn = ConfChangeGuard { node: self, id };
        self.wait_for(
            id,
            Input::ProposeConfChange(ConfChange { id, ..change }),
            None,
        )
        .await
    }

    /// Submits the input at once, so that the future does not hold it. The future waits for the result.
    fn wait_for(
        &self,
        id: u64,
        input: Input<ReadWaiter>,
        timeout: Option<Duration>,
    ) -> impl Future<Output = ProposalResult> + Send {
        let started = Instant::now();
        let answer = self.0.waiters.register(id);
        let waiter = WaiterGuard { node: self, id };
        let is_refused = mailbox::submit(&self.0.raft, input).is_err();
        async move {
            if is_refused {
                return Err(Error::TooManyRequests);
            }
            let outcome = match timeout {
                None => answer.await.unwrap_or(Err(Error::Stopped)),
                Some(timeout) => match tokio::time::timeout(timeout, answer).await {
                    Ok(answered) => answered.unwrap_or(Err(Error::Stopped)),
                    Err(_) => Err(self.timeout_cause(started)),
                },
            };
            drop(waiter);
            outcome
        }
    }

    /// Chooses the error for a proposal that got no response, by its likely cause.
    fn timeout_cause(&self, started: Instant) -> Error {
        let status = &self.0.status;
        if status.leaderless_since(started) {
            // There was no leader the whole time: the proposal was held back and is in no log.
            return Error::DeadlineExceeded;
        }
        if let Some(elected) = status.elected()
            && started < elected
            && elected < started + self.0.config.election_timeout() * 2
        {
            return Error::TimeoutLeaderFailure;
        }
        let connected = |id| {
            self.0
                .transport
                .active_since(id)
                .is_some_and(|since| since < started)
        };
        let leader = status.leader();
        let up = if leader == 0 {
            true
        } else if leader == self.0.member_id {
            // Learners count too, as in etcd.
            let cluster = self.0.published.cluster();
            let reached = cluster
                .members
                .keys()
                .filter(|id| **id == self.0.member_id || connected(**id))
                .count();
            reached > cluster.members.len() / 2
        } else {
            connected(leader)
        };
        if up {
            Error::Timeout
        } else {
            Error::TimeoutConnectionLost
        }
    }

    /// Returns once a quorum has confirmed the leader after the call began, and every entry committed before the call
    /// is applied on this member.
    ///
    /// # Errors
    /// [`Error::LeaderChanged`], [`Error::Timeout`], [`Error::Stopped`].
    pub async fn linearizable(&self) -> Result<(), Error> {
        let (reply, receiver) = mailbox::Reply::channel();
        if let Some(index) = self.0.status.local_read_index() {
            // This member is the only voter, so no other member can lead or commit: its own commit index is enough.
            if self.0.applied.wait(index, reply).is_some() {
                return Ok(());
            }
        } else if mailbox::submit(&self.0.raft, Input::Read(reply)).is_err() {
            return Err(Error::TooManyRequests);
        }
        match tokio::time::timeout(self.0.config.request_timeout(), receiver).await {
            Ok(answered) => answered.unwrap_or(Err(Error::Stopped)),
            Err(_) => Err(Error::Timeout),
        }
    }

    /// Waits without a time limit until an entry is applied on this member. Use it only for entries that are known to
    /// be committed: the waiter is kept until then, even if the caller is dropped.
    ///
    /// # Errors
    /// [`Error::Stopped`].
    pub async fn wait_applied_index(&self, index: u64) -> Result<(), Error> {
        let (reply, receiver) = mailbox::Reply::channel();
        match self.0.applied.wait(index, reply) {
            Some(_) => Ok(()),
            None => receiver.await.unwrap_or(Err(Error::Stopped)),
        }
    }

    /// Serves this thread's [`mailbox`] until dropped. Spawn it once on the runtime of each thread that serves
    /// clients. Without it the node works the same, but each call costs a wake-up of its own.
    pub async fn serve_mailbox(self) {
        let queue = self.0.raft.clone();
        let active = Notify::new();
        let added = || {
            active.notify_one();
            self.0.shared.run_raft();
        };
        let mailbox = mailbox::serve(queue, added, |refused| match refused {
            Input::Propose(proposal) => self
                .0
                .waiters
                .answer(proposal.id, Err(Error::TooManyRequests)),
            Input::ProposeInTerm { proposal, .. } => self
                .0
                .waiters
                .answer(proposal.id, Err(Error::TooManyRequests)),
            Input::ProposeConfChange(change) => self
                .0
                .waiters
                .answer(change.id, Err(Error::TooManyRequests)),
            Input::Read(reply) => reply.send(Err(Error::TooManyRequests)),
            // Calls submit only the inputs above.
            _ => {}
        });
        tokio::join!(mailbox, call_timer::run(&active));
    }

    /// Refuses a write that exceeds the quota, and raises the alarm. ID 0 stands for a write that was not proposed.
    pub fn refuse_for_space(&self, request: u64) {
        self.0.no_space.refuse(self, request);
    }

    /// Answers a request that waited until an alarm was raised.
    pub fn answer(&self, id: u64, answer: ProposalResult) {
        self.0.waiters.answer(id, answer);
    }

    /// Writes the storage version to the database.
    pub fn set_storage_version(&self, version: ferrite_membership::Version) {
        self.0.apply.push(ApplyInput::StorageVersion(version));
    }

    /// Advances the election clock.
    pub fn advance_election(&self, ticks: usize) {
        self.0.raft.push(Input::AdvanceTicks(ticks));
    }

    /// Transfers leadership to a member and waits until it leads. Without a deadline it waits as long as the caller
    /// does, as in etcd.
    ///
    /// # Errors
    /// [`Error::NotLeader`], [`Error::BadTransferee`], [`Error::TransferTimeout`].
    pub async fn move_leader(&self, to: u64, deadline: Option<Instant>) -> Result<(), Error> {
        if !self.0.status.is_leader() {
            return Err(Error::NotLeader);
        }
        let cluster = self.0.published.cluster();
        if cluster.member(to).is_none_or(|member| member.is_learner) {
            return Err(Error::BadTransferee);
        }
        failpoint_in_call("afterIsMemberExist").await;
        let started = Instant::now();
        let mut leader = self.0.status.watch_leader();
        tracing::info!(
            "local-member-id" = %hex(self.0.member_id),
            "transferee-member-id" = %hex(to),
            "leadership transfer starting"
        );
        self.0.raft.push(Input::TransferLeader(to));
        let arrived = leader.wait_for(|id| *id == to);
        let arrived = match deadline {
            None => arrived.await.is_ok(),
            Some(deadline) => {
                let arrived = tokio::time::timeout_at(deadline.into(), arrived).await;
                matches!(arrived, Ok(Ok(_)))
            }
        };
        if !arrived {
            return Err(Error::TransferTimeout);
        }
        tracing::info!(
            "local-member-id" = %hex(self.0.member_id),
            "new-leader-member-id" = %hex(to),
            took = ?started.elapsed(),
            "leadership transfer finished"
        );
        Ok(())
    }

    /// Transfers leadership to the voter that has been connected longest. Used before a shutdown.
    pub async fn transfer_leadership_on_shutdown(&self) {
        let member = hex(self.0.member_id);
        if !self.0.status.is_leader() {
            tracing::info!("local-member-id" = %member, "skipped leadership transfer; local server is not leader");
            return;
        }
        let cluster = self.0.published.cluster();
        if cluster.voters().count() < 2 {
            tracing::info!("local-member-id" = %member, "skipped leadership transfer for single voting member cluster");
            return;
        }
        let longest = cluster
            .voters()
            .filter(|voter| voter.id != self.0.member_id)
            .filter_map(|voter| Some((self.0.transport.active_since(voter.id)?, voter.id)))
            .min();
        let outcome = match longest {
            None => Err("no other voter is connected".to_owned()),
            Some((_, to)) => self
                .move_leader(to, Some(Instant::now() + self.0.config.election_timeout()))
                .await
                .map_err(|error| error.to_string()),
        };
        if let Err(error) = outcome {
            tracing::warn!("local-member-id" = %member, error, "leadership transfer failed");
        }
    }

    /// Blocks until everything applied so far is in the database file. Returns false if the node is stopping.
    pub fn flush(&self) -> bool {
        let (reply, flushed) = std::sync::mpsc::channel();
        self.0.apply.push(ApplyInput::Flush(reply));
        flushed.recv().is_ok()
    }

    /// Like [`Node::flush`], but first waits for a compaction in progress if it ends soon.
    pub fn flush_after_compaction(&self) -> bool {
        let (reply, flushed) = std::sync::mpsc::channel();
        self.0.apply.push(ApplyInput::FlushAfterCompaction(reply));
        match flushed.recv_timeout(COMPACTION_WAIT) {
            Ok(()) => true,
            Err(RecvTimeoutError::Timeout) => self.flush(),
            Err(RecvTimeoutError::Disconnected) => false,
        }
    }

    /// Defragments this member's database file, including everything applied so far. Reads and writes continue
    /// meanwhile.
    ///
    /// # Errors
    /// Why the file was not rewritten; the old file then stays in use. Also fails if the node is stopping.
    pub async fn defragment(&self) -> Result<(), String> {
        self.rewrite_database(|ticket| CommitInput::Defragment { ticket })
            .await
    }

    /// Like [`Node::defragment`], but so slowly that clients do not notice it.
    ///
    /// # Errors
    /// The same as for [`Node::defragment`].
    pub async fn defragment_slowly(&self) -> Result<(), String> {
        self.rewrite_database(|ticket| CommitInput::DefragmentSlowly { ticket })
            .await
    }

    async fn rewrite_database(&self, order: fn(u64) -> CommitInput) -> Result<(), String> {
        const STOPPED: &str = "etcdserver: server stopped";
        let node = self.clone();
        let flushed = tokio::task::spawn_blocking(move || node.flush_after_compaction());
        if !matches!(flushed.await, Ok(true)) {
            return Err(STOPPED.into());
        }
        let ticket = self.next_id();
        let done = self.0.defragmentations.register(ticket);
        self.0.commit.push(order(ticket));
        done.await.unwrap_or_else(|_| Err(STOPPED.into()))
    }

    /// Stops the threads in order, so that every applied entry reaches the database file.
    pub fn stop(&self) {
        let Some(threads) = self.0.threads.lock().take() else {
            return;
        };
        self.0.leases.stop();
        self.0.transport.stop();
        self.0.raft.close();
        let mut panicked = threads.raft.join().is_err();
        let (reply, flushed) = std::sync::mpsc::channel();
        self.0.apply.push(ApplyInput::Flush(reply));
        // A thread that has ended with an error drops the sender, and then there is nothing to wait for.
        let _ended = flushed.recv_timeout(Duration::from_secs(10));
        self.0.apply.close();
        panicked |= threads.apply.join().is_err();
        self.0.commit.close();
        self.0.defragmentations.clear();
        panicked |= threads.commit.join().is_err();
        self.0.wal.close();
        panicked |= threads.wal.join().is_err();
        if panicked {
            tracing::error!("a thread of the node panicked");
        }
    }

    /// The load of each thread, under the name of its queue.
    pub fn loads(&self) -> [(&'static str, queue::Load); 4] {
        let now = Instant::now();
        [
            ("raft", self.0.raft.load(now)),
            ("wal", self.0.wal.load(now)),
            ("apply", self.0.apply.load(now)),
            ("commit", self.0.commit.load(now)),
        ]
    }

    /// Lengths of the queues between the threads, by name.
    pub fn queue_lengths(&self) -> BTreeMap<&'static str, usize> {
        BTreeMap::from([
            ("apply", self.0.apply.len()),
            ("commit", self.0.commit.len()),
            ("raft", self.0.raft.len()),
            ("wal", self.0.wal.len()),
        ])
    }
}

/// Records the duration and the outcome of a request in the metrics, also if its caller is dropped.
struct RequestMetricGuard<'a> {
    metrics: &'a Metrics,
    operation: Operation,
    started: Instant,
    /// Whether dropping this guard counts the request as failed.
    open: bool,
}

impl<'a> RequestMetricGuard<'a> {
    fn new(node: &'a Node, operation: Operation) -> Self {
        RequestMetricGuard {
            metrics: node.metrics(),
            operation,
            started: Instant::now(),
            open: true,
        }
    }

    /// Counts the result. As in etcd, an error from the apply stage counts as a success.
    fn answered(mut self, outcome: &ProposalResult) {
        self.open = false;
        let success = matches!(outcome, Ok(_) | Err(Error::Apply(_)));
        if !success && !matches!(outcome, Err(Error::TooLarge | Error::Stopped)) {
            self.metrics.proposals_failed.inc();
        }
        self.ended(success);
    }

    fn ended(&self, success: bool) {
        let took = self.started.elapsed();
        self.metrics.request.observe(self.operation, success, took);
    }
}

impl Drop for RequestMetricGuard<'_> {
    fn drop(&mut self) {
        if self.open {
            self.metrics.proposals_failed.inc();
            self.ended(false);
        }
    }
}

/// Removes the waiter if the caller is dropped.
struct WaiterGuard<'a> {
    node: &'a Node,
    id: u64,
}

impl Drop for WaiterGuard<'_> {
    fn drop(&mut self) {
        self.node.0.waiters.forget(self.id);
    }
}

/// Cancels a membership change if its caller is dropped. Has no effect once the change is in the log.
struct ConfChangeGuard<'a> {
    node: &'a Node,
    id: u64,
}

impl Drop for ConfChangeGuard<'_> {
    fn drop(&mut self) {
        self.node.0.raft.push(Input::CancelConfChange(self.id));
    }
}

/// Formats an ID as etcd prints it.
pub fn hex(id: u64) -> String {
    format!("{id:x}")
}

/// A number that differs at every start, even if the clock repeats a time.
fn startup_nonce(unix_ms: u64) -> u64 {
    // Fall back to the clock if the system has no randomness.
    getrandom::u64().unwrap_or(unix_ms << 20 | u64::from(std::process::id()))
}

fn spawn(name: &str, run: impl FnOnce() + Send + 'static) -> Result<JoinHandle<()>, StartError> {
    std::thread::Builder::new()
        .name(name.into())
        .spawn(run)
        .map_err(StartError::Thread)
}

fn peer_config(config: &Config, member_id: &u64, cluster_id: u64) -> ferrite_peer::Config {
    ferrite_peer::Config {
        member_id: *member_id,
        cluster_id,
        local_peer_urls: config.peer_urls.clone(),
        server_version: config::ETCD_VERSION.into(),
        min_cluster_version: config::MIN_CLUSTER_VERSION.into(),
        snap_dir: config.snap_dir(),
        dial_timeout: Duration::from_secs(1) + config.election_timeout(),
        read_timeout: config.peer_read_timeout,
        write_timeout: config.peer_write_timeout,
        connections_max: config.peer_connections_max,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// BG-07.
    #[test]
    fn the_peer_dial_timeout_is_a_second_plus_an_election_timeout() {
        let mut config = config::tests::alone(std::path::Path::new("/nonexistent"));
        let limit = |config: &Config| peer_config(config, &1, 2).dial_timeout;
        assert_eq!(limit(&config), Duration::from_secs(2));
        config.election_ticks = 50;
        assert_eq!(limit(&config), Duration::from_secs(6));
    }
}
