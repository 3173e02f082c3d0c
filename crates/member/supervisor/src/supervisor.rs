//! The owner of a process's state machine.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use ferrite_datadir::disk::Disk;
use ferrite_datadir::history_file::HistoryFile;
use ferrite_datadir::orders_file;
use ferrite_lifecycle::answer::{Running, Starting};
use ferrite_lifecycle::command::{Command, Reply};
use ferrite_lifecycle::flags::{Flags, token_digest};
use ferrite_lifecycle::gate::Gate;
use ferrite_lifecycle::history::History;
use ferrite_lifecycle::join::permission::Token;
use ferrite_lifecycle::machine::{Call, InitRefusal, JoinSettings, Machine, Settings, View};
use ferrite_lifecycle::observation::Observation;
use ferrite_lifecycle::record::Record;
use ferrite_lifecycle::{Topic, Wait};
use ferrite_node::handle::sender_check::Gatekeeper;
use ferrite_node::recovery::recover;
use ferrite_node::{Config, StartError};
use ferrite_proto::MemberId;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::credentials::{Credentials, Secrets};

/// The lifecycle of one process, from before it has a node. Cheap to clone.
#[derive(Clone)]
pub struct Supervisor(Arc<Inner>);

struct Inner {
    config: Config,
    began: Instant,
    /// This lock is never held during I/O.
    machine: Mutex<Machine>,
    /// Held while the orders file is written.
    writing: Mutex<()>,
    /// The gate that the member obeys.
    followed: Mutex<Option<Arc<Gate>>>,
    secrets: Secrets,
    /// The history of a member that repairs its database at its start.
    found_history: Mutex<History>,
    history: OnceLock<Arc<HistoryFile>>,
    signals: Signals,
}

/// How the tasks of a process wake each other.
#[derive(Default)]
pub(crate) struct Signals {
    /// The machine has taken an event.
    changed: Notify,
    /// A connection has arrived at a peer port that accepts nothing yet.
    pub(crate) queued_connection: Notify,
    /// The next round should begin early.
    pub(crate) news: Notify,
    /// The member is about to leave.
    pub(crate) drain: Notify,
    /// It stays after all.
    pub(crate) stay: Notify,
    /// Held by a leader from the checks for a member that leaves until its removal.
    pub(crate) departure: Arc<tokio::sync::Mutex<()>>,
    /// Shared by the comparison of this member and its answers to the others.
    pub(crate) hasher: crate::comparison::Hasher,
}

impl Supervisor {
    /// Begins a process. `random` must differ at each start, also between copies of a machine.
    pub fn new(config: &Config, random: u64) -> Supervisor {
        let flags = flags_of(config).ok();
        let settings = Settings {
            name: config.name.clone(),
            peer_urls: config.peer_urls.clone(),
            is_witness: config.is_witness,
            election_timeout: config.election_timeout(),
            token: token_digest(&config.initial_cluster_token, config.new_cluster),
            secret_token: Token::new(&config.initial_cluster_token),
            run: random,
            listed_urls: flags.map(|it| it.other_urls()).unwrap_or_default(),
            join: config.join.as_ref().map(|it| JoinSettings {
                digest: it.digest(),
                size: it.size,
                max_learners: config.max_learners,
                replaces_lost_id: it.replaces_lost_id,
                has_peer_certificates: it.has_peer_certificates,
            }),
        };
        Supervisor(Arc::new(Inner {
            config: config.clone(),
            began: Instant::now(),
            machine: Mutex::new(Machine::new(settings)),
            writing: Mutex::default(),
            followed: Mutex::default(),
            secrets: Secrets::default(),
            found_history: Mutex::default(),
            history: OnceLock::new(),
            signals: Signals::default(),
        }))
    }

    /// The configuration from the start.
    pub fn config(&self) -> &Config {
        &self.0.config
    }

    /// The clock of a real process.
    pub(crate) fn uptime(&self) -> Duration {
        self.0.began.elapsed()
    }

    pub(crate) fn signals(&self) -> &Signals {
        &self.0.signals
    }

    pub(crate) fn read<T>(&self, query: impl FnOnce(&Machine) -> T) -> T {
        query(&self.0.machine.lock())
    }

    /// Passes an event to the machine. A wait is logged when it begins, changes or ends.
    pub(crate) fn tell<T>(&self, event: impl FnOnce(&mut Machine) -> T) -> T {
        let mut machine = self.0.machine.lock();
        let (before, result, after) = (
            machine.waits().clone(),
            event(&mut machine),
            machine.waits().clone(),
        );
        drop(machine);
        log_waits(&before, &after);
        self.0.signals.changed.notify_waiters();
        result
    }

    /// Waits until the machine is in such a state.
    async fn until(&self, holds: fn(&Machine) -> bool) {
        loop {
            let changed = self.0.signals.changed.notified();
            if self.read(holds) {
                return;
            }
            changed.await;
        }
    }

    /// Waits until the start needs other members, and so has a statement.
    pub async fn until_stated(&self) {
        self.until(|it| it.starting().is_some()).await;
    }

