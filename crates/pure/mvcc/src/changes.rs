//! The buffered changes of one bucket, ordered by key.
//!
//! Nearly all keys are revisions, which arrive in ascending order. They are appended to a list, without the search and
//! the rebalancing of a tree. Only a new key that is not above all others goes into a tree.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::collections::{BTreeMap, btree_map};
use std::iter::Peekable;
use std::ops::Bound;
use std::slice;

use bytes::Bytes;

/// A key in a buffer. Encoded revisions, which are most of the keys, need no allocation.
#[derive(Clone)]
enum BufKey {
    Inline { len: u8, bytes: [u8; INLINE_LEN] },
    Heap(Box<[u8]>),
}

/// Long enough for an encoded revision of 18 bytes, and keeps the enum at 24 bytes.
const INLINE_LEN: usize = 22;

impl BufKey {
    fn new(key: &[u8]) -> Self {
        if key.len() <= INLINE_LEN {
            let mut bytes = [0; INLINE_LEN];
            bytes[..key.len()].copy_from_slice(key);
            BufKey::Inline {
                len: key.len() as u8,
                bytes,
            }
        } else {
            BufKey::Heap(key.into())
        }
    }

    fn get(&self) -> &[u8] {
        match self {
            BufKey::Inline { len, bytes } => &bytes[..usize::from(*len)],
            BufKey::Heap(bytes) => bytes,
        }
    }
}

impl Borrow<[u8]> for BufKey {
    fn borrow(&self) -> &[u8] {
        self.get()
    }
}

impl Ord for BufKey {
    fn cmp(&self, other: &Self) -> Ordering {
        self.get().cmp(other.get())
    }
}
impl PartialOrd for BufKey {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}
impl PartialEq for BufKey {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}
impl Eq for BufKey {}

/// The change of a key: its new value, or `None` if it is deleted.
pub(crate) type Change = Option<Bytes>;

/// The changes of a bucket. Each key is in one of the two parts.
#[derive(Clone, Default)]
pub(crate) struct Changes {
    /// Keys that were above all others in this list when they were added, so it is sorted.
    appended: Vec<(BufKey, Change)>,
    others: BTreeMap<BufKey, Change>,
}

impl Changes {
    /// Replaces the change of `key`.
    pub(crate) fn insert(&mut self, key: &[u8], change: Change) {
        let is_above = self
            .appended
            .last()
            .is_none_or(|(last, _)| last.get() < key);
        if is_above && !self.others.contains_key(key) {
            self.appended.push((BufKey::new(key), change));
            return;
        }
        match self.position(key) {
            Ok(at) => self.appended[at].1 = change,
            Err(_) => {
                self.others.insert(BufKey::new(key), change);
            }
        }
    }

    fn position(&self, key: &[u8]) -> Result<usize, usize> {
        self.appended
            .binary_search_by(|(other, _)| other.get().cmp(key))
    }

    pub(crate) fn get(&self, key: &[u8]) -> Option<&Change> {
        match self.position(key) {
            Ok(at) => Some(&self.appended[at].1),
            Err(_) => self.others.get(key),
        }
    }

    /// Returns all changes in key order.
    pub(crate) fn iter(&self) -> Iter<'_> {
        self.range(&[], None)
    }

    /// Returns the changes of the keys from `from` (inclusive) to `to` (exclusive, optional) in key order.
    pub(crate) fn range(&self, from: &[u8], to: Option<&[u8]>) -> Iter<'_> {
        // An inverted range is empty. `BTreeMap::range` panics if it gets one.
        let to = to.map(|to| to.max(from));
        let (Ok(start) | Err(start)) = self.position(from);
        let (Ok(end) | Err(end)) = match to {
            Some(to) => self.position(to),
            None => Ok(self.appended.len()),
        };
        let upper = to.map_or(Bound::Unbounded, Bound::Excluded);
        Iter {
            appended: self.appended[start..end].iter().peekable(),
            others: self
                .others
                .range::<[u8], _>((Bound::Included(from), upper))
                .peekable(),
        }
    }
}

/// Iterates over changes in key order.
pub(crate) struct Iter<'a> {
    appended: Peekable<slice::Iter<'a, (BufKey, Change)>>,
    others: Peekable<btree_map::Range<'a, BufKey, Change>>,
}

impl<'a> Iterator for Iter<'a> {
    type Item = (&'a [u8], &'a Change);

    fn next(&mut self) -> Option<Self::Item> {
        let other_is_next = match (self.appended.peek(), self.others.peek()) {
            (Some((appended, _)), Some((other, _))) => *other < appended,
            (None, Some(_)) => true,
            (_, None) => false,
        };
        if other_is_next {
            self.others.next().map(|(key, change)| (key.get(), change))
        } else {
            self.appended
                .next()
                .map(|(key, change)| (key.get(), change))
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use bytes::Bytes;

    use super::{Change, Changes};

    #[test]
    fn changes_in_any_order_are_found_and_sorted() {
        let mut changes = Changes::default();
        let mut model: BTreeMap<Vec<u8>, Change> = BTreeMap::new();
        let mut seed = 7_u64;
        let mut next = |below: u64| {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (seed >> 33) % below
        };
        let key = |n: u64| match n % 3 {
            0 => format!("{n:05} is a key that needs its own memory").into_bytes(),
            _ => format!("{n:05}").into_bytes(),
        };
        for step in 0..3000 {
            // Most keys ascend, as revisions do.
            let n = if next(4) == 0 { next(step + 1) } else { step };
            let change = (next(5) != 0).then(|| Bytes::from(step.to_string()));
            changes.insert(&key(n), change.clone());
            model.insert(key(n), change);
        }
        let expected: Vec<_> = model.iter().map(|(k, c)| (&k[..], c)).collect();
        assert_eq!(changes.iter().collect::<Vec<_>>(), expected);
        for _ in 0..300 {
            let (from, to) = (key(next(3100)), key(next(3100)));
            assert_eq!(changes.get(&from), model.get(&from));
            let expected = expected.iter().copied().filter(|(k, _)| *k >= &from[..]);
            let until = expected.clone().filter(|(k, _)| *k < &to[..]);
            assert!(changes.range(&from, Some(&to)).eq(until));
            assert!(changes.range(&from, None).eq(expected));
        }
    }
}
