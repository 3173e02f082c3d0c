//! The database content: a state of the file and the changes that are not in the file yet.
//!
//! Changes are collected in a live buffer. [`Backend::freeze`] passes them as an immutable [`Batch`] to the thread
//! that commits them, while a new live buffer fills. Readers look in the live buffer first, then in the frozen batch,
//! then in the file. A reader must never see a state in which the frozen changes are neither in the batch nor in the
//! file, so both are replaced in one step.

use std::ops::ControlFlow;

use bytes::Bytes;

use crate::changes::{BufferKey, Change, Changes, Deletions, Tombstones, overlay};
use crate::error::ReadError;
use crate::file::{FileView, Visit};
use crate::pair_encoding::stored_length;
use crate::schema::{BUCKETS, Bucket, TOMBSTONE_LEN};
use crate::sync::{Arc, RwLock, unlock_fair};

/// Immutable changes that are being committed to the file.
#[derive(Default)]
pub struct Batch {
    buckets: [Changes; BUCKETS],
    ops: usize,
    bytes: usize,
    /// Whether it deletes revisions.
    is_compacting: bool,
}

impl Batch {
    /// Returns the changes of one bucket in key order; `None` deletes the key.
    pub fn iter(&self, bucket: Bucket) -> impl Iterator<Item = (BufferKey, Option<Bytes>)> {
        self.buckets[bucket.slot()].range(&[], None)
    }

    /// Size of the keys and values written, in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    fn change(&mut self, bucket: Bucket, key: &[u8], value: Change) {
        self.ops += 1;
        self.is_compacting |= bucket == Bucket::Key && value.is_none();
        self.bytes += key.len() + value.as_ref().map_or(0, Bytes::len);
        self.buckets[bucket.slot()].insert(key, value);
    }

    fn get(&self, bucket: Bucket, key: &[u8]) -> Option<Change> {
        self.buckets[bucket.slot()].get(key)
    }
}

struct Shared {
    live: Batch,
    frozen: Option<Arc<Batch>>,
    file: Arc<dyn FileView>,
    /// A write transaction was abandoned, so its partial changes must never reach the file.
    poisoned: bool,
}

/// A handle to the store's data. The apply thread writes, any number of threads read.
#[derive(Clone)]
pub struct Backend {
    shared: Arc<RwLock<Shared>>,
}

impl Backend {
    /// Creates a backend on a state of the file, without pending changes.
    pub fn new(file: Arc<dyn FileView>) -> Self {
        Self {
            shared: Arc::new(RwLock::new(Shared {
                live: Batch::default(),
                frozen: None,
                file,
                poisoned: false,
            })),
        }
    }

    /// Sets a value. Key and value are copied.
    pub fn put(&self, bucket: Bucket, key: &[u8], value: &[u8]) {
        self.put_owned(bucket, key, Bytes::copy_from_slice(value));
    }

    /// Sets a value without copying it. `value` must not be a slice of a network buffer, which would stay in memory.
    pub fn put_owned(&self, bucket: Bucket, key: &[u8], value: Bytes) {
        self.shared.write().live.change(bucket, key, Some(value));
    }

    /// Adds the tombstones of the newest revision, from the sub-revision `first_sub` on.
    pub(crate) fn put_tombstones(&self, first_sub: usize, deletions: &std::sync::Arc<Deletions>) {
        let length = |key: &[u8]| TOMBSTONE_LEN + stored_length(key, &[], [0; 4]);
        let bytes: usize = deletions.keys.iter().map(|key| length(key)).sum();
        let live = &mut self.shared.write().live;
        live.ops += deletions.keys.len();
        live.bytes += bytes;
        live.buckets[Bucket::Key.slot()].push_tombstones(Tombstones {
            first_sub,
            deletions: deletions.clone(),
        });
    }

    /// Deletes a key.
    pub fn delete(&self, bucket: Bucket, key: &[u8]) {
        self.shared.write().live.change(bucket, key, None);
    }

    /// Deletes several keys in one step.
    pub(crate) fn delete_all<K: std::ops::Deref<Target = [u8]>>(&self, bucket: Bucket, keys: &[K]) {
        let mut shared = self.shared.write();
        for key in keys {
            shared.live.change(bucket, key, None);
        }
        unlock_fair(shared);
    }

