//! The write transaction: collects changes in memory. A transaction dropped without a commit has no effect.

use crate::cursor::{Cursor, Direction};
use crate::error::Error;
use crate::format::{BUCKET_HEADER, MAX_KEY_BYTES, MAX_VALUE_BYTES, Meta};
use crate::freelist::Run;
use crate::page::Kind;
use crate::read::Visit;
use crate::rebuild::{Action, NewRoot, Rebuild, TreeOp};
use crate::shared::{Inner, Pin};
use crate::tree::{Found, Root, find, parse_bucket};
use crate::write_out::CommitStats;
use bytes::{Bytes, BytesMut};
use ferrite_injected_bugs::injected_bug;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, ControlFlow, Deref};
use std::sync::Arc;

/// Default fill ratio of a page after a split.
const FILL_DEFAULT: f64 = 0.5;

/// An uncommitted change of a key in a bucket.
enum Op {
    Put(Bytes),
    Delete,
    /// A bucket that was opened for writing. It may be unchanged.
    Bucket(Box<BucketState>),
    DropBucket,
}

/// A bucket in this transaction: its tree on disk and the changes to it.
struct BucketState {
    root: Root,
    sequence: u64,
    /// Whether the bucket is new or its sequence changed.
    header_changed: bool,
    ops: BTreeMap<Bytes, Op>,
    /// Names that changed between key and bucket. The old element was deleted before the name was used again.
    kind_changed: BTreeSet<Bytes>,
    fill: f64,
}

impl BucketState {
    fn loaded(root: Root, sequence: u64) -> BucketState {
        BucketState {
            root,
            sequence,
            header_changed: false,
            ops: BTreeMap::new(),
            kind_changed: BTreeSet::new(),
            fill: FILL_DEFAULT,
        }
    }
}

/// What a transaction has written before its commit.
#[derive(Default)]
pub(crate) struct Written {
    pub runs: Vec<Run>,
    pub checksums: Vec<(u64, u32)>,
    pub stats: CommitStats,
}

/// The write transaction of a database. There is only one at a time. Dropping it discards all changes.
pub struct WriteTx {
    /// The last commit, with the changes whose pages are written.
    pub(crate) pin: Pin,
    /// The last commit.
    pub(crate) base: Meta,
    root: BucketState,
    /// The pages that the transaction has freed so far.
    pub(crate) freed: Vec<Run>,
    pub(crate) written: Written,
}

impl std::fmt::Debug for WriteTx {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("WriteTx")
            .field("base_txid", &self.pin.meta.txid)
            .finish_non_exhaustive()
    }
}

/// A bucket of a [`WriteTx`]. It may be nested.
pub struct BucketMut<'a> {
    pin: &'a Pin,
    freed: &'a mut Vec<Run>,
    state: &'a mut BucketState,
}

impl std::fmt::Debug for BucketMut<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BucketMut").finish_non_exhaustive()
    }
}

fn check_key(key: &[u8]) -> Result<(), Error> {
    match key.len() {
        0 => Err(Error::KeyEmpty),
        len if len > MAX_KEY_BYTES => Err(Error::KeyTooLarge { len }),
        _ => Ok(()),
    }
}

fn check_value(value: &[u8]) -> Result<(), Error> {
    match value.len() {
        len if len > MAX_VALUE_BYTES => Err(Error::ValueTooLarge { len }),
        _ => Ok(()),
    }
}

fn missing(name: &[u8]) -> Error {
    Error::BucketMissing {
        name: name.to_vec(),
    }
}

fn incompatible(key: &[u8], is: &'static str, wanted: &'static str) -> Error {
    Error::Incompatible {
        key: key.to_vec(),
        is,
        wanted,
    }
}

