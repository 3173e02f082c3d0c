//! The buffered changes of one bucket, ordered by key.
//!
//! Nearly all keys are revisions, which arrive in ascending order. They are appended to a list, without the search and
//! the rebalancing of a tree. Only a new key that is not above all others goes into a tree. Tombstones are kept as the deleted keys,
//! and are encoded when they are read.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::{Bound, Deref};
use std::sync::Arc;

use bytes::Bytes;

use crate::pair_encoding::put_tombstone;
use crate::schema::{BucketKey, Revision, RevisionBytes};

/// A key in a buffer. Encoded revisions, which are most of the keys, need no allocation.
#[derive(Clone)]
pub struct BufferKey(KeyBytes);

#[derive(Clone)]
enum KeyBytes {
    Inline { len: u8, bytes: [u8; INLINE_LEN] },
    Heap(Box<[u8]>),
}

/// Long enough for an encoded revision of 18 bytes, and keeps the enum at 24 bytes.
const INLINE_LEN: usize = 22;

impl BufferKey {
    fn new(key: &[u8]) -> Self {
        if key.len() > INLINE_LEN {
            return BufferKey(KeyBytes::Heap(key.into()));
        }
        let (len, mut bytes) = (key.len() as u8, [0; INLINE_LEN]);
        bytes[..key.len()].copy_from_slice(key);
        BufferKey(KeyBytes::Inline { len, bytes })
    }

    fn get(&self) -> &[u8] {
        match &self.0 {
            KeyBytes::Inline { len, bytes } => &bytes[..usize::from(*len)],
            KeyBytes::Heap(bytes) => bytes,
        }
    }
}

impl Deref for BufferKey {
    type Target = [u8];
    fn deref(&self) -> &[u8] {
        self.get()
    }
}

impl Borrow<[u8]> for BufferKey {
    fn borrow(&self) -> &[u8] {
        self.get()
    }
}

impl Ord for BufferKey {
    fn cmp(&self, other: &Self) -> Ordering {
        self.get().cmp(other.get())
    }
}
impl PartialOrd for BufferKey {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}
impl PartialEq for BufferKey {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}
impl Eq for BufferKey {}

/// The change of a key: its new value, or `None` if it is deleted.
pub(crate) type Change = Option<Bytes>;

/// Keys that one revision has deleted, one directly after the other.
#[derive(Clone, Debug)]
pub(crate) struct Deletions {
    pub(crate) revision: i64,
    pub(crate) keys: Vec<Arc<[u8]>>,
}

/// The tombstones of consecutive sub-revisions.
#[derive(Clone)]
pub(crate) struct Tombstones {
    pub(crate) first_sub: usize,
    pub(crate) deletions: Arc<Deletions>,
}

impl Tombstones {
    /// The key in the bucket of the tombstone at this position.
    fn key(&self, position: usize) -> RevisionBytes {
        let sub = (self.first_sub + position) as i64;
        let revision = Revision::new(self.deletions.revision, sub);
        let tombstone = true;
        BucketKey {
            revision,
            tombstone,
        }
        .encode()
    }

    fn is_below(&self, key: &[u8]) -> bool {
        self.key(self.deletions.keys.len() - 1)[..] < *key
    }

    fn change(&self, position: usize) -> Change {
        let mut stored = Vec::new();
        put_tombstone(self.deletions.keys.get(position)?, &mut stored);
        Some(stored.into())
    }
}

/// The changes of a bucket. A key is never in both `appended` and `others`.
#[derive(Clone, Default)]
pub(crate) struct Changes {
    /// Keys that were above all others in this list when they were added, so it is sorted.
    appended: Vec<(BufferKey, Change)>,
    others: BTreeMap<BufferKey, Change>,
    /// Sorted. A change of the same key in one of the other parts is newer.
    tombstones: Vec<Tombstones>,
}

impl Changes {
    /// Replaces the change of `key`.
    pub(crate) fn insert(&mut self, key: &[u8], change: Change) {
        let is_above = self
            .appended
            .last()
            .is_none_or(|(last, _)| last.get() < key);
        if is_above && !self.others.contains_key(key) {
            self.appended.push((BufferKey::new(key), change));
            return;
        }
        match self.position(key) {
            Ok(at) => self.appended[at].1 = change,
            Err(_) => {
                self.others.insert(BufferKey::new(key), change);
            }
        }
    }

    fn position(&self, key: &[u8]) -> Result<usize, usize> {
        self.appended
            .binary_search_by(|(other, _)| other.get().cmp(key))
    }

    /// Adds tombstones that are newer than all others.
    pub(crate) fn push_tombstones(&mut self, tombstones: Tombstones) {
        self.tombstones.push(tombstones);
    }

    pub(crate) fn get(&self, key: &[u8]) -> Option<Change> {
        match self.position(key) {
            Ok(at) => Some(self.appended[at].1.clone()),
            Err(_) => (self.others.get(key).cloned()).or_else(|| self.tombstone(key)),
        }
    }

    fn tombstone(&self, key: &[u8]) -> Option<Change> {
        let list = self.tombstones_within(key, None).next()?;
        let sub = usize::try_from(BucketKey::decode(key).ok()?.revision.sub).ok()?;
        let position = sub.checked_sub(list.first_sub)?;
        (list.key(position)[..] == *key).then(|| list.change(position))
    }

