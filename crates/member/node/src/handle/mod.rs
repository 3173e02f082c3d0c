//! The handle of a running member. This file has its state and the accessors; each other file has one thing that a caller asks.

pub mod decision;
mod expiry_observer;
mod forward;
pub mod history_filter;
pub(crate) mod leadership;
pub mod leases;
mod maintenance;
pub mod membership;
mod memory;
mod no_space;
mod peer_handler;
mod physical_compaction;
pub mod promotion;
mod propose;
mod read;
mod renewal_batches;
pub mod renewals;
mod repair;
mod scrub;
pub mod sender_check;
mod snapshot_watchdog;
pub mod start;

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use ferrite_apply::AuthView;
use ferrite_datadir::disk::Disk;
use ferrite_datadir::engine::Engine;
use ferrite_membership::ClusterId;
use ferrite_metrics::Metrics;
use ferrite_mvcc::Store;
use ferrite_peer::Transport;
use ferrite_proto::{LogIndex, MemberId};
use parking_lot::Mutex;

use crate::OnFatal;
use crate::admission::turn::Admission;
use crate::channel::queue;
use crate::channel::shared_stage::SharedStage;
use crate::config::Config;
use crate::state::ExpiryObserver;
use crate::state::applied_state::AppliedState;
use crate::state::free_space::FreeSpace;
use crate::state::ids::IdGenerator;
use crate::state::status::Status;
use crate::state::tokens::Tokens;
use crate::state::watch_hub::WatchHub;
use crate::threads::links::Links;
use crate::threads::raft::RaftThread;
use crate::threads::refusals::Refusals;
use history_filter::HistoryFilter;
use renewal_batches::RenewalBatches;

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
    disk: Disk,
    free_space: Arc<FreeSpace>,
    on_fatal: OnFatal,
    config: Config,
    member_id: MemberId,
    cluster_id: ClusterId,
    restarted: bool,
    store: Arc<Store>,
    links: Links,
    ids: IdGenerator,
    admission: Admission,
    transport: Transport,
    renewal_batches: Mutex<RenewalBatches>,
    /// Limits the log lines about requests that could not be forwarded.
    forward_failures: Mutex<Refusals>,
    auth: AuthView,
    raft: SharedStage<RaftThread>,
    threads: Mutex<Option<Threads>>,
    is_raising_no_space: AtomicBool,
    history: Arc<HistoryFilter>,
    expiry_observer: OnceLock<ExpiryObserver>,
}

impl Node {
    /// The configuration from the start.
    pub fn config(&self) -> &Config {
        &self.0.config
    }

    /// The ID of this member.
    pub fn member_id(&self) -> MemberId {
        self.0.member_id
    }

    /// The ID of the cluster.
    pub fn cluster_id(&self) -> ClusterId {
        self.0.cluster_id
    }

    /// The history of this member, and what it knows of other ones.
    pub fn history(&self) -> &HistoryFilter {
        &self.0.history
    }

    /// The disk of this member.
    pub fn disk(&self) -> &Disk {
        &self.0.disk
    }

    /// Ends the process if a volume was mounted over the member's directory. The next start uses that volume. Otherwise
    /// measures the free space. This blocks.
    pub fn check_directories(&self) {
        match self.0.disk.check_directories() {
            Ok(()) => self.measure_free_space(),
            Err(error) => self.0.on_fatal.report(error),
        }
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
        &self.0.links.hub
    }

    /// Users, roles and permissions.
    pub fn auth(&self) -> &AuthView {
        &self.0.auth
    }

    /// The simple tokens of this member.
    pub fn tokens(&self) -> &Tokens {
        &self.0.links.tokens
    }

    /// The leader, the term and the log indexes.
    pub fn status(&self) -> &Status {
        &self.0.links.status
    }

    /// The membership, the alarms and the applied position.
    pub fn published(&self) -> &AppliedState {
        &self.0.links.published
    }

    /// The metrics of this process.
    pub fn metrics(&self) -> &Arc<Metrics> {
        &self.0.config.metrics
    }

    /// Number of proposals and membership changes that are not applied yet.
    pub fn pending_proposals(&self) -> usize {
        self.0.links.waiters.len()
    }

    /// The connections to the other members.
    pub fn transport(&self) -> &Transport {
        &self.0.transport
    }

    /// The current database file.
    pub fn engine(&self) -> Engine {
        self.0.links.engine.lock().clone()
    }

    /// Index of the last applied entry.
    pub fn applied_index(&self) -> LogIndex {
        self.published().position().index
    }

    /// Age of the log write in progress; zero if there is none.
    pub fn log_write_age(&self) -> Duration {
        self.0.links.sync_timer.age(Instant::now())
    }

    /// A new request ID.
    pub fn next_id(&self) -> u64 {
        self.0.ids.next()
    }

    /// The load of each thread, under the name of its queue.
    pub fn loads(&self) -> [(&'static str, queue::Load); 4] {
        let now = Instant::now();
        [
            ("raft", self.0.links.raft.load(now)),
            ("wal", self.0.links.wal.load(now)),
            ("apply", self.0.links.apply.load(now)),
            ("commit", self.0.links.commit.load(now)),
        ]
    }
}