impl BucketMut<'_> {
    /// Sets `key` to `value`. The commit fails if `key` is a bucket.
    ///
    /// # Errors
    /// [`Error::KeyEmpty`], [`Error::KeyTooLarge`], [`Error::ValueTooLarge`], [`Error::Incompatible`].
    pub fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), Error> {
        check_key(key)?;
        check_value(value)?;
        self.change(key, Op::Put(Bytes::copy_from_slice(value)))
    }

    /// Deletes `key` if it exists.
    ///
    /// # Errors
    /// [`Error::Incompatible`] if it is a bucket that this transaction has opened. For other buckets, the commit
    /// fails.
    pub fn delete(&mut self, key: &[u8]) -> Result<(), Error> {
        if check_key(key).is_err() {
            return Ok(());
        }
        self.change(key, Op::Delete)
    }

    /// Sets each key to its value, or deletes it if it has none. Does the same as [`BucketMut::put`] and
    /// [`BucketMut::delete`], but takes less time if the keys are in ascending order and the bucket has no other changes.
    ///
    /// # Errors
    /// See [`BucketMut::put`].
    pub fn change_all(
        &mut self,
        changes: impl IntoIterator<Item = (impl Deref<Target = [u8]>, Option<Bytes>)>,
    ) -> Result<(), Error> {
        let mut keys = BytesMut::new();
        let mut ops = Vec::new();
        for (key, value) in changes {
            let op = match value {
                Some(value) => {
                    check_key(&key)?;
                    check_value(&value)?;
                    Op::Put(value)
                }
                None if check_key(&key).is_err() => continue,
                None => Op::Delete,
            };
            keys.extend_from_slice(&key);
            ops.push((key.len(), op));
        }
        let mut keys = keys.freeze();
        let ops = ops.into_iter().map(|(len, op)| (keys.split_to(len), op));
        if self.state.ops.is_empty() {
            // Builds the map without a search for each key.
            self.state.ops = ops.collect();
            return Ok(());
        }
        for (key, op) in ops {
            self.change(&key, op)?;
        }
        Ok(())
    }

    fn change(&mut self, key: &[u8], op: Op) -> Result<(), Error> {
        match self.state.ops.get_mut(key) {
            Some(Op::Bucket(_)) => Err(incompatible(key, "bucket", "key")),
            Some(Op::DropBucket) if matches!(op, Op::Delete) => Ok(()),
            Some(old) => {
                if matches!(old, Op::DropBucket) {
                    self.state.kind_changed.insert(Bytes::copy_from_slice(key));
                }
                *old = op;
                Ok(())
            }
            None => {
                self.state.ops.insert(Bytes::copy_from_slice(key), op);
                Ok(())
            }
        }
    }

    /// Returns the value of `key`, including changes of this transaction; `None` if the key does not exist or is a
    /// bucket.
    ///
    /// # Errors
    /// An I/O error or damage.
    pub fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        match self.state.ops.get(key) {
            Some(Op::Put(value)) => Ok(Some(value.clone())),
            Some(_) => Ok(None),
            None => Ok(match find(self.pin, &self.state.root, key)? {
                Found::Value(page, i) => Some(Bytes::copy_from_slice(page.sound_value(i)?)),
                _ => None,
            }),
        }
    }

    /// Whether `key` has a value apart from the changes in memory. A lost value counts.
    ///
    /// # Errors
    /// An I/O error or damage.
    pub fn contains(&self, key: &[u8]) -> Result<bool, Error> {
        Ok(matches!(
            find(self.pin, &self.state.root, key)?,
            Found::Value(..)
        ))
    }

    /// Like [`crate::Bucket::scan`], but includes changes of this transaction.
    ///
    /// # Errors
    /// An I/O error or damage.
    pub fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: Visit<'_>) -> Result<(), Error> {
        self.scan_merged(from, to, Direction::Forward, visit)
    }

    /// Like [`BucketMut::scan`], but in descending order.
    ///
    /// # Errors
    /// An I/O error or damage.
    pub fn scan_reverse(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: Visit<'_>,
    ) -> Result<(), Error> {
        self.scan_merged(from, to, Direction::Backward, visit)
    }

    fn scan_merged(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        direction: Direction,
        visit: Visit<'_>,
    ) -> Result<(), Error> {
        if to.is_some_and(|to| to <= from) {
            return Ok(());
        }
        let upper = to.map_or(Bound::Unbounded, Bound::Excluded);
        let mut over = self
            .state
            .ops
            .range::<[u8], _>((Bound::Included(from), upper));
        let mut step = || match direction {
            Direction::Forward => over.next(),
            Direction::Backward => over.next_back(),
        };
        let mut own = step();
        let mut base = match direction {
            Direction::Forward => Cursor::at_or_after(self.pin, &self.state.root, from)?,
            Direction::Backward => Cursor::before(self.pin, &self.state.root, to)?,
        };
        loop {
            let stored = base.current().filter(|(page, i)| match direction {
                Direction::Forward => to.is_none_or(|to| page.key(*i) < to),
                Direction::Backward => page.key(*i) >= from,
            });
            let order = match (&stored, &own) {
                (None, None) => return Ok(()),
                (Some(_), None) => std::cmp::Ordering::Less,
                (None, Some(_)) => std::cmp::Ordering::Greater,
                (Some((page, i)), Some((key, _))) => {
                    let order = page.key(*i).cmp(key.as_ref());
                    match direction {
                        Direction::Forward => order,
                        Direction::Backward => order.reverse(),
                    }
                }
            };
            let flow = match (order, stored, own) {
                (std::cmp::Ordering::Less, Some((page, i)), _) if !page.is_bucket(i) => {
                    visit(page.key(i), page.sound_value(i)?)
                }
                (std::cmp::Ordering::Less, ..) => ControlFlow::Continue(()),
                // A change in this transaction overrides the stored value of the key.
                (_, _, Some((key, Op::Put(value)))) => visit(key, value),
                _ => ControlFlow::Continue(()),
            };
            if flow.is_break() {
                return Ok(());
            }
            if order.is_ge() {
                own = step();
            }
            if order.is_le() {
                base.advance(direction)?;
            }
        }
    }

    /// The bucket's sequence counter.
    pub fn sequence(&self) -> u64 {
        self.state.sequence
    }

    /// Sets the sequence counter.
    pub fn set_sequence(&mut self, sequence: u64) {
        self.state.sequence = sequence;
        self.state.header_changed = true;
    }

    /// Sets the fill ratio of pages after a split in this transaction: 0.1 to 1.0, by default 0.5. Use 1.0
    /// if keys are appended in order: leaves then also get the length that needs little padding.
    pub fn set_fill_percent(&mut self, fill: f64) {
        self.state.fill = fill.clamp(0.1, 1.0);
    }

    /// Opens the nested bucket `name` for changes; returns whether it exists.
    fn open_child(&mut self, name: &[u8]) -> Result<bool, Error> {
        match self.state.ops.get(name) {
            Some(Op::Bucket(_)) => return Ok(true),
            Some(Op::Put(_)) => return Err(incompatible(name, "key", "bucket")),
            Some(Op::Delete | Op::DropBucket) => return Ok(false),
            None => {}
        }
        match find(self.pin, &self.state.root, name)? {
            Found::Nothing => Ok(false),
            Found::Value(..) => Err(incompatible(name, "key", "bucket")),
            Found::Bucket(root, sequence) => {
                let child = Box::new(BucketState::loaded(root, sequence));
                self.state
                    .ops
                    .insert(Bytes::copy_from_slice(name), Op::Bucket(child));
                Ok(true)
            }
        }
    }

    /// Returns the nested bucket `name`.
    ///
    /// # Errors
    /// [`Error::BucketMissing`], [`Error::Incompatible`].
    pub fn bucket_mut(&mut self, name: &[u8]) -> Result<BucketMut<'_>, Error> {
        self.open_child(name)?;
        match self.state.ops.get_mut(name) {
            Some(Op::Bucket(state)) => Ok(BucketMut {
                pin: self.pin,
                freed: self.freed,
                state,
            }),
            _ => Err(missing(name)),
        }
    }

    /// Returns the nested bucket `name` and creates it if necessary.
    ///
    /// # Errors
    /// [`Error::KeyEmpty`], [`Error::KeyTooLarge`], [`Error::Incompatible`].
    pub fn create_bucket_if_missing(&mut self, name: &[u8]) -> Result<BucketMut<'_>, Error> {
        check_key(name)?;
        if !self.open_child(name)? {
            let fresh = self.state.kind_changed.contains(name);
            if !fresh && matches!(self.state.ops.get(name), Some(Op::Delete)) {
                match find(self.pin, &self.state.root, name)? {
                    Found::Nothing => {}
                    Found::Value(..) => {
                        self.state.kind_changed.insert(Bytes::copy_from_slice(name));
                    }
                    Found::Bucket(..) => return Err(incompatible(name, "bucket", "key")),
                }
            }
            let mut child = BucketState::loaded(Root::Empty, 0);
            child.header_changed = true;
            self.state
                .ops
                .insert(Bytes::copy_from_slice(name), Op::Bucket(Box::new(child)));
        }
        self.bucket_mut(name)
    }

    /// Deletes the nested bucket `name` and its content.
    ///
    /// # Errors
    /// [`Error::BucketMissing`], [`Error::Incompatible`], I/O errors and damage.
    pub fn delete_bucket(&mut self, name: &[u8]) -> Result<(), Error> {
        if !self.open_child(name)? {
            return Err(missing(name));
        }
        let mut freed = Vec::new();
        if let Some(Op::Bucket(child)) = self.state.ops.get(name) {
            free_bucket(self.pin, &child.root, Some(child), &mut freed)?;
        }
        self.freed.append(&mut freed);
        self.state
            .ops
            .insert(Bytes::copy_from_slice(name), Op::DropBucket);
        Ok(())
    }
}

