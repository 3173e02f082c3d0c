//! Starts and stops the threads of a member, and connects them.

use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use ferrite_peer::Transport;
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc};

use super::admission::Admission;
use super::peer_handler::PeerHandler;
use super::{Inner, Node, Threads};
use crate::channel::queue::Queue;
use crate::channel::shared_stage::SharedStage;
use crate::channel::{call_timer, mailbox};
use crate::config::{self, Config};
use crate::database::fault_marker::Marker;
use crate::database::snapshot::Transfers;
use crate::error::Error;
use crate::recovery::StartError;
use crate::recovery::assemble::assemble;
use crate::recovery::recover::Recovered;
use crate::stage::apply::Input as ApplyInput;
use crate::stage::raft::Input;
use crate::state::applied_state::AppliedState;
use crate::state::leases::LeaseManager;
use crate::state::status::Status;
use crate::state::tokens::Tokens;
use crate::state::wait::{AppliedIndex, Waiters};
use crate::state::watch_hub::WatchHub;
use crate::state::{Event, ReadWaiter};
use crate::threads::append_delay::AppendDelay;
use crate::threads::apply::ApplyThread;
use crate::threads::commit::CommitThread;
use crate::threads::commit_timer::CommitTimer;
use crate::threads::heartbeats::HeartbeatMonitor;
use crate::threads::raft::RaftThread;
use crate::threads::refusals::Refusals;
use crate::threads::shared::SharedStages;
use crate::threads::wal::{LogThread, SyncTimer};
use crate::threads::{self, OnFatal};

/// Most inputs queued for the raft thread: etcd's limit of 4096 messages, and as many proposals.
const RAFT_QUEUE_MAX: usize = 8_192;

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
        Ok((node, event_receiver))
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
