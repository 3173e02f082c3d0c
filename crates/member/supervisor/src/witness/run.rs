//! The loop of a witness. One write of its file runs at a time, outside the runtime, so that a slow disk delays no heartbeat.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use ferrite_datadir::disk::Disk;
use ferrite_datadir::fault_marker::Marker;
use ferrite_datadir::history_file::HistoryFile;
use ferrite_datadir::version::SERVER_VERSION;
use ferrite_datadir::witness_file;
use ferrite_lifecycle::observation::Observation;
use ferrite_lifecycle::rejoin::Link;
use ferrite_lifecycle::{Reason, Topic};
use ferrite_membership::{Version, version_policy};
use ferrite_node::handle::history_filter::HistoryFilter;
use ferrite_node::handle::sender_check::Gatekeeper as _;
use ferrite_node::handle::start::start_transport;
use ferrite_node::recovery::error::io;
use ferrite_node::recovery::log_fault::LogFault;
use ferrite_node::recovery::witness::RecoveredWitness;
use ferrite_node::threads::apply::replace_peers;
use ferrite_node::{Config, StartError, hex};
use ferrite_os::full_disk::is_full;
use ferrite_peer::Transport;
use ferrite_proto::MemberId;
use ferrite_proto::raftpb::Message;
use ferrite_witness::{DiskHealth, Write};
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc};
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval};

use super::disk_watch::DiskWatch;
use super::handler::{Input, Shared};
use super::stage::WitnessStage;
use crate::{Supervisor, history};

/// Most inputs that wait. It covers the window of a leader.
const INPUTS_MAX: usize = 1024;

/// Why a witness has ended.
#[derive(Debug)]
pub enum End {
    /// [`WitnessNode::stop`] was called.
    Stopped,
    /// It cannot go on.
    Failed(StartError),
}

/// A running witness. Cheap to clone.
#[derive(Clone)]
pub struct WitnessNode {
    shared: Arc<Shared>,
    stage: Arc<Mutex<WitnessStage>>,
    /// Its disk.
    pub disk: Disk,
    /// The connections to the other members.
    pub transport: Transport,
}

impl WitnessNode {
    /// Connects to the other members. The witness runs while the returned future is polled.
    pub fn start(
        supervisor: &Supervisor,
        recovered: RecoveredWitness,
    ) -> (WitnessNode, impl Future<Output = End>) {
        let config = supervisor.config().clone();
        let RecoveredWitness {
            disk,
            record,
            history,
            remotes,
            lock,
        } = recovered;
        let ((inputs, receiver), id, cluster) = (
            mpsc::channel(INPUTS_MAX),
            record.id,
            Arc::new(record.cluster.clone()),
        );
        let stage = Arc::new(Mutex::new(WitnessStage::new(
            &config,
            record,
            Arc::clone(&history),
        )));
        let shared = Arc::new(Shared {
            disk_watch: Mutex::new(DiskWatch::new(&config)),
            config,
            supervisor: supervisor.clone(),
            history: HistoryFilter::new(history, getrandom::u64().unwrap_or_default()),
            cluster: Mutex::new(Arc::clone(&cluster)),
            inputs,
            removal: Notify::new(),
        });
        let transport = start_transport(
            &shared.config,
            id,
            &cluster,
            shared.clone(),
            &remotes,
            &[tokio::runtime::Handle::current()],
        );
        let node = WitnessNode {
            shared,
            stage,
            disk,
            transport,
        };
        (node.clone(), async move {
            let (_lock, mut tasks) = (lock, JoinSet::new());
            tasks.spawn(node.clone().report_histories());
            let end = node.run(receiver).await;
            node.transport.stop();
            end.unwrap_or_else(End::Failed)
        })
    }

    /// Makes the witness write its whole record, and end.
    pub async fn stop(&self) {
        let _has_ended = self.shared.inputs.send(Input::Stop).await;
    }

    /// The owner of its lifecycle.
    pub fn supervisor(&self) -> &Supervisor {
        &self.shared.supervisor
    }

    pub(crate) fn history(&self) -> &Arc<HistoryFile> {
        self.shared.history.own()
    }

    /// Tells this witness that its ID is removed.
    pub(crate) fn report_removal(&self) {
        self.shared.removal.notify_one();
    }

    /// Waits until the witness learns of its removal. It goes on voting, because the voters may not know of that commit.
    pub async fn removed(&self) {
        self.shared.removal.notified().await;
    }