/// Records all pages of a bucket and its nested buckets as freed. Buckets that the transaction has already deleted
/// (`over`) were recorded before.
fn free_bucket(
    pin: &Pin,
    root: &Root,
    over: Option<&BucketState>,
    freed: &mut Vec<Run>,
) -> Result<(), Error> {
    let Root::Page(root) = root else {
        return Ok(());
    };
    let mut todo = vec![*root];
    while let Some(id) = todo.pop() {
        let page = pin.page(id)?;
        freed.push((id, page.span()));
        if freed.len() as u64 > pin.meta.high_water {
            return Err(Error::damage(id, "more references than pages: a loop"));
        }
        if page.kind() == Kind::Branch {
            todo.extend((0..page.count()).map(|i| page.child(i)));
            continue;
        }
        for i in (0..page.count()).filter(|&i| page.is_bucket(i)) {
            let (mut nested, _) = parse_bucket(page.value_slice(i), id)?;
            let mut nested_over = None;
            match over.and_then(|o| o.ops.get(page.key(i))) {
                Some(Op::Bucket(state)) => {
                    nested = state.root.clone();
                    nested_over = Some(&**state);
                }
                Some(Op::DropBucket) => continue,
                // The element was a bucket that was deleted before its name was used for a key, so its pages are
                // already recorded.
                Some(_) if over.is_some_and(|o| o.kind_changed.contains(page.key(i))) => continue,
                _ => {}
            }
            free_bucket(pin, &nested, nested_over, freed)?;
        }
    }
    Ok(())
}