    /// Returns the lists that may have a key from `from` (inclusive) to `to` (exclusive, optional).
    fn tombstones_within(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
    ) -> impl Iterator<Item = &Tombstones> {
        let start = self.tombstones.partition_point(|it| it.is_below(from));
        let lists = self.tombstones[start..].iter();
        lists.take_while(move |it| to.is_none_or(|to| it.key(0)[..] < *to))
    }

    /// Returns the changes from `from` (inclusive) to `to` (exclusive, optional) that are stored one by one.
    fn single(&self, from: &[u8], to: Option<&[u8]>) -> impl Iterator<Item = (BufferKey, Change)> {
        // An inverted range is empty. `BTreeMap::range` panics if it gets one.
        let to = to.map(|to| to.max(from));
        let (Ok(start) | Err(start)) = self.position(from);
        let (Ok(end) | Err(end)) = match to {
            Some(to) => self.position(to),
            None => Ok(self.appended.len()),
        };
        let upper = to.map_or(Bound::Unbounded, Bound::Excluded);
        let others = self.others.range::<[u8], _>((Bound::Included(from), upper));
        let others = others.map(|(key, change)| (key.clone(), change.clone()));
        overlay(self.appended[start..end].iter().cloned(), others)
    }

    /// Returns the changes of the keys from `from` (inclusive) to `to` (exclusive, optional) in key order.
    pub(crate) fn range(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
    ) -> impl Iterator<Item = (BufferKey, Change)> {
        let tombstones = self.tombstones_within(from, to).flat_map(move |list| {
            let keys = (0..list.deletions.keys.len()).map(|at| (at, list.key(at)));
            keys.filter(move |(_, key)| key[..] >= *from && to.is_none_or(|to| key[..] < *to))
                .map(|(at, key)| (BufferKey::new(&key), list.change(at)))
        });
        overlay(self.single(from, to), tombstones)
    }

    /// Returns a copy that has at least the changes from `from` (inclusive) to `to` (exclusive, optional).
    pub(crate) fn copy_of(&self, from: &[u8], to: Option<&[u8]>) -> Changes {
        Changes {
            appended: self.single(from, to).collect(),
            others: BTreeMap::new(),
            tombstones: self.tombstones_within(from, to).cloned().collect(),
        }
    }
}

/// Merges two sequences that are in key order. Where both have a key, the change of `newer` holds.
pub(crate) fn overlay(
    newer: impl Iterator<Item = (BufferKey, Change)>,
    older: impl Iterator<Item = (BufferKey, Change)>,
) -> impl Iterator<Item = (BufferKey, Change)> {
    let (mut newer, mut older) = (newer.peekable(), older.peekable());
    std::iter::from_fn(move || {
        let Some((old, _)) = older.peek() else {
            return newer.next();
        };
        match newer.peek().map(|(new, _)| new.cmp(old)) {
            Some(Ordering::Less) => newer.next(),
            Some(Ordering::Equal) => older.next().and(newer.next()),
            Some(Ordering::Greater) | None => older.next(),
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_in_any_order_are_found_and_sorted() {
        let mut changes = Changes::default();
        let mut model: BTreeMap<Vec<u8>, Change> = BTreeMap::new();
        let mut seed = 7_u64;
        let mut next = |below: u64| {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (seed >> 33) % below
        };
        // Each revision has four sub-revisions, and every other revision deletes.
        let key = |n: u64| {
            let revision = Revision::new((n / 4) as i64, (n % 4) as i64);
            let tombstone = revision.main % 2 == 1;
            let key = BucketKey {
                revision,
                tombstone,
            };
            let needs_memory = n.is_multiple_of(24);
            [&key.encode(), &[0; 9][..9 * usize::from(needs_memory)]].concat()
        };
        for step in (0..3000).step_by(8) {
            for step in step..step + 4 {
                // Most keys ascend, as revisions do.
                let n = if next(4) == 0 { next(step + 1) } else { step };
                let change = (next(5) != 0).then(|| Bytes::from(step.to_string()));
                changes.insert(&key(n), change.clone());
                model.insert(key(n), change);
            }
            let (revision, keys) = ((step / 4 + 1) as i64, vec![b"a"[..].into(); 2]);
            let deletions = Arc::new(Deletions { revision, keys });
            changes.push_tombstones(Tombstones {
                first_sub: 1,
                deletions,
            });
            model.extend([5, 6].map(|n| (key(step + n), Some("\x0a\x01a".into()))));
        }
        for _ in 0..300 {
            let (from, to) = (key(next(3100)), key(next(3100)));
            assert_eq!(changes.get(&from), model.get(&from).cloned());
            for to in [Some(&to[..]), None] {
                let is_within = |key: &[u8]| *key >= from[..] && to.is_none_or(|to| key < to);
                let expected = model.clone().into_iter().filter(|(key, _)| is_within(key));
                let expected = Vec::from_iter(expected);
                for changes in [&changes, &changes.copy_of(&from, to)] {
                    let found = changes.range(&from, to);
                    let found = found.map(|(key, change)| (key.to_vec(), change));
                    assert_eq!(Vec::from_iter(found), expected);
                }
            }
        }
    }
}