    /// The configuration from the start.
    pub fn config(&self) -> &Config {
        &self.shared.config
    }

    /// Whether it has acknowledged entries that only the leader is known to have.
    pub fn has_one_copy(&self) -> bool {
        self.stage.lock().core.record().has_one_copy
    }

    /// How often writes have begun to have one copy since the last one that had two.
    pub fn one_copy_periods(&self) -> u64 {
        self.stage.lock().periods.count
    }

    /// The age of the write to its file that is in progress, or zero.
    pub fn busy_time(&self) -> Duration {
        self.shared.disk_watch.lock().busy_time()
    }

    /// Whether that write has lasted longer than an election timeout.
    pub fn is_disk_stalled(&self) -> bool {
        self.shared.disk_watch.lock().state >= DiskHealth::Stalled
    }

    /// The version that it reports. It has no data to convert, so it holds up no downgrade.
    pub fn advertised_version(&self) -> Version {
        let cluster = self.shared.cluster.lock();
        let target = version_policy::active_downgrade(&cluster)
            .and_then(|it| it.target_version.parse().ok());
        // The leader lowers the version of the cluster only while no server has the target.
        target
            .filter(|target| cluster.version <= Some(*target))
            .unwrap_or_else(|| {
                version_policy::advertised_version(
                    SERVER_VERSION,
                    self.config().maintenance.hold_cluster_version,
                    cluster.version,
                )
            })
    }

    fn connected(&self) -> impl Iterator<Item = MemberId> {
        self.transport
            .peer_ids()
            .into_iter()
            .filter(|id| self.transport.active_since(*id).is_some())
    }

    /// What it knows at this moment.
    pub fn observe(&self) -> Observation {
        let stage = self.stage.lock();
        let record = stage.core.record();
        let ((term, index), cluster) = (record.committed(), self.shared.cluster.lock().clone());
        Observation {
            identity: self.history().identity(),
            is_untouched: self.history().is_untouched(),
            applied: (term, index),
            cluster,
            leader: stage.core.leader(),
            term: record.term,
            committed: index,
            stored: index,
            log_end: record.last(),
            matched: BTreeMap::new(),
            links: self
                .connected()
                .chain([record.id])
                .map(|id| (id, Link::Recent))
                .collect(),
            is_corrupt: false,
            has_authentication: false,
            received: 0,
        }
    }

    async fn run(&self, mut inputs: mpsc::Receiver<Input>) -> Result<End, StartError> {
        let (mut ticks, mut write, mut reported) = (
            interval(self.config().tick),
            JoinSet::new(),
            (MemberId::NONE, false),
        );
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let running = Arc::new(());
        loop {
            tokio::select! {
                input = inputs.recv() => match input {
                    Some(Input::Message(message)) => self.receive(*message)?,
                    Some(Input::Stopped(id)) => self.stage.lock().core.note_stopped(id),
                    Some(Input::LogIsLost(reason)) => return Err(self.mark_lost(reason)),
                    Some(Input::Stop) | None => break,
                },
                _ = ticks.tick() => {
                    self.prepare_publication()?;
                    self.tick(&mut reported);
                    self.watch_disk();
                }
                Some(written) = write.join_next() => {
                    self.stage.lock().core.note_written();
                    let took = self.shared.disk_watch.lock().end_write();
                    self.config().metrics.wal_fsync.observe(took);
                    let written: std::io::Result<Vec<Message>> = written.unwrap_or_else(|stopping| Err(stopping.into()));
                    self.transport.send(written.map_err(io("write", &witness_file::path(&self.config().directory())))?);
                }
            }
            let stage = &mut *self.stage.lock();
            let mut messages = stage.core.take_messages();
            if write.is_empty() && inputs.is_empty() {
                match stage.core.take_write() {
                    (None, responses) => messages.extend(responses),
                    (Some(due), responses) => {
                        let node = self.clone();
                        self.shared.disk_watch.lock().begin_write();
                        let running = Arc::downgrade(&running);
                        write.spawn_blocking(move || {
                            node.write_with_room(&due, &running).map(|()| responses)
                        });
                    }
                }
            }
            self.transport.send(messages);
        }
        drop(running);
        // The record covers the write in progress, also if that fails.
        let _covered = write.join_next().await;
        let record = Write::Record(Box::new(self.stage.lock().core.record().clone()));
        let node = self.clone();
        tokio::task::spawn_blocking(move || {
            witness_file::write(&node.disk, &node.config().directory(), &record)
        })
        .await
        .unwrap_or_else(|stopping| Err(stopping.into()))
        .map_err(io("write", &witness_file::path(&self.config().directory())))?;
        Ok(End::Stopped)
    }