impl WriteTx {
    pub(crate) fn begin(inner: &Arc<Inner>) -> Result<WriteTx, Error> {
        if inner.read_only {
            return Err(Error::ReadOnly);
        }
        let mut state = inner.state.lock();
        loop {
            if let Some(e) = &state.failed {
                return Err(e.clone());
            }
            if !state.writing {
                break;
            }
            inner.writer_done.wait(&mut state);
        }
        state.writing = true;
        // Pages freed by commit N can be reused when no reader of an earlier commit needs them. Commit N itself is
        // durable, because it is not later than the last commit.
        let readers = state.readers.keys().copied();
        let readers = readers
            .filter(|_| !injected_bug!("reuse-under-readers"))
            .collect();
        let pin = Pin::writer(inner, &state);
        let meta = pin.meta;
        drop(state);
        inner.allocator.lock().free.release(&readers);
        Ok(WriteTx {
            pin,
            root: BucketState::loaded(Root::Page(meta.root), meta.sequence),
            base: meta,
            freed: Vec::new(),
            written: Written::default(),
        })
    }

    fn top(&mut self) -> BucketMut<'_> {
        BucketMut {
            pin: &self.pin,
            freed: &mut self.freed,
            state: &mut self.root,
        }
    }

    /// Returns the top-level bucket `name`.
    ///
    /// # Errors
    /// [`Error::BucketMissing`].
    pub fn bucket_mut(&mut self, name: &[u8]) -> Result<BucketMut<'_>, Error> {
        self.top().open_child(name)?;
        match self.root.ops.get_mut(name) {
            Some(Op::Bucket(state)) => Ok(BucketMut {
                pin: &self.pin,
                freed: &mut self.freed,
                state,
            }),
            _ => Err(missing(name)),
        }
    }

    /// Returns the top-level bucket `name` and creates it if necessary.
    ///
    /// # Errors
    /// [`Error::KeyEmpty`], [`Error::KeyTooLarge`].
    pub fn create_bucket_if_missing(&mut self, name: &[u8]) -> Result<BucketMut<'_>, Error> {
        self.top().create_bucket_if_missing(name)?;
        self.bucket_mut(name)
    }

    /// Deletes the top-level bucket `name` and its content.
    ///
    /// # Errors
    /// [`Error::BucketMissing`], I/O errors and damage.
    pub fn delete_bucket(&mut self, name: &[u8]) -> Result<(), Error> {
        self.top().delete_bucket(name)
    }

    /// Calls [`BucketMut::put`] on the top-level bucket `bucket`.
    ///
    /// # Errors
    /// The same as for [`BucketMut::put`], and [`Error::BucketMissing`].
    pub fn put(&mut self, bucket: &[u8], key: &[u8], value: &[u8]) -> Result<(), Error> {
        self.bucket_mut(bucket)?.put(key, value)
    }

    /// Calls [`BucketMut::delete`] on the top-level bucket `bucket`.
    ///
    /// # Errors
    /// The same as for [`BucketMut::delete`], and [`Error::BucketMissing`].
    pub fn delete(&mut self, bucket: &[u8], key: &[u8]) -> Result<(), Error> {
        self.bucket_mut(bucket)?.delete(key)
    }

    /// Calls [`BucketMut::get`] on the top-level bucket `bucket`.
    ///
    /// # Errors
    /// The same as for [`BucketMut::get`], and [`Error::BucketMissing`].
    pub fn get(&mut self, bucket: &[u8], key: &[u8]) -> Result<Option<Bytes>, Error> {
        self.bucket_mut(bucket)?.get(key)
    }

    /// Whether the transaction has changes.
    pub fn is_changed(&self) -> bool {
        fn changed(state: &BucketState) -> bool {
            state.header_changed
                || state.ops.values().any(|op| match op {
                    Op::Bucket(child) => changed(child),
                    _ => true,
                })
        }
        changed(&self.root) || !self.written.runs.is_empty()
    }

    /// Encodes the changes in memory into new pages. Returns these, and the meta record of a commit with them.
    pub(crate) fn rebuild(&mut self) -> Result<(Rebuild<'_>, Meta), Error> {
        let mut rebuild = Rebuild::new(&self.pin, std::mem::take(&mut self.freed));
        let mut meta = self.pin.meta;
        meta.sequence = self.root.sequence;
        let state = std::mem::replace(&mut self.root, BucketState::loaded(Root::Empty, 0));
        if let Some((NewRoot::Page(id), _)) = flush(&mut rebuild, state, false)? {
            meta.root = id;
        }
        meta.high_water = rebuild.high_water;
        self.root = BucketState::loaded(Root::Page(meta.root), meta.sequence);
        Ok((rebuild, meta))
    }
}

