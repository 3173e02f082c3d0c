//! Starts and stops the threads of a member, and connects them.

use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant, UNIX_EPOCH};

use ferrite_datadir::fault_marker::Marker;
use ferrite_datadir::volume::Volume;
use ferrite_membership::{Cluster, ClusterId, Member};
use ferrite_peer::{Handler, Transport};
use ferrite_proto::MemberId;
use ferrite_proto::etcdserverpb::AlarmType;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::mpsc;

use super::history_filter::HistoryFilter;
use super::peer_handler::PeerHandler;
use super::sender_check::Gatekeeper;
use super::{Inner, Node, Threads};
use crate::admission::turn::Admission;
use crate::channel::mailbox;
use crate::channel::shared_stage::SharedStage;
use crate::config::{self, Config};
use crate::error::Error;
use crate::recovery::StartError;
use crate::recovery::assemble::assemble;
use crate::recovery::recover::Recovered;
use crate::stage::apply::Input as ApplyInput;
use crate::stage::commit::CommitStage;
use crate::stage::log::LogStage;
use crate::stage::raft::Input;
use crate::state::free_space::FreeSpace;
use crate::state::{Event, ReadWaiter};
use crate::threads::apply::ApplyThread;
use crate::threads::commit::CommitThread;
use crate::threads::links::Links;
use crate::threads::raft::RaftThread;
use crate::threads::wal::LogThread;
use crate::threads::{self, OnFatal};

impl Node {
    /// Starts the threads of a recovered member. Returns the receiver of its events. `runtimes` share the connections
    /// to other members. There must be at least one.
    ///
    /// # Errors
    /// [`StartError`].
    pub fn start(
        config: Config,
        recovered: Recovered,
        keeper: Arc<dyn Gatekeeper>,
        runtimes: &[Handle],
        on_fatal: OnFatal,
    ) -> Result<(Node, mpsc::UnboundedReceiver<Event>), StartError> {
        let now = Instant::now();
        let since_epoch = UNIX_EPOCH.elapsed().unwrap_or_default();
        let unix_ms = u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX);
        let (member_id, cluster_id) = (recovered.member_id, recovered.cluster_id);
        let (restarted, remotes) = (recovered.restarted, recovered.remotes.clone());
        let nonce = startup_nonce(unix_ms);
        let ids = recovered.request_ids(unix_ms, nonce);
        let marker = Marker::of_running(&recovered.disk, &config.directory(), &recovered.history);
        let history = Arc::new(HistoryFilter::new(Arc::clone(&recovered.history), nonce));
        let disk = recovered.disk.clone();
        let mut stages = assemble(&config, recovered, nonce, nonce >> 1, now)?;
        let gate = keeper.gate();
        stages.raft.follow_gate(&gate);
        let applier = stages.apply.applier();
        let (store, auth) = (Arc::clone(applier.store()), applier.auth().view().clone());
        threads::apply::set_version_metric(&config.metrics, applier.cluster());
        threads::apply::set_alarm_metrics(&config.metrics, applier.alarms());
        let (events, event_receiver) = mpsc::unbounded_channel();
        let links = Links::new(&config, &stages, events, now);
        let handler = PeerHandler {
            member_id,
            config: config.clone(),
            disk: disk.clone(),
            history: Arc::clone(&history),
            keeper,
            links: links.clone(),
        };
        let transport = start_transport(
            &config,
            member_id,
            &links.published.cluster(),
            Arc::new(handler),
            &remotes,
            runtimes,
        );
        let raft = RaftThread::new(
            stages.raft,
            links.clone(),
            transport.clone(),
            marker,
            &config,
        );
        let raft = SharedStage::new(links.raft.clone(), raft);
        let log = log_thread(stages.log, &links, &raft, &transport, &on_fatal);
        let commit = commit_thread(stages.commit, &links, &on_fatal);
        let apply = ApplyThread {
            links: links.clone(),
            raft: raft.clone(),
            transport: transport.clone(),
            member_id,
            warn_apply: config.warn_apply,
            compacting: None,
            alarms: links.published.alarms(AlarmType::None),
            on_fatal: on_fatal.clone(),
        };
        let own = raft.clone();
        let free_space = FreeSpace::new(Volume::all_of(&disk, &config.directory()));
        let threads = Threads {
            raft: spawn("raft", move || {
                own.run().into_iter().for_each(RaftThread::end)
            })?,
            wal: spawn("wal", free_space.waiting_in(move || log.run()))?,
            apply: spawn("apply", move || apply.run(stages.apply))?,
            commit: spawn("commit", free_space.waiting_in(move || commit.run()))?,
        };
        let node = Node(Arc::new(Inner {
            disk,
            free_space,
            on_fatal,
            admission: Admission::new(&config),
            config,
            member_id,
            cluster_id,
            restarted,
            store,
            links,
            ids,
            transport,
            auth,
            raft,
            threads: Mutex::new(Some(threads)),
            is_raising_no_space: false.into(),
            renewal_batches: Mutex::default(),
            forward_failures: Mutex::default(),
            history,
            expiry_observer: Default::default(),
        }));
        node.measure_free_space();
        Ok((node, event_receiver))
    }

    /// Serves this thread's [`mailbox`] until dropped. Spawn it once on the runtime of each thread that serves
    /// clients. Without it the node works the same, but each call costs a wake-up of its own.
    pub async fn serve_mailbox(self) {
        let Inner { links, raft, .. } = &*self.0;
        let refuse = |input| match input {
            Input::Propose(proposal) | Input::ProposeInTerm { proposal, .. } => {
                (links.waiters).answer(proposal.id, Err(Error::TooManyRequests));
            }
            Input::ProposeConfChange(change) | Input::ProposeConfChangeAt { change, .. } => {
                (links.waiters).answer(change.id, Err(Error::TooManyRequests));
            }
            Input::Read(reply) => ReadWaiter::send(reply, Err(Error::TooManyRequests)),
            // Raft treats the message of another member as lost.
            _ => {}
        };
        let hand_over = |inputs| raft.try_push_all(inputs).into_iter().for_each(refuse);
        mailbox::serve(links.raft.clone(), hand_over).await;
    }

    /// Stops the threads in order, so that every applied entry reaches the database file.
    pub fn stop(&self) {
        let Some(threads) = self.0.threads.lock().take() else {
            return;
        };
        self.0.links.leases.stop();
        self.0.transport.stop();
        self.0.links.raft.close();
        let mut panicked = threads.raft.join().is_err();
        let (reply, flushed) = std::sync::mpsc::channel();
        self.0.links.apply.push(ApplyInput::Flush(reply));
        // A thread that has ended with an error drops the sender, and then there is nothing to wait for.
        // Damage can prevent the commit. The log has the entries.
        if self.0.links.repair.lock().stall().is_none() {
            // The commit waits for a slow log, and so does the end of the log's thread.
            while flushed.recv_timeout(Duration::from_secs(10))
                == Err(std::sync::mpsc::RecvTimeoutError::Timeout)
                && !self.log_write_age().is_zero()
            {}
        }
        self.0.links.apply.close();
        panicked |= threads.apply.join().is_err();
        self.0.links.commit.close();
        self.0.links.defragmentations.clear();
        panicked |= threads.commit.join().is_err();
        self.0.links.wal.close();
        panicked |= threads.wal.join().is_err();
        if panicked {
            tracing::error!("a thread of the node panicked");
        }
    }
}