    /// Repeats a write while the disk is full and the witness is `running`. Each attempt writes all its bytes again. This blocks.
    fn write_with_room(&self, write: &Write, running: &Weak<()>) -> std::io::Result<()> {
        loop {
            match witness_file::write(&self.disk, &self.config().directory(), write) {
                Err(error) if is_full(&error) && running.strong_count() > 0 => {
                    let wait = Reason::FullDisk(error.to_string()).wait();
                    self.supervisor().set_wait(Topic::Space, Some(wait));
                    std::thread::sleep(self.config().tick);
                }
                written => {
                    self.supervisor().set_wait(Topic::Space, None);
                    return written;
                }
            }
        }
    }

    fn receive(&self, message: Message) -> Result<(), StartError> {
        let gate = self.supervisor().gate();
        let mut stage = self.stage.lock();
        if !stage.receive(message, &gate).map_err(|fault| {
            self.mark_lost(format!(
                "{fault}. It needs an empty directory and a new ID; see docs/start/two-sites.md"
            ))
        })? {
            return Ok(());
        }
        let record = stage.core.record();
        *self.shared.cluster.lock() = Arc::new(record.cluster.clone());
        replace_peers(&self.transport, &record.cluster);
        if record.cluster.is_removed(record.id) {
            self.report_removal();
        }
        stage.rival().map_or(Ok(()), |other| Err(StartError::Config(format!("a cluster has at most one witness, and {} is one. Remove one of them with etcdctl member remove", other.plain_name()))))
    }

    fn mark_lost(&self, reason: String) -> StartError {
        let marker = Marker::of_running(
            &self.disk,
            &self.config().directory(),
            self.shared.history.own(),
        );
        marker
            .write(&reason)
            .map_or_else(io("write", marker.path()), |()| {
                StartError::LogFault(LogFault::decode(reason))
            })
    }

    /// A witness whose disk hangs closes its connections. Members of every kind then show it as away.
    fn watch_disk(&self) {
        let write_ticks = self.stage.lock().core.write_ticks();
        let states = self.shared.disk_watch.lock().tick(write_ticks);
        match states {
            (_, DiskHealth::Hung) => {
                for id in self.transport.peer_ids() {
                    self.transport.remove_peer(id);
                }
            }
            (DiskHealth::Hung, _) => {
                let cluster = self.shared.cluster.lock().clone();
                replace_peers(&self.transport, &cluster);
            }
            _ => {}
        }
    }

    /// A witness publishes itself in a tick, after a member with data has done so. Its publication is always final.
    fn prepare_publication(&self) -> Result<(), StartError> {
        let leader = self.stage.lock().core.leader();
        let cluster = self.shared.cluster.lock().clone();
        let prepared = self.shared.history.prepare_publication(&cluster, leader);
        prepared
            .map(drop)
            .map_err(io("write the history file in", &self.config().data_dir))
    }

    /// `reported` holds the leader and the number of copies as they were last logged.
    fn tick(&self, reported: &mut (MemberId, bool)) {
        let mut stage = self.stage.lock();
        stage.core.tick(self.connected().collect());
        self.supervisor().set_wait(Topic::Quorum, stage.wait());
        let (leader, has_one_copy) = (stage.core.leader(), stage.core.record().has_one_copy);
        let before = std::mem::replace(reported, (leader, has_one_copy));
        match leader {
            _ if leader == before.0 => {}
            MemberId::NONE => tracing::warn!("the witness hears no leader"),
            _ => tracing::info!(
                "leader-member-id" = hex(leader),
                term = stage.core.record().term.0,
                "the witness follows a leader"
            ),
        }
        ferrite_node::threads::raft::log_copies(before.1, has_one_copy);
    }

    /// Reports the members that it has refused for their history.
    async fn report_histories(self) {
        loop {
            tokio::time::sleep(history::INTERVAL).await;
            self.supervisor()
                .set_wait(Topic::History, history::refusals(&self.shared.history));
        }
    }
}
