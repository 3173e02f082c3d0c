//! The versioned store: its state and its locks.
//!
//! Only the apply thread changes the store. Readers select a revision and read the index in slices. The writes of a
//! transaction are invisible until the current revision is increased, in one step.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use ferrite_metrics::{Counter, ShardedCounter};
use parking_lot::{Mutex, RwLock};

use crate::backend::Backend;
use crate::error::Error;
use crate::file::FileView;
use crate::hash_scan::{HashCache, HashScan};
use crate::held::HeldId;
use crate::need::Need;
use crate::pin::Pins;
use crate::released::Released;
use crate::restore::{Restored, scan};
use crate::spill::SpillWriter;
use crate::state::{SLICE_KEYS, State};
use crate::sync::unlock_fair;

/// The store's interface to the leases.
pub trait LeaseAttachments {
    /// Whether the lease exists.
    fn exists(&self, id: i64) -> bool;
    /// Attaches `key` to a lease if that exists. The key may be attached to it already, but not to another one. `key` is the
    /// index's copy, so that keeping it takes no further memory.
    fn attach(&mut self, id: i64, key: Arc<[u8]>);
    /// Detaches `key` if it is attached to this lease.
    fn detach(&mut self, id: i64, key: Arc<[u8]>);
}

/// An implementation without any leases, for tools.
#[derive(Clone, Copy, Debug, Default)]
pub struct NoLeases;

impl LeaseAttachments for NoLeases {
    fn exists(&self, _: i64) -> bool {
        false
    }
    fn attach(&mut self, _: i64, _: Arc<[u8]>) {}
    fn detach(&mut self, _: i64, _: Arc<[u8]>) {}
}

/// Options for restoring a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RestoreOptions {
    /// Continue a compaction that was scheduled but not finished. Tools that only read disable this.
    pub resume_compaction: bool,
    /// Compute and store the hash of each compaction. This walks the whole index.
    pub compaction_hash: bool,
}

impl Default for RestoreOptions {
    fn default() -> Self {
        Self {
            resume_compaction: true,
            compaction_hash: true,
        }
    }
}

/// Values for metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreStats {
    /// Number of existing keys.
    pub keys: usize,
    /// Number of keys in the index, including deleted ones that are not compacted yet.
    pub index_keys: usize,
    /// Number of versions that later compactions can remove.
    pub garbage: usize,
    /// Size of the compacted pairs that are copied because readers need them, in bytes.
    pub held_bytes: u64,
    /// An estimate of the index's memory in bytes.
    pub index_bytes: usize,
    /// Number of ranges, including those in transactions.
    pub ranges: u64,
    /// Number of puts.
    pub puts: u64,
    /// Number of deletes. A deleted range counts once.
    pub deletes: u64,
    /// Number of transactions with more than one operation, as etcd counts them: reads for a put or for the compares
    /// of a transaction count as operations.
    pub txns: u64,
    /// Size of the keys and values in puts, in bytes.
    pub put_bytes: u64,
    /// Number of revisions removed by compactions.
    pub compacted: u64,
}

/// Counters for [`StoreStats`] since the start.
#[derive(Debug, Default)]
pub(crate) struct StoreCounters {
    pub(crate) ranges: ShardedCounter,
    pub(crate) puts: Counter,
    pub(crate) deletes: Counter,
    pub(crate) txns: ShardedCounter,
    pub(crate) put_bytes: Counter,
    pub(crate) compacted: Counter,
    pub(crate) compacted_bytes: Counter,
}

/// An unfinished compaction.
pub(crate) struct Compaction {
    pub(crate) revision: i64,
    /// The hash, until it is stored or abandoned.
    pub(crate) hash: Option<PendingHash>,
    /// Revisions that the index has released and the file still holds.
    pub(crate) released: Released,
    pub(crate) phase: Phase,
    /// It repeats the last compaction, to remove versions that readers have needed.
    pub(crate) is_repetition: bool,
}

/// Which versions a compaction releases next.
pub(crate) enum Phase {
    /// It has not looked at the readers.
    NotStarted,
    /// Those that earlier compactions have held, after this one.
    Held(Option<HeldId>),
    /// Those that are replaced up to its revision.
    Garbage,
}