impl Drop for WriteTx {
    fn drop(&mut self) {
        let inner = &self.pin.inner;
        let mut allocator = inner.allocator.lock();
        for run in std::mem::take(&mut allocator.allocated) {
            allocator.free.insert(run);
        }
        drop(allocator);
        inner.state.lock().writing = false;
        inner.writer_done.notify_one();
    }
}

/// Applies the changes of a bucket, nested buckets first. Returns the new root and the sequence, or `None` if nothing
/// changed.
fn flush(
    rebuild: &mut Rebuild<'_>,
    state: BucketState,
    may_inline: bool,
) -> Result<Option<(NewRoot, u64)>, Error> {
    let mut ops = Vec::with_capacity(state.ops.len());
    for (key, op) in state.ops {
        let action = match op {
            Op::Put(value) => Action::Put(value),
            Op::Delete => Action::Delete,
            Op::DropBucket => Action::DropBucket,
            Op::Bucket(child) => match flush(rebuild, *child, true)? {
                Some((root, sequence)) => Action::PutBucket(bucket_value(&root, sequence)),
                None => continue,
            },
        };
        let allows_kind_change = state.kind_changed.contains(&key);
        ops.push(TreeOp {
            key,
            action,
            allows_kind_change,
        });
    }
    let root = rebuild.apply(&state.root, &ops, state.fill, may_inline)?;
    Ok(match (root, state.header_changed) {
        (Some(root), _) => Some((root, state.sequence)),
        (None, false) => None,
        (None, true) => {
            let root = match state.root {
                Root::Page(id) => NewRoot::Page(id),
                Root::Inline(page) => NewRoot::Inline(page.raw().to_vec()),
                Root::Empty => return Ok(None),
            };
            Some((root, state.sequence))
        }
    })
}

fn bucket_value(root: &NewRoot, sequence: u64) -> Bytes {
    let (id, inline): (u64, &[u8]) = match root {
        NewRoot::Page(id) => (*id, &[]),
        NewRoot::Inline(page) => (0, page),
    };
    let mut value = Vec::with_capacity(BUCKET_HEADER + inline.len());
    value.extend_from_slice(&id.to_le_bytes());
    value.extend_from_slice(&sequence.to_le_bytes());
    value.extend_from_slice(inline);
    value.into()
}