    /// Turns the live changes into a batch to commit. Call this only between log entries.
    ///
    /// Returns `None` if there are no changes, if a batch is still being committed, or if a write transaction was
    /// abandoned. In the last case the process must stop.
    pub fn freeze(&self) -> Option<Arc<Batch>> {
        let mut shared = self.shared.write();
        if shared.frozen.is_some() || shared.live.ops == 0 || shared.poisoned {
            return None;
        }
        let batch = Arc::new(std::mem::take(&mut shared.live));
        shared.frozen = Some(batch.clone());
        Some(batch)
    }

    /// Replaces the frozen batch by `file`, which now contains it, in one step.
    ///
    /// Returns `false` and changes nothing if there is no frozen batch, because a raft snapshot was installed in the
    /// meantime.
    pub fn commit_done(&self, file: Arc<dyn FileView>) -> bool {
        let mut shared = self.shared.write();
        if shared.frozen.is_none() {
            return false;
        }
        let old = (
            shared.frozen.take(),
            std::mem::replace(&mut shared.file, file),
        );
        drop(shared);
        // Free the batch outside the lock, because this takes a while.
        drop(old);
        true
    }

    /// Replaces everything by `file` after a raft snapshot was installed. Returns the old data with its pending changes.
    pub fn replace(&self, file: Arc<dyn FileView>) -> Backend {
        let mut shared = self.shared.write();
        let old = Shared {
            live: std::mem::take(&mut shared.live),
            frozen: shared.frozen.take(),
            file: std::mem::replace(&mut shared.file, file),
            poisoned: shared.poisoned,
        };
        drop(shared);
        Backend {
            shared: Arc::new(RwLock::new(old)),
        }
    }

    /// Replaces the file by `file`, which has the same content, for example after defragmentation.
    pub fn swap_file(&self, file: Arc<dyn FileView>) {
        let old = std::mem::replace(&mut self.shared.write().file, file);
        drop(old);
    }

    /// Returns the number and size of all changes that are not in the file yet, including frozen ones.
    pub fn pending(&self) -> (usize, usize) {
        let shared = self.shared.read();
        let frozen = shared.frozen.as_ref();
        (
            shared.live.ops + frozen.map_or(0, |f| f.ops),
            shared.live.bytes + frozen.map_or(0, |f| f.bytes),
        )
    }

    /// Returns the number and size of the changes since the last freeze.
    pub fn live(&self) -> (usize, usize) {
        let shared = self.shared.read();
        (shared.live.ops, shared.live.bytes)
    }

    /// Returns a consistent view of all data. It copies the live buffer, so do not use it on hot paths.
    pub fn view(&self) -> View {
        let shared = self.shared.read();
        let mut live = Batch::default();
        live.buckets.clone_from(&shared.live.buckets);
        View {
            live,
            frozen: shared.frozen.clone(),
            file: shared.file.clone(),
        }
    }

    /// Returns a consistent view of the keys in one bucket from `from` (inclusive) to `to` (exclusive, optional).
    /// Live changes outside of this range may be missing.
    pub fn view_of(&self, bucket: Bucket, from: &[u8], to: Option<&[u8]>) -> View {
        let shared = self.shared.read();
        let mut live = Batch::default();
        live.buckets[bucket.slot()] = shared.live.buckets[bucket.slot()].copy_of(from, to);
        View {
            live,
            frozen: shared.frozen.clone(),
            file: shared.file.clone(),
        }
    }

    /// Returns the current value of a key.
    ///
    /// # Errors
    /// The file is unreadable or damaged.
    pub fn get(&self, bucket: Bucket, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        let file = {
            let shared = self.shared.read();
            match shared.buffered(bucket, key) {
                Some(change) => return Ok(change),
                None => shared.file.clone(),
            }
        };
        file.get(bucket, key)
    }

    /// Looks up `keys` in the buffers. Returns the file state in which to look up those that were not found.
    pub(crate) fn buffered<K: std::ops::Deref<Target = [u8]>>(
        &self,
        bucket: Bucket,
        keys: impl Iterator<Item = K>,
        found: &mut Vec<Option<Bytes>>,
    ) -> Arc<dyn FileView> {
        let shared = self.shared.read();
        for key in keys {
            found.push(shared.buffered(bucket, &key).flatten());
        }
        shared.file.clone()
    }

    /// Prevents all pending changes from reaching the file.
    pub(crate) fn poison(&self) {
        self.shared.write().poisoned = true;
    }

