//! The versioned store: its state, how it is restored from the file, and its locks.
//!
//! Only the apply thread changes the store. Readers select a revision and read the index in slices. The writes of a
//! transaction are invisible until the current revision is increased, in one step.

use std::collections::BTreeMap;
use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use bytes::Bytes;
use ferrite_metrics::{Counter, ShardedCounter};
use parking_lot::{Mutex, RwLock};
use prost::Message;

use crate::backend::{Backend, View};
use crate::error::Error;
use crate::file::FileView;
use crate::hash_scan::{HashCache, HashScan};
use crate::index::{Index, Version};
use crate::released::Released;
use crate::schema::{self, Bucket, BucketKey};
use crate::state::State;

/// Upper limit for revisions. No real cluster reaches it. A file with a higher one is damaged, and further revisions
/// could overflow.
const REVISION_MAX: i64 = i64::MAX / 2;

/// The store's interface to the leases.
pub trait LeaseAttachments {
    /// Whether the lease exists.
    fn exists(&self, id: i64) -> bool;
    /// Returns the lease to which `key` is attached, or 0.
    fn lease_of(&self, key: &[u8]) -> i64;
    /// Attaches `key` to a lease. It is not attached to another one. `key` must be copied, not kept as a slice.
    fn attach(&mut self, id: i64, key: &[u8]);
    /// Detaches `key`.
    fn detach(&mut self, id: i64, key: &[u8]);
}

/// An implementation without any leases, for tools.
#[derive(Clone, Copy, Debug, Default)]
pub struct NoLeases;

impl LeaseAttachments for NoLeases {
    fn exists(&self, _: i64) -> bool {
        false
    }
    fn lease_of(&self, _: &[u8]) -> i64 {
        0
    }
    fn attach(&mut self, _: i64, _: &[u8]) {}
    fn detach(&mut self, _: i64, _: &[u8]) {}
}

/// Options for restoring a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RestoreOptions {
    /// Continue a compaction that was scheduled but not finished. Tools that only read disable this.
    pub resume_compaction: bool,
    /// Compute and store the hash of each compaction. This reads all revisions up to the compacted one.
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
}

/// An unfinished compaction.
pub(crate) struct Compaction {
    pub(crate) revision: i64,
    /// The hash to compute before the compaction is finished.
    pub(crate) hash: Option<HashScan>,
    /// Set if another thread computes the hash; `true` once that is done or abandoned.
    pub(crate) hash_job_done: Option<Arc<AtomicBool>>,
    /// Revisions that the index has released and the file still holds.
    pub(crate) released: Released,
}

impl Compaction {
    pub(crate) fn new(revision: i64, hash: Option<HashScan>) -> Self {
        Self {
            revision,
            hash,
            hash_job_done: None,
            released: Released::default(),
        }
    }

    /// Creates a compaction that an earlier run of the process started. Its hash cannot be computed.
    fn resumed(revision: i64) -> Self {
        Self::new(revision, None)
    }
}

/// State that only the writer uses.
pub(crate) struct Writer {
    pub(crate) compactions: VecDeque<Compaction>,
}

/// The store, shared by the apply thread and readers.
pub struct Store {
    pub(crate) backend: Backend,
    pub(crate) state: RwLock<State>,
    /// The lock of the writer. It is taken before `state`.
    pub(crate) writer: Mutex<Writer>,
    pub(crate) hashes: Mutex<HashCache>,
    pub(crate) options: RestoreOptions,
    pub(crate) counters: StoreCounters,
    // Copies of the values in `state`, so that they can be read without its lock.
    current: AtomicI64,
    compacted: AtomicI64,
}

/// The result of scanning the file.
struct Restored {
    state: State,
    unfinished: bool,
    attachments: BTreeMap<Bytes, i64>,
}

impl Store {
    /// Restores the store from `backend`: scans all revisions, rebuilds the index, attaches existing keys to their
    /// leases in `leases` if those exist, and schedules the rest of an unfinished compaction.
    ///
    /// # Errors
    /// [`Error::Damaged`] if the file is unreadable or contains an invalid revision or key-value pair.
    pub fn restore(
        backend: Backend,
        leases: &mut dyn LeaseAttachments,
        options: RestoreOptions,
    ) -> Result<Self, Error> {
        let restored = scan(&backend.view(), 0)?;
        let store = Self {
            backend,
            state: RwLock::new(State {
                index: Index::default(),
                current: 1,
                compacted: -1,
                epoch: 0,
            }),
            writer: Mutex::new(Writer {
                compactions: VecDeque::new(),
            }),
            hashes: Mutex::default(),
            options,
            counters: StoreCounters::default(),
            current: AtomicI64::new(1),
            compacted: AtomicI64::new(-1),
        };
        store.adopt(restored, leases, None);
        Ok(store)
    }

    /// Rebuilds everything from the backend after [`Backend::replace`]. Reads between the two calls may fail;
    /// [`Store::install`] does both in one step. `leases` has the same meaning as there.
    ///
    /// # Errors
    /// The same as for [`Store::restore`]. The old state is then kept.
    pub fn reload(&self, leases: &mut dyn LeaseAttachments) -> Result<(), Error> {
        let epoch = self.state.read().epoch + 1;
        let restored = scan(&self.backend.view(), epoch)?;
        self.adopt(restored, leases, None);
        Ok(())
    }