impl Compaction {
    pub(crate) fn new(revision: i64, hash: Option<PendingHash>) -> Self {
        Self {
            revision,
            hash,
            released: Released::default(),
            phase: Phase::NotStarted,
            is_repetition: false,
        }
    }

    /// Creates a compaction that an earlier run of the process started. Its hash cannot be computed.
    fn resumed(revision: i64) -> Self {
        Self::new(revision, None)
    }
}

/// The hash of an unfinished compaction.
pub(crate) struct PendingHash {
    /// The revision of the compaction before it.
    pub(crate) previous: i64,

    pub(crate) progress: HashProgress,
}

/// Where the hash of a compaction is computed.
pub(crate) enum HashProgress {
    NotStarted,
    /// In the steps of the compaction, before it deletes.
    InSteps(Box<HashScan>),
    /// On another thread, which sets the flag when it is done or has given up.
    InJob(Arc<AtomicBool>),
}

/// State that only the writer uses.
pub(crate) struct Writer {
    pub(crate) compactions: VecDeque<Compaction>,
    /// The needs of the readers when the latest compaction began to release versions, in order.
    pub(crate) needs: Vec<Need>,
    pub(crate) spill: SpillWriter,
    /// Why pairs could not be copied, until the caller has taken it.
    pub(crate) spill_failure: Option<std::io::Error>,
}

/// A database that is ready for [`Store::install`].
pub struct Loaded {
    restored: Restored,
    file: Arc<dyn FileView>,
}

/// The store, shared by the apply thread and readers.
pub struct Store {
    pub(crate) backend: Backend,
    pub(crate) state: RwLock<State>,
    /// The lock of the writer. It is taken before `state`.
    pub(crate) writer: Mutex<Writer>,
    /// A read that compactions keep overtaking holds this lock, and the next compaction waits. It is taken before `writer`.
    pub(crate) compaction_gate: RwLock<()>,
    pub(crate) hashes: Mutex<HashCache>,
    pub(crate) pins: Arc<Pins>,
    pub(crate) options: RestoreOptions,
    pub(crate) counters: StoreCounters,
    // Copies of the values in `state`, so that they can be read without its lock.
    current: AtomicI64,
    compacted: AtomicI64,
}

impl Store {
    /// Restores the store from `backend`: reads the summaries of all revisions, rebuilds the index, attaches existing keys to their
    /// leases in `leases` if those exist, and schedules the rest of an unfinished compaction.
    ///
    /// # Errors
    /// [`Error::Damaged`] if the file is unreadable or contains an invalid revision or key-value pair.
    pub fn restore(
        backend: Backend,
        leases: &mut dyn LeaseAttachments,
        options: RestoreOptions,
    ) -> Result<Self, Error> {
        let Restored { state, unfinished } = scan(&backend.view(), 0)?;
        attach_keys(&state, leases);
        let (current, compacted) = (state.current, state.compacted);
        let store = Self {
            backend,
            state: RwLock::new(state),
            writer: Mutex::new(Writer {
                compactions: VecDeque::new(),
                needs: Vec::new(),
                spill: SpillWriter::default(),
                spill_failure: None,
            }),
            compaction_gate: RwLock::new(()),
            hashes: Mutex::default(),
            pins: Arc::default(),
            options,
            counters: StoreCounters::default(),
            current: AtomicI64::new(current),
            compacted: AtomicI64::new(compacted),
        };
        store.writer.lock().compactions = store.resumed_compaction(unfinished);
        Ok(store)
    }

    /// Scans the database of a raft snapshot while readers use the old state. `leases` are the leases of the snapshot, without
    /// any attached keys.
    ///
    /// # Errors
    /// The same as for [`Store::restore`].
    pub fn load(
        &self,
        file: Arc<dyn FileView>,
        leases: &mut dyn LeaseAttachments,
    ) -> Result<Loaded, Error> {
        let epoch = self.state.read().epoch + 1;
        let restored = scan(&Backend::new(file.clone()).view(), epoch)?;
        attach_keys(&restored.state, leases);
        Ok(Loaded { restored, file })
    }

