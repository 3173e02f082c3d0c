//! A short sorted list that is searched with few cache misses: one node of the key tree.
//!
//! A search compares eight bytes of each key, those after the list's common prefix. They are stored together, while
//! each key has its own memory, which is rarely in the processor's cache. These bytes are equal for many keys if the list
//! spans two directories, such as two namespaces of Kubernetes. Then the [`forks`] of those keys decide.

use crate::forks::{self, Fork, common_prefix};

/// The capacity of a list grows by this number of items. A small step wastes little memory.
const CAPACITY_STEP: usize = 64;

/// An item of a [`SortedList`].
pub(crate) trait Keyed {
    fn key(&self) -> &[u8];
}

/// Items with different keys, in ascending order. The key of an item must not change while it is in the list.
pub(crate) struct SortedList<T> {
    items: Vec<T>,
    /// For each key: the eight bytes after the first `skip` bytes, as a number.
    heads: Vec<u64>,
    /// For each key: its fork with the next key. It is valid only if their heads are equal.
    forks: Vec<Fork>,
    /// Length of the keys' common prefix.
    skip: usize,
}

impl<T> std::ops::Deref for SortedList<T> {
    type Target = [T];

    fn deref(&self) -> &[T] {
        &self.items
    }
}

impl<T> std::ops::DerefMut for SortedList<T> {
    fn deref_mut(&mut self) -> &mut [T] {
        &mut self.items
    }
}

impl<T: Keyed> SortedList<T> {
    pub(crate) fn new(items: Vec<T>) -> Self {
        let mut list = SortedList {
            items,
            heads: Vec::new(),
            forks: Vec::new(),
            skip: 0,
        };
        list.rebuild();
        list
    }

    fn rebuild(&mut self) {
        let skip = match (self.items.first(), self.items.last()) {
            (Some(first), Some(last)) => common_prefix(first.key(), last.key()),
            _ => 0,
        };
        self.skip = skip;
        self.heads = Vec::with_capacity(self.items.capacity());
        self.heads
            .extend(self.items.iter().map(|item| head(item.key(), skip)));
        self.forks = Vec::with_capacity(self.items.capacity());
        self.forks.resize(self.items.len(), Fork::default());
        (0..self.items.len()).for_each(|at| self.update_fork(at));
    }

    /// Returns the position of `key`, or the position where it would be inserted.
    pub(crate) fn search(&self, key: &[u8]) -> Result<usize, usize> {
        let wanted = head(key, self.skip);
        let at = below(&self.heads, wanted);
        let same = match self.heads.get(at + 1) == Some(&wanted) {
            true => self.heads[at..].partition_point(|&head| head == wanted),
            false => usize::from(self.heads.get(at) == Some(&wanted)),
        };
        let forks = &self.forks[at..at + same.saturating_sub(1)];
        if forks.iter().copied().max() == Some(Fork::FAR) {
            return self.items.binary_search_by(|item| item.key().cmp(key));
        }
        let closest = forks::closest(forks, key);
        let Some(near) = self.items.get(at + closest).or(self.items.last()) else {
            return Err(0);
        };
        // The heads are only comparable for keys with the common prefix. Any item shows what the prefix is.
        if near.key().get(..self.skip) != key.get(..self.skip) {
            return Err(if key < near.key() {
                0
            } else {
                self.items.len()
            });
        }
        if same == 0 {
            return Err(at);
        }
        match forks::locate(forks, key, closest, near.key()) {
            Ok(position) => Ok(at + position),
            Err(position) => Err(at + position),
        }
    }

    /// Computes the fork of the key at `at` and the next one, if their heads are equal.
    fn update_fork(&mut self, at: usize) {
        if self.heads.get(at + 1) == Some(&self.heads[at]) {
            self.forks[at] = Fork::between(self.items[at].key(), self.items[at + 1].key());
        }
    }

    pub(crate) fn insert(&mut self, at: usize, item: T) {
        if self.items.len() == self.items.capacity() {
            self.items.reserve_exact(CAPACITY_STEP);
            self.heads.reserve_exact(CAPACITY_STEP);
            self.forks.reserve_exact(CAPACITY_STEP);
        }
        let first = self.items.first();
        let has_prefix =
            first.is_some_and(|first| item.key().starts_with(&first.key()[..self.skip]));
        self.heads.insert(at, head(item.key(), self.skip));
        self.items.insert(at, item);
        self.forks.insert(at, Fork::default());
        match has_prefix {
            true => (at.saturating_sub(1)..=at).for_each(|at| self.update_fork(at)),
            false => self.rebuild(),
        }
    }

    pub(crate) fn remove(&mut self, at: usize) -> T {
        self.heads.remove(at);
        let fork = self.forks.remove(at);
        if let Some(before) = self.forks[..at].last_mut() {
            *before = fork.min(*before);
        }
        self.items.remove(at)
    }

    /// Moves the items from position `at` on into a new list.
    pub(crate) fn split_off(&mut self, at: usize) -> Self {
        let tail = self.items.split_off(at);
        self.items.shrink_to(at + CAPACITY_STEP);
        self.rebuild();
        SortedList::new(tail)
    }

    /// Adds the items of a list whose keys are all greater.
    pub(crate) fn append(&mut self, other: Self) {
        self.items.extend(other.items);
        self.rebuild();
    }
}

/// Returns how many of the sorted `heads` are less than `wanted`. First compares one value of each cache line: unlike
/// in a binary search, these loads do not depend on each other.
fn below(heads: &[u64], wanted: u64) -> usize {
    const LINE: usize = 8;
    let (lines, _) = heads.as_chunks::<LINE>();
    let whole = lines.iter().filter(|[.., last]| *last < wanted).count();
    let rest = heads.get(whole * LINE..).unwrap_or_default();
    let rest = rest.iter().take(LINE);
    whole * LINE + rest.filter(|&&h| h < wanted).count()
}

/// Returns the eight bytes after the first `skip` bytes as a number, padded with zeros. If two numbers differ, they
/// have the same order as their keys.
fn head(key: &[u8], skip: usize) -> u64 {
    let rest = key.get(skip..).unwrap_or_default();
    match rest.first_chunk::<8>() {
        Some(bytes) => u64::from_be_bytes(*bytes),
        None => {
            let mut bytes = [0; 8];
            bytes[..rest.len()].copy_from_slice(rest);
            u64::from_be_bytes(bytes)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Keyed for Vec<u8> {
        fn key(&self) -> &[u8] {
            self
        }
    }

    #[test]
    fn a_search_equals_a_binary_search() {
        // These give keys with equal heads, keys that extend others by zeros, and keys that differ around `Fork::FAR`.
        let directories = [(0, 0), (0, 9), (1, 7), (1, 20), (255, 4094)];
        let mut next = crate::seeded_numbers(1);
        let mut below = |bound: usize| next() as usize % bound;
        let mut list = SortedList::new(Vec::new());
        for _ in 0..100_000 {
            let (byte, length) = directories[below(5)];
            let mut key = vec![byte; length];
            key.extend((0..below(4)).map(|_| [0, 1, 128, 255][below(4)]));
            assert_eq!(list.search(&key), list.binary_search(&key), "{key:?}");
            match list.search(&key) {
                Ok(at) => drop(list.remove(at)),
                Err(at) => list.insert(at, key),
            }
            if below(200) == 0 {
                let tail = list.split_off(below(list.len() + 1));
                list = if below(2) == 0 { tail } else { list };
            }
        }
    }
}