/// Starts the transport, and connects to the known members.
pub fn start_transport(
    config: &Config,
    member_id: MemberId,
    cluster: &Cluster,
    handler: Arc<dyn Handler>,
    remotes: &[Member],
    runtimes: &[Handle],
) -> Transport {
    let transport = Transport::start(
        peer_config(config, &member_id, cluster.id),
        handler,
        runtimes,
        &config.dialer,
    );
    threads::apply::replace_peers(&transport, cluster);
    for member in remotes {
        transport.add_remote(member.id, &member.peer_urls);
    }
    transport
}

fn log_thread(
    stage: LogStage,
    links: &Links,
    raft: &SharedStage<RaftThread>,
    transport: &Transport,
    on_fatal: &OnFatal,
) -> LogThread<ReadWaiter> {
    let raft = raft.clone();
    LogThread {
        stage,
        pacer: links.pacer.clone(),
        queue: links.wal.clone(),
        raft: Box::new(move |persisted| raft.push_all(persisted)),
        commit: links.commit.clone(),
        apply: links.apply.clone(),
        transport: transport.clone(),
        watch: links.sync_timer.clone(),
        on_fatal: on_fatal.clone(),
    }
}

fn commit_thread(
    stage: CommitStage,
    links: &Links,
    on_fatal: &OnFatal,
) -> CommitThread<ReadWaiter> {
    CommitThread {
        stage,
        queue: links.commit.clone(),
        raft: links.raft.clone(),
        apply: links.apply.clone(),
        wal: links.wal.clone(),

        defragmentations: Arc::clone(&links.defragmentations),
        pacer: links.pacer.clone(),
        metrics: Arc::clone(&links.metrics),
        defragmenting: None,
        on_fatal: on_fatal.clone(),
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

fn peer_config(
    config: &Config,
    member_id: &MemberId,
    cluster_id: ClusterId,
) -> ferrite_peer::Config {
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
        let limit = |config: &Config| peer_config(config, &MemberId(1), ClusterId(2)).dial_timeout;
        assert_eq!(limit(&config), Duration::from_secs(2));
        config.election_ticks = 50;
        assert_eq!(limit(&config), Duration::from_secs(6));
    }
}