    /// Whether a write transaction was abandoned after its first change. The process must then stop.
    pub fn is_poisoned(&self) -> bool {
        self.shared.read().poisoned
    }

    /// Size of the file in bytes, with the growth that the buffered changes need.
    pub fn size(&self) -> u64 {
        self.sizes().0
    }

    /// Size of the used part of the file and of the buffered changes, in bytes.
    pub fn size_in_use(&self) -> u64 {
        self.sizes().1
    }

    fn sizes(&self) -> (u64, u64) {
        /// Sizes are whole pages, as those of the file.
        const PAGE_BYTES: usize = 4096;
        let shared = self.shared.read();
        // Only the next commit counts, and only if it frees nothing. Behind a hanging disk the buffer grows, however much is compacted.
        let next = shared.frozen.as_deref().unwrap_or(&shared.live);
        let buffered = if next.is_compacting { 0 } else { next.bytes };
        let in_use = shared.file.size_in_use() + (buffered - buffered % PAGE_BYTES) as u64;
        (shared.file.size().max(in_use), in_use)
    }
}

impl Shared {
    fn buffered(&self, bucket: Bucket, key: &[u8]) -> Option<Change> {
        self.live
            .get(bucket, key)
            .or_else(|| self.frozen.as_ref().and_then(|f| f.get(bucket, key)))
    }
}

/// A consistent, immutable view of the buffers and the file.
pub struct View {
    live: Batch,
    frozen: Option<Arc<Batch>>,
    file: Arc<dyn FileView>,
}

impl View {
    /// Returns the value of a key.
    ///
    /// # Errors
    /// The file is unreadable or damaged.
    pub fn get(&self, bucket: Bucket, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        let buffered = self
            .live
            .get(bucket, key)
            .or_else(|| self.frozen.as_ref().and_then(|f| f.get(bucket, key)));
        match buffered {
            Some(change) => Ok(change),
            None => self.file.get(bucket, key),
        }
    }

    /// Passes every record of a bucket to `decode`, in key order.
    ///
    /// # Errors
    /// The file is unreadable or damaged, or `decode` fails. That error gets the bucket and the key.
    pub fn decode_all(
        &self,
        bucket: Bucket,
        mut decode: impl FnMut(&[u8], &[u8]) -> Result<(), Box<dyn std::error::Error>>,
    ) -> Result<(), ReadError> {
        let mut bad = None;
        self.scan(bucket, &[], None, &mut |key, value| {
            let Err(error) = decode(key, value) else {
                return ControlFlow::Continue(());
            };
            bad = Some(format!("bucket {}, key {key:02x?}: {error}", bucket.name()));
            ControlFlow::Break(())
        })?;
        bad.map_or(Ok(()), |text| Err(ReadError(text)))
    }

    /// Visits the keys from `from` (inclusive) to `to` (exclusive, optional) in key order until `visit` breaks.
    ///
    /// # Errors
    /// The file is unreadable or damaged.
    pub fn scan(
        &self,
        bucket: Bucket,
        from: &[u8],
        to: Option<&[u8]>,
        visit: Visit<'_>,
    ) -> Result<(), ReadError> {
        let nothing = Batch::default();
        let frozen = self.frozen.as_deref().unwrap_or(&nothing);
        let [live, frozen] = [&self.live, frozen].map(|it| &it.buckets[bucket.slot()]);
        let mut changes = overlay(live.range(from, to), frozen.range(from, to)).peekable();
        let mut flow = ControlFlow::Continue(());
        let mut visit_up_to = |key: &[u8], value: &[u8]| {
            while let Some((changed, change)) = changes.next_if(|(next, _)| next[..] <= *key) {
                if let Some(value) = change {
                    visit(&changed, &value)?;
                }
                if changed[..] == *key {
                    return ControlFlow::Continue(());
                }
            }
            visit(key, value)
        };
        self.file.scan(bucket, from, to, &mut |key, value| {
            flow = visit_up_to(key, value);
            flow
        })?;
        while flow.is_continue()
            && let Some((key, change)) = changes.next()
        {
            if let Some(value) = change {
                flow = visit(&key, &value);
            }
        }
        Ok(())
    }

    /// The file below the buffered changes.
    pub(crate) fn file(&self) -> &dyn FileView {
        &*self.file
    }

    /// Size of the file in bytes.
    pub fn size(&self) -> u64 {
        self.file.size()
    }
}