    /// Installs a raft snapshot: scans `file` while readers use the old state, then replaces the state in one step
    /// and discards all pending changes. `leases` are the leases of the snapshot, without any attached keys.
    ///
    /// # Errors
    /// The same as for [`Store::restore`]. The old state is then kept.
    pub fn install(
        &self,
        file: Arc<dyn FileView>,
        leases: &mut dyn LeaseAttachments,
    ) -> Result<(), Error> {
        let epoch = self.state.read().epoch + 1;
        let restored = scan(&Backend::new(file.clone()).view(), epoch)?;
        self.adopt(restored, leases, Some(file));
        Ok(())
    }

    fn adopt(
        &self,
        restored: Restored,
        leases: &mut dyn LeaseAttachments,
        file: Option<Arc<dyn FileView>>,
    ) {
        let mut writer = self.writer.lock();
        let (current, compacted) = (restored.state.current, restored.state.compacted);
        {
            let mut state = self.state.write();
            if let Some(file) = file {
                self.backend.replace(file);
            }
            *state = restored.state;
            self.publish(current, compacted);
        }
        writer.compactions.clear();
        if restored.unfinished && self.options.resume_compaction {
            writer.compactions.push_back(Compaction::resumed(compacted));
        }
        for (key, lease) in restored.attachments {
            // Do not attach a key to a lease that no longer exists.
            if leases.exists(lease) {
                leases.attach(lease, &key);
            }
        }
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

    /// The backend of this store.
    pub fn backend(&self) -> &Backend {
        &self.backend
    }

    /// Returns values for metrics.
    pub fn stats(&self) -> StoreStats {
        let state = self.state.read();
        StoreStats {
            keys: state.index.live_keys(),
            index_keys: state.index.keys(),
            garbage: state.index.garbage(),
            ranges: self.counters.ranges.get(),
            puts: self.counters.puts.get(),
            deletes: self.counters.deletes.get(),
            txns: self.counters.txns.get(),
            put_bytes: self.counters.put_bytes.get(),
            compacted: self.counters.compacted.get(),
        }
    }
}

/// The fields of a stored [`KeyValue`](ferrite_proto::mvccpb::KeyValue) that the index needs. Decoding skips the
/// value instead of copying it.
#[derive(Clone, PartialEq, Message)]
struct IndexedFields {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(int64, tag = "2")]
    create_revision: i64,
    #[prost(int64, tag = "4")]
    version: i64,
    #[prost(int64, tag = "6")]
    lease: i64,
}

fn scan(view: &View, epoch: u64) -> Result<Restored, Error> {
    let finished = read_mark(view, schema::FINISHED_COMPACT)?;
    let scheduled = read_mark(view, schema::SCHEDULED_COMPACT)?;
    let mut index = Index::default();
    let mut attachments: BTreeMap<Bytes, i64> = BTreeMap::new();
    let mut fields = IndexedFields::default();
    let mut bad = None;
    view.scan(Bucket::Key, &[], None, &mut |key, value| match restore_one(
        &mut index,
        &mut attachments,
        &mut fields,
        key,
        value,
    ) {
        Ok(()) => ControlFlow::Continue(()),
        Err(e) => {
            bad = Some(e);
            ControlFlow::Break(())
        }
    })?;
    if let Some(bad) = bad {
        return Err(Error::Damaged(bad));
    }
    let compacted = finished.unwrap_or(-1).max(scheduled.unwrap_or(-1));
    Ok(Restored {
        state: State {
            // A compaction may have removed the latest revisions, but the current revision must never decrease.
            current: index.newest_main().max(compacted).max(1),
            index,
            compacted,
            epoch,
        },
        unfinished: scheduled > finished,
        attachments,
    })
}

fn restore_one(
    index: &mut Index,
    attachments: &mut BTreeMap<Bytes, i64>,
    kv: &mut IndexedFields,
    key: &[u8],
    value: &[u8],
) -> Result<(), String> {
    let at = BucketKey::decode(key).map_err(|e| e.to_string())?;
    let (main, sub) = (at.revision.main, at.revision.sub);
    // The buffer of the key is used for all revisions.
    kv.clear();
    kv.merge(value)
        .map_err(|e| format!("revision {main}.{sub} holds no key-value: {e}"))?;
    let sub =
        u32::try_from(sub).map_err(|_| format!("sub-revision of {main}.{sub} is too large"))?;
    if main > REVISION_MAX {
        return Err(format!("revision {main}.{sub} is too large"));
    }
    let version = if at.tombstone {
        Version {
            main,
            created: 0,
            version: 0,
            sub,
            tombstone: true,
        }
    } else {
        Version {
            main,
            created: kv.create_revision,
            version: kv.version,
            sub,
            tombstone: false,
        }
    };
    if !index.restore(&kv.key, version) {
        return Err(format!("revision {main}.{sub} is there twice"));
    }
    if at.tombstone || kv.lease == 0 {
        attachments.remove(&kv.key[..]);
    } else {
        attachments.insert(Bytes::copy_from_slice(&kv.key), kv.lease);
    }
    Ok(())
}

fn read_mark(view: &View, name: &str) -> Result<Option<i64>, Error> {
    let Some(bytes) = view.get(Bucket::Meta, name.as_bytes())? else {
        return Ok(None);
    };
    match BucketKey::decode(&bytes) {
        Ok(key) if key.revision.main <= REVISION_MAX => Ok(Some(key.revision.main)),
        _ => Err(Error::Damaged(format!("meta key {name} is no revision"))),
    }
}