    /// Replaces the state in one step, and discards all pending changes. `beside` replaces what belongs to the same state: it runs
    /// before any reader can read the new keys, and must not read them itself.
    pub fn install(&self, loaded: Loaded, beside: impl FnOnce()) {
        let mut writer = self.writer.lock();
        let Restored { state, unfinished } = loaded.restored;
        let unused = {
            let mut current = self.state.write();
            let backend = self.backend.replace(loaded.file);
            let old = std::mem::replace(&mut *current, state);
            current.index.prefix_sizes = old.index.prefix_sizes.uncounted();
            self.publish(current.current, current.compacted);
            beside();
            current.retire(old, backend, |old| self.pins.has_readers_of(old))
        };
        // Freeing an index takes long, so readers must not wait for it.
        drop(unused);
        // A repair may have replaced the data from which these were computed.
        *self.hashes.lock() = HashCache::default();
        self.count_prefixes();
        writer.compactions = self.resumed_compaction(unfinished);
    }

    fn resumed_compaction(&self, is_unfinished: bool) -> VecDeque<Compaction> {
        let resumes = is_unfinished && self.options.resume_compaction;
        VecDeque::from_iter(resumes.then(|| Compaction::resumed(self.compact_revision())))
    }

    /// Updates the copies. `state` must be locked for writing.
    pub(crate) fn publish(&self, current: i64, compacted: i64) {
        self.current.store(current, Ordering::Release);
        self.compacted.store(compacted, Ordering::Release);
    }

    /// The revision of the last write; 1 in an empty store.
    pub fn current_revision(&self) -> i64 {
        self.current.load(Ordering::Acquire)
    }

    /// The revision of the last compaction; −1 if there was none.
    pub fn compact_revision(&self) -> i64 {
        self.compacted.load(Ordering::Acquire)
    }

    /// The main revision of the last change of `key` up to the revision `at`, as far as the index has it.
    pub fn last_change(&self, key: &[u8], at: i64) -> Option<i64> {
        self.state
            .read()
            .index
            .version_at(key, at)
            .map(|version| version.main)
    }

    /// The backend of this store.
    pub fn backend(&self) -> &Backend {
        &self.backend
    }

    /// Chooses the prefixes whose bytes are counted. Returns when the new ones are counted.
    pub fn track_prefixes(&self, prefixes: &[&[u8]]) {
        self.state.write().index.prefix_sizes.track(prefixes);
        self.count_prefixes();
    }

    fn count_prefixes(&self) {
        let mut more = true;
        while more {
            let mut state = self.state.write();
            more = state.index.count_prefix_slice(SLICE_KEYS);
            unlock_fair(state);
        }
    }

    /// Returns the bytes under a tracked prefix; 0 for any other.
    pub fn prefix_size(&self, prefix: &[u8]) -> u64 {
        let sizes = &self.state.read().index.prefix_sizes;
        let size = sizes.iter().find(|(tracked, _)| *tracked == prefix);
        size.map_or(0, |(_, bytes)| bytes)
    }

    /// Returns each tracked prefix with its bytes.
    pub fn prefix_sizes(&self) -> Vec<(Box<[u8]>, u64)> {
        let sizes = &self.state.read().index.prefix_sizes;
        let sizes = sizes.iter().map(|(prefix, bytes)| (prefix.into(), bytes));
        sizes.collect()
    }

    /// Returns values for metrics.
    pub fn stats(&self) -> StoreStats {
        let state = self.state.read();
        StoreStats {
            keys: state.index.live_keys(),
            index_keys: state.index.keys(),
            garbage: state.index.garbage(),
            held_bytes: state.index.held.copied_bytes(),
            index_bytes: state.index.memory(),
            ranges: self.counters.ranges.get(),
            puts: self.counters.puts.get(),
            deletes: self.counters.deletes.get(),
            txns: self.counters.txns.get(),
            put_bytes: self.counters.put_bytes.get(),
            compacted: self.counters.compacted.get(),
        }
    }
}

/// Attaches the existing keys to their leases.
fn attach_keys(state: &State, leases: &mut dyn LeaseAttachments) {
    // The keys of one lease are attached together, while they are in the processor's cache.
    let mut leased: Vec<_> = state.index.leased_keys().collect();
    leased.sort_by_key(|(_, lease)| *lease);
    for slice in leased.chunks(SLICE_KEYS) {
        // These reads load the keys into the cache side by side. `Arc::clone` would wait for one key after the other.
        let counts = slice.iter().map(|(key, _)| Arc::strong_count(key));
        std::hint::black_box(counts.sum::<usize>());
        for (key, lease) in slice {
            leases.attach(*lease, Arc::clone(key));
        }
    }
}