    /// Notes that a connection has arrived at a peer port, and stays in its accept queue.
    pub fn note_queued_connection(&self) {
        self.0.signals.queued_connection.notify_waiters();
    }

    /// Waits until the process is a spare.
    pub async fn until_spare(&self) {
        self.until(|it| it.view().is_spare()).await;
    }

    /// What probes and metrics show.
    pub fn view(&self) -> View {
        self.read(Machine::view)
    }

    /// What the member says about itself while it starts.
    pub fn starting(&self) -> Option<Starting> {
        self.read(Machine::starting)
    }

    /// What the member says about itself while it runs.
    pub fn statement(&self, seen: &Observation) -> Running {
        self.read(|it| it.statement(seen))
    }

    /// Publishes a wait, or its end.
    pub fn set_wait(&self, topic: Topic, wait: Option<Wait>) {
        self.tell(|it| it.set_wait(topic, wait));
    }

    /// Notes a request of another process.
    pub fn note_call(&self, call: Call<'_>) {
        if self.tell(|it| it.called(call)) {
            self.0.signals.news.notify_one();
        }
    }

    /// Takes `etcdctl cluster init` at a member that serves no clients.
    ///
    /// # Errors
    /// [`InitRefusal`].
    pub fn order_bootstrap(&self) -> Result<(), InitRefusal> {
        self.tell(|it| it.ordered_to_bootstrap(self.uptime()))
    }

    /// Takes the command of `etcdutl` that stands, with its ID. Returns its state.
    pub fn command(&self, command: Option<(u64, Command)>) -> Option<Reply> {
        let is_standing = command.is_some();
        let reply = self.tell(|it| it.commanded(command));
        if is_standing {
            self.0.signals.news.notify_one();
        }
        reply
    }

    /// Whether the member has left raft for a recovery.
    pub fn has_promised(&self) -> bool {
        self.read(Machine::has_promised)
    }

    /// Writes the newest record, and returns it. This blocks.
    ///
    /// # Errors
    /// The text of the I/O error.
    pub fn write_record(&self, disk: &Disk) -> Result<Box<Record>, String> {
        let _alone = self.0.writing.lock();
        let record = Box::new(self.read(|it| it.record().clone()));
        let written = orders_file::write(disk, &self.config().directory(), &record);
        written.map(|()| record).map_err(|error| error.to_string())
    }

    /// Calls `follow` with the gate if that has changed. Concurrent callers cannot pass an older gate on last.
    pub(crate) fn pass_gate(&self, follow: impl FnOnce(&Gate)) {
        let (mut followed, gate) = (self.0.followed.lock(), self.gate());
        if followed.as_ref().is_none_or(|it| !Arc::ptr_eq(it, &gate)) {
            follow(followed.insert(gate));
        }
    }

    pub(crate) fn set_found_history(&self, history: History) {
        *self.0.found_history.lock() = history;
    }

    pub(crate) fn set_history_file(&self, file: &Arc<HistoryFile>) {
        self.0.history.get_or_init(|| Arc::clone(file));
    }

    /// Returns the proof that a request for data comes from this member.
    pub(crate) fn credentials(&self) -> Credentials {
        let running = self.0.history.get().map(|it| it.identity().history);
        self.0
            .secrets
            .issue(running.unwrap_or(*self.0.found_history.lock()))
    }

    /// Whether an open request of this member has this secret.
    pub(crate) fn has_secret(&self, secret: &str) -> bool {
        self.0.secrets.contains(secret)
    }
}

impl Gatekeeper for Supervisor {
    fn gate(&self) -> Arc<Gate> {
        self.read(Machine::gate)
    }

    fn note_caller(&self, urls: &str) {
        self.note_call(Call::Raft(urls));
    }

    fn believes_removal(&self, by: MemberId) -> bool {
        self.tell(|it| it.refused_by(by))
    }
}

fn log_waits(before: &BTreeMap<Topic, Wait>, after: &BTreeMap<Topic, Wait>) {
    for (_, ended) in before
        .iter()
        .filter(|(topic, _)| !after.contains_key(topic))
    {
        tracing::info!(state = ended.state.as_str(), "the wait has ended");
    }
    for (_, wait) in after
        .iter()
        .filter(|(topic, wait)| before.get(topic) != Some(wait))
    {
        tracing::warn!(
            state = wait.state.as_str(),
            reason = wait.reason,
            "way-out" = wait.way_out,
            "this member waits"
        );
    }
}

/// The flags that describe the cluster.
///
/// # Errors
/// `--initial-cluster` is invalid.
pub(crate) fn flags_of(config: &Config) -> Result<Flags, StartError> {
    if config.join.is_some() {
        return Ok(Flags {
            is_witness: config.is_witness,
            ..Flags::of_joiner(&config.name, &config.peer_urls)
        });
    }
    Ok(Flags {
        name: config.name.clone(),
        listed: recover::listed_cluster(config)?,
        token: config.initial_cluster_token.clone(),
        is_witness: config.is_witness,
        is_new: config.new_cluster,
        auto_rejoin: config.maintenance.auto_rejoin,
    })
}
