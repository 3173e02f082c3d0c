//! The in-memory index: the revisions of each key, ordered by key, and the queue of revisions that a compaction can
//! remove.
//!
//! The keys are in sorted leaves below a single sorted list of separators. Each leaf counts its existing keys, so
//! that a range can be counted without visiting its keys. A key with one revision, which is the usual case, needs
//! no allocation except for the key itself. The index must never hold a slice of a request, which would keep the
//! request's buffer in memory.

use std::collections::VecDeque;
use std::sync::Arc;

use ferrite_injected_bugs::injected_bug;

use crate::prefix_sizes::PrefixSizes;
use crate::schema::BucketKey;
use crate::version::{StoredLength, Version};

/// Maximum number of keys in a leaf. An insertion moves half of them (7 KiB), a split moves the separators.
const LEAF_MAX: usize = 256;
/// A leaf with fewer keys is merged with its neighbour.
const LEAF_MIN: usize = LEAF_MAX / 4;
/// The capacity of a leaf grows by this number of keys. A small step wastes little memory.
const LEAF_STEP: usize = 64;

/// A key range, as etcd defines it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyRange<'a> {
    /// A single key.
    Key(&'a [u8]),
    /// Keys from the first (inclusive) to the second (exclusive).
    Until(&'a [u8], &'a [u8]),
    /// This key and all after it.
    From(&'a [u8]),
}

impl<'a> KeyRange<'a> {
    /// Creates a range from a request. An empty `range_end` means a single key, a single zero byte means no upper
    /// bound.
    pub(crate) fn new(key: &'a [u8], range_end: &'a [u8]) -> Self {
        match range_end {
            [] => KeyRange::Key(key),
            [0] => KeyRange::From(key),
            end => KeyRange::Until(key, end),
        }
    }

    fn start(self) -> &'a [u8] {
        match self {
            KeyRange::Key(key) | KeyRange::Until(key, _) | KeyRange::From(key) => key,
        }
    }

    fn is_past(self, key: &[u8]) -> bool {
        match self {
            KeyRange::Key(only) => key != only,
            KeyRange::Until(_, end) => key >= end,
            KeyRange::From(_) => false,
        }
    }
}

/// A walk continues strictly after this key.
pub(crate) type Resume = Option<Arc<[u8]>>;

struct Entry {
    key: Arc<[u8]>,
    newest: Version,
    older: Option<Box<Older>>,
}

/// Older versions of a key, oldest first. For most keys there are none, which costs only a pointer.
#[derive(Default)]
struct Older(VecDeque<Version>);

const _: () = assert!(size_of::<Entry>() == 56);

impl Entry {
    /// Returns the newest version at or before main revision `at`. It may be a tombstone.
    fn at(&self, at: i64) -> Option<&Version> {
        if self.newest.main <= at {
            return Some(&self.newest);
        }
        let older = &self.older.as_deref()?.0;
        let after = older.partition_point(|v| v.main <= at);
        older.get(after.checked_sub(1)?)
    }

    fn push(&mut self, next: Version) {
        assert!(
            (self.newest.main, self.newest.sub) < (next.main, next.sub),
            "revision {}.{} of a key does not follow {}.{}",
            next.main,
            next.sub,
            self.newest.main,
            self.newest.sub
        );
        let old = std::mem::replace(&mut self.newest, next);
        let older = &mut self.older.get_or_insert_default().0;
        if older.len() == older.capacity() {
            // Most keys have only one or two older versions: start with one instead of four.
            older.reserve_exact(older.len().max(1));
        }
        older.push_back(old);
    }
}

/// A leaf with sorted keys. A search compares eight bytes of each key, those after the leaf's common prefix. They are
/// stored together, while each key has its own memory, which is rarely in the CPU cache.
#[derive(Default)]
struct Leaf {
    entries: Vec<Entry>,
    /// For each key: the eight bytes after the first `skip` bytes, as a number.
    heads: Vec<u64>,
    /// Length of the keys' common prefix.
    skip: usize,
}

impl Leaf {
    fn new(entries: Vec<Entry>) -> Self {
        let mut leaf = Leaf {
            entries,
            ..Leaf::default()
        };
        leaf.rebuild();
        leaf
    }

    fn rebuild(&mut self) {
        self.skip = match (self.entries.first(), self.entries.last()) {
            (Some(first), Some(last)) => common(&first.key, &last.key),
            _ => 0,
        };
        self.refill();
    }

    fn refill(&mut self) {
        self.heads.clear();
        self.heads.reserve_exact(self.entries.len());
        let skip = self.skip;
        self.heads
            .extend(self.entries.iter().map(|e| head(&e.key, skip)));
    }

    fn search(&self, key: &[u8]) -> Result<usize, usize> {
        let wanted = head(key, self.skip);
        let mut at = below(&self.heads, wanted);
        // The heads are only comparable for keys with the common prefix. Any entry shows what the prefix is.
        let Some(near) = self.entries.get(at).or(self.entries.last()) else {
            return Err(0);
        };
        if common(key, &near.key) < self.skip {
            return Err(if *key < near.key[..] {
                0
            } else {
                self.entries.len()
            });
        }
        let same = self.heads[at..]
            .iter()
            .take_while(|&&h| h == wanted)
            .count();
        match self.entries[at..at + same].binary_search_by(|e| e.key[..].cmp(key)) {
            Ok(position) => {
                at += position;
                Ok(at)
            }
            Err(position) => Err(at + position),
        }
    }

    fn insert(&mut self, at: usize, entry: Entry) {
        if self.entries.len() == self.entries.capacity() {
            self.entries.reserve_exact(LEAF_STEP);
            self.heads.reserve_exact(LEAF_STEP);
        }
        let shared = match self.entries.first() {
            Some(first) => common(&first.key, &entry.key),
            None => entry.key.len(),
        };
        if self.entries.is_empty() || shared < self.skip {
            self.skip = shared;
            self.entries.insert(at, entry);
            self.refill();
        } else {
            self.heads.insert(at, head(&entry.key, self.skip));
            self.entries.insert(at, entry);
        }
    }

    fn remove(&mut self, at: usize) {
        self.entries.remove(at);
        self.heads.remove(at);
    }
}

/// Returns how many of the sorted `heads` are less than `wanted`. First compares one value of each cache line: unlike
/// in a binary search, these loads do not depend on each other.
fn below(heads: &[u64], wanted: u64) -> usize {
    const LINE: usize = 8;
    let whole = heads
        .chunks_exact(LINE)
        .filter(|line| line.last().is_some_and(|&h| h < wanted))
        .count();
    let rest = heads.get(whole * LINE..).unwrap_or_default();
    let rest = rest.iter().take(LINE);
    whole * LINE + rest.filter(|&&h| h < wanted).count()
}

/// Length of the common prefix.
fn common(a: &[u8], b: &[u8]) -> usize {
    a.iter().zip(b).take_while(|(a, b)| a == b).count()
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

/// A version that a compaction can remove.
struct Garbage {
    /// Main revision from which on a compaction can remove it.
    at: i64,
    key: Arc<[u8]>,
}

/// The index of all keys.
#[derive(Default)]
pub(crate) struct Index {
    leaves: Vec<Leaf>,
    /// For each leaf: a key that is not above its first key, but above the last key of the previous leaf. The first
    /// leaf takes all keys below the second separator. So its separator may be out of order, and only shows the common prefix.
    separators: Vec<Arc<[u8]>>,
    /// For each separator: the eight bytes after the common prefix, as in a leaf.
    separator_heads: Vec<u64>,
    separator_skip: usize,
    /// For each leaf: the number of keys whose newest version is not a tombstone.
    live_keys: Vec<u32>,
    /// The highest main revision in the index.
    newest_main: i64,
    /// Versions with a successor, except tombstones, ordered by the successor's revision.
    superseded: VecDeque<Garbage>,
    /// Tombstones, ordered by revision.
    tombstones: VecDeque<Garbage>,
    /// The bytes under the prefixes that have a limit.
    pub(crate) prefix_sizes: PrefixSizes,
}

impl Index {
    /// Returns the leaf that contains `key` or into which it would be inserted.
    fn leaf_of(&self, key: &[u8]) -> usize {
        let skip = self.separator_skip;
        let shared = match self.separators.first() {
            Some(first) => common(key, first),
            None => return 0,
        };
        if shared < skip {
            let first = &self.separators[0];
            return if *key < first[..] {
                0
            } else {
                self.separators.len() - 1
            };
        }
        let wanted = head(key, skip);
        let (separators, heads) = (&self.separators[1..], &self.separator_heads[1..]);
        let from = heads.partition_point(|&h| h < wanted);
        if heads.get(from) != Some(&wanted) {
            return from;
        }
        let same = heads[from..].partition_point(|&h| h == wanted);
        from + separators[from..from + same].partition_point(|s| &s[..] <= key)
    }

    fn find(&self, key: &[u8]) -> Result<(usize, usize), (usize, usize)> {
        self.find_in(self.leaf_of(key), key)
    }

    fn find_in(&self, leaf: usize, key: &[u8]) -> Result<(usize, usize), (usize, usize)> {
        let Some(found) = self.leaves.get(leaf) else {
            return Err((0, 0));
        };
        match found.search(key) {
            Ok(at) => Ok((leaf, at)),
            Err(at) => Err((leaf, at)),
        }
    }

    fn entry(&self, key: &[u8]) -> Option<&Entry> {
        let (leaf, at) = self.find(key).ok()?;
        self.leaves.get(leaf)?.entries.get(at)
    }

    /// Returns the newest version of `key` at or before main revision `at`. It may be a tombstone.
    pub(crate) fn version_at(&self, key: &[u8], at: i64) -> Option<&Version> {
        self.entry(key)?.at(at)
    }

    /// The highest main revision in the index; 0 if it is empty.
    pub(crate) fn newest_main(&self) -> i64 {
        self.newest_main
    }

    /// Number of keys whose newest version is not a tombstone.
    pub(crate) fn live_keys(&self) -> usize {
        self.live_keys.iter().map(|&n| n as usize).sum()
    }

    /// Number of keys, including deleted ones that are not compacted yet.
    pub(crate) fn keys(&self) -> usize {
        self.leaves.iter().map(|l| l.entries.len()).sum()
    }

    /// Number of versions that a compaction can remove.
    pub(crate) fn garbage(&self) -> usize {
        self.superseded.len() + self.tombstones.len()
    }

    /// Records a put at revision `main`.`sub`; returns the key's create revision and version. `length_of` computes the length
    /// of the stored pair from these two.
    pub(crate) fn put(
        &mut self,
        key: &[u8],
        (main, sub): (i64, u32),
        length_of: impl FnOnce(i64, i64) -> usize,
    ) -> (i64, i64) {
        let position = self.find(key);
        let before = position.map(|(leaf, at)| self.leaves[leaf].entries[at].newest);
        let (created, version) = match before {
            Ok(before) if !before.tombstone => (before.created, before.version.saturating_add(1)),
            _ => (main, 1),
        };
        let newest = Version {
            main,
            created,
            version,
            sub,
            tombstone: false,
            length: StoredLength::new(length_of(created, version)),
        };
        match position {
            Ok((leaf, at)) => self.update(leaf, at, newest),
            Err((leaf, at)) => self.insert(leaf, at, key, newest),
        }
        (created, version)
    }

    /// Adds versions from the file, which are sorted by key and then by revision. All of them are newer than those of earlier
    /// calls. A tombstone of an already deleted key is ignored.
    ///
    /// # Errors
    /// The first version that is not newer than its key's newest one.
    pub(crate) fn restore<'k>(
        &mut self,
        versions: impl Iterator<Item = (&'k [u8], Version)>,
    ) -> Result<(), Version> {
        let (superseded, tombstones) = (self.superseded.len(), self.tombstones.len());
        let mut leaf = 0;
        for (key, version) in versions {
            // The keys ascend, so a key belongs to the leaf of the previous one unless it has reached the next separator.
            if self
                .separators
                .get(leaf + 1)
                .is_some_and(|next| next[..] <= *key)
            {
                leaf = self.leaf_of(key);
            }
            match self.find_in(leaf, key) {
                Ok((leaf, at)) => {
                    let newest = &self.leaves[leaf].entries[at].newest;
                    if version.revision() <= newest.revision() {
                        return Err(version);
                    }
                    if !(version.tombstone && newest.tombstone) {
                        self.update(leaf, at, version);
                    }
                }
                Err((leaf, at)) => self.insert(leaf, at, key, version),
            }
        }
        // The garbage was added in the order of the keys. A compaction needs it in the order of the revisions.
        self.superseded.make_contiguous()[superseded..].sort_by_key(|garbage| garbage.at);
        self.tombstones.make_contiguous()[tombstones..].sort_by_key(|garbage| garbage.at);
        Ok(())
    }

    fn update(&mut self, leaf: usize, at: usize, next: Version) {
        let entry = &mut self.leaves[leaf].entries[at];
        let before = entry.newest;
        entry.push(next);
        (self.prefix_sizes).replace(&entry.key, before.length, next.length);
        self.newest_main = self.newest_main.max(next.main);
        if !before.tombstone {
            self.superseded.push_back(Garbage {
                at: next.main,
                key: entry.key.clone(),
            });
        }
        if next.tombstone {
            self.tombstones.push_back(Garbage {
                at: next.main,
                key: entry.key.clone(),
            });
        }
        match (before.tombstone, next.tombstone) {
            (true, false) => self.live_keys[leaf] += 1,
            (false, true) => self.live_keys[leaf] -= 1,
            _ => {}
        }
    }

    fn insert(&mut self, mut leaf: usize, mut at: usize, key: &[u8], version: Version) {
        let key: Arc<[u8]> = key.into();
        if self.leaves.is_empty() {
            self.leaves.push(Leaf::default());
            self.separators.push(key.clone());
            self.separator_skip = key.len();
            self.separator_heads = vec![0];
            self.live_keys.push(0);
        }
        if self.leaves[leaf].entries.len() >= LEAF_MAX {
            let is_last = leaf + 1 == self.leaves.len();
            if is_last && at == LEAF_MAX {
                // Start a new leaf, so that leaves are full if keys are inserted in order.
                self.add_leaf(leaf + 1, Leaf::default(), key.clone());
            } else {
                let full = &mut self.leaves[leaf].entries;
                let tail = full.split_off(LEAF_MAX / 2);
                full.shrink_to(LEAF_MAX / 2 + LEAF_STEP);
                let separator = tail[0].key.clone();
                self.leaves[leaf].rebuild();
                self.add_leaf(leaf + 1, Leaf::new(tail), separator);
                self.recount(leaf);
                self.recount(leaf + 1);
            }
            if at > self.leaves[leaf].entries.len() || self.separators[leaf + 1][..] <= key[..] {
                at -= self.leaves[leaf].entries.len();
                leaf += 1;
            }
        }
        self.newest_main = self.newest_main.max(version.main);
        (self.prefix_sizes).replace(&key, StoredLength::default(), version.length);
        if version.tombstone {
            self.tombstones.push_back(Garbage {
                at: version.main,
                key: key.clone(),
            });
        } else {
            self.live_keys[leaf] += 1;
        }
        let entry = Entry {
            key,
            newest: version,
            older: None,
        };
        self.leaves[leaf].insert(at, entry);
    }

    fn add_leaf(&mut self, at: usize, leaf: Leaf, separator: Arc<[u8]>) {
        self.leaves.insert(at, leaf);
        let shared = self.separators.first().map_or(0, |s| common(s, &separator));
        self.separator_heads
            .insert(at, head(&separator, self.separator_skip));
        self.separators.insert(at, separator);
        if shared < self.separator_skip {
            self.separator_skip = shared;
            let heads = self.separators.iter().map(|s| head(s, shared));
            self.separator_heads = heads.collect();
        }
        self.live_keys.insert(at, 0);
    }

    fn recount(&mut self, leaf: usize) {
        let live_keys = self.leaves[leaf].entries.iter();
        self.live_keys[leaf] = live_keys.filter(|e| !e.newest.tombstone).count() as u32;
    }

    fn remove(&mut self, leaf: usize, at: usize) {
        self.leaves[leaf].remove(at);
        let len = self.leaves[leaf].entries.len();
        if len == 0 {
            self.drop_leaf(leaf);
        } else if len < LEAF_MIN
            && let Some(next) = self.leaves.get(leaf + 1)
            && len + next.entries.len() <= LEAF_MAX / 2
        {
            let next = std::mem::take(&mut self.leaves[leaf + 1].entries);
            self.leaves[leaf].entries.extend(next);
            self.leaves[leaf].rebuild();
            self.drop_leaf(leaf + 1);
            self.recount(leaf);
        }
    }

    fn drop_leaf(&mut self, leaf: usize) {
        self.leaves.remove(leaf);
        self.separators.remove(leaf);
        self.separator_heads.remove(leaf);
        self.live_keys.remove(leaf);
    }

    /// Returns the first position of a walk over `span` that continues after `resume`.
    fn seek(&self, span: KeyRange<'_>, resume: &Resume) -> (usize, usize) {
        let (key, skip) = match resume {
            Some(last) => (&last[..], true),
            None => (span.start(), false),
        };
        match self.find(key) {
            Ok((leaf, at)) => (leaf, at + usize::from(skip)),
            Err(position) => position,
        }
    }

    /// Visits the keys of `span` that exist at main revision `at`, until `visit` returns `false` or `max` keys of the
    /// index were checked. Returns where to continue, or `None` at the end.
    pub(crate) fn walk(
        &self,
        span: KeyRange<'_>,
        resume: &Resume,
        at: i64,
        max: usize,
        mut visit: impl FnMut(&Arc<[u8]>, &Version) -> bool,
    ) -> Resume {
        let (leaf, mut from) = self.seek(span, resume);
        let mut left = max;
        for leaf in self.leaves.get(leaf..)? {
            for entry in leaf.entries.get(from..).unwrap_or_default() {
                if span.is_past(&entry.key) {
                    return None;
                }
                if let Some(version) = entry.at(at)
                    && !version.tombstone
                    && !visit(&entry.key, version)
                {
                    return Some(entry.key.clone());
                }
                left = left.saturating_sub(1);
                if left == 0 {
                    return Some(entry.key.clone());
                }
            }
            from = 0;
        }
        None
    }

    /// Counts up to `max` keys of a newly tracked prefix. Returns false if all prefixes were counted before.
    pub(crate) fn count_prefix_slice(&mut self, max: usize) -> bool {
        let Some((prefix, last)) = self.prefix_sizes.next_slice() else {
            return false;
        };
        let (mut bytes, mut is_inside) = (0, true);
        let span = KeyRange::From(prefix);
        let last = self.walk(span, last, i64::MAX, max, |key, version| {
            is_inside = key.starts_with(prefix);
            if is_inside {
                bytes += version.length.at_least() as u64;
            }
            is_inside
        });
        (self.prefix_sizes).add_slice(bytes, last.filter(|_| is_inside));
        true
    }

    /// Returns the number of keys in `span` that exist now, without visiting all of them.
    pub(crate) fn count(&self, span: KeyRange<'_>) -> usize {
        let (first, last_end) = match span {
            KeyRange::Key(key) => {
                let newest = self.entry(key).map(|e| &e.newest);
                return usize::from(newest.is_some_and(|v| !v.tombstone));
            }
            KeyRange::Until(from, end) if end <= from => return 0,
            KeyRange::Until(from, end) => {
                let (Ok(end) | Err(end)) = self.find(end);
                (from, Some(end))
            }
            KeyRange::From(from) => (from, None),
        };
        let (Ok(start) | Err(start)) = self.find(first);
        let part = |leaf: usize, from: usize, to: Option<usize>| -> usize {
            let Some(leaf) = self.leaves.get(leaf) else {
                return 0;
            };
            let to = to.unwrap_or(leaf.entries.len());
            let entries = leaf.entries.get(from..to).unwrap_or_default();
            entries.iter().filter(|e| !e.newest.tombstone).count()
        };
        let sum = |from: usize, to: usize| -> usize {
            let counts = self.live_keys.get(from..to).unwrap_or_default();
            counts.iter().map(|&n| n as usize).sum()
        };
        match last_end {
            Some((leaf, at)) if leaf == start.0 => part(leaf, start.1, Some(at)),
            Some((leaf, at)) => {
                part(start.0, start.1, None) + sum(start.0 + 1, leaf) + part(leaf, 0, Some(at))
            }
            None => part(start.0, start.1, None) + sum(start.0 + 1, self.live_keys.len()),
        }
    }

    /// Deletes up to `max` existing keys of `span` at main revision `main`. `each` is called with every deleted key
    /// and returns the sub-revision of its deletion. Returns where to continue.
    pub(crate) fn delete(
        &mut self,
        span: KeyRange<'_>,
        resume: &Resume,
        main: i64,
        max: usize,
        mut each: impl FnMut(&Arc<[u8]>) -> u32,
    ) -> Resume {
        let (mut leaf, mut at) = self.seek(span, resume);
        let mut left = max;
        while leaf < self.leaves.len() {
            while let Some(entry) = self.leaves[leaf].entries.get(at) {
                if span.is_past(&entry.key) {
                    return None;
                }
                if !entry.newest.tombstone {
                    let sub = each(&entry.key);
                    self.update(
                        leaf,
                        at,
                        Version {
                            main,
                            created: 0,
                            version: 0,
                            sub,
                            tombstone: true,
                            length: StoredLength::default(),
                        },
                    );
                }
                left = left.saturating_sub(1);
                if left == 0 {
                    return Some(self.leaves[leaf].entries[at].key.clone());
                }
                at += 1;
            }
            leaf += 1;
            at = 0;
        }
        None
    }

    /// Removes up to `max` versions that no reader at or after main revision `compacted` needs; returns whether there
    /// are more.
    ///
    /// A version can be removed if its successor is at or before `compacted`. A tombstone can be removed only if it
    /// is before `compacted`: one exactly at `compacted` is still needed by watchers that start there.
    pub(crate) fn collect(&mut self, compacted: i64, max: usize, out: &mut Vec<BucketKey>) -> bool {
        for _ in 0..max {
            let superseded = self.superseded.front().map(|g| g.at);
            let stays = i64::from(!injected_bug!("tombstone-too-early"));
            let tombstone = self.tombstones.front().map(|g| g.at.saturating_add(stays));
            let due = match (superseded, tombstone) {
                (None, None) => return false,
                (Some(s), None) => (s, false),
                (None, Some(t)) => (t, true),
                // Remove a tombstone before the versions after it, because the key's oldest version must go first.
                (Some(s), Some(t)) => (s.min(t), t <= s),
            };
            let pinned = i64::from(injected_bug!("compaction-takes-pinned") && !due.1);
            if due.0 > compacted + pinned {
                return false;
            }
            let queue = if due.1 {
                &mut self.tombstones
            } else {
                &mut self.superseded
            };
            if let Some(garbage) = queue.pop_front() {
                out.push(self.take_oldest(&garbage.key, due.1));
            }
        }
        true
    }

    /// Removes the oldest version of the key that is a tombstone or, with `tombstone` false, is none.
    fn take_oldest(&mut self, key: &[u8], tombstone: bool) -> BucketKey {
        let position = self.find(key);
        let (leaf, at) = position.unwrap_or_else(|_| panic!("a key with garbage is in the index"));
        let entry = &mut self.leaves[leaf].entries[at];
        if let Some(Older(older)) = entry.older.as_deref_mut()
            && let Some(oldest) = older.iter().position(|v| v.tombstone == tombstone)
            && let Some(version) = older.remove(oldest)
        {
            if older.is_empty() {
                entry.older = None;
            } else if older.capacity() > 64 && older.len() < older.capacity() / 4 {
                older.shrink_to(older.len() * 2);
            }
            return version.key();
        }
        let newest = entry.newest;
        assert!(
            tombstone && newest.tombstone && entry.older.is_none(),
            "only a key's last tombstone is garbage without a successor"
        );
        self.remove(leaf, at);
        newest.key()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    /// Existing keys and their revision.
    type Model = BTreeMap<Vec<u8>, i64>;

    fn check(index: &Index, model: &Model, now: i64) {
        assert_eq!(index.live_keys(), model.len());
        let spans = [
            ("", None),
            ("k2", Some("k5")),
            ("k33", Some("k33333")),
            ("k9", Some("k1")),
            ("k7", None),
            ("zzz", None),
        ];
        for (from, to) in spans {
            let span = match to {
                Some(to) => KeyRange::Until(from.as_bytes(), to.as_bytes()),
                None => KeyRange::From(from.as_bytes()),
            };
            let expected: Vec<_> = model
                .iter()
                .filter(|(k, _)| &k[..] >= from.as_bytes() && !span.is_past(k))
                .map(|(k, &main)| (k.clone(), main))
                .collect();
            assert_eq!(index.count(span), expected.len(), "{span:?}");
            let mut got = Vec::new();
            let mut resume = None;
            loop {
                resume = index.walk(span, &resume, now, 100, |key, version| {
                    got.push((key.to_vec(), version.main));
                    true
                });
                if resume.is_none() {
                    break;
                }
            }
            assert_eq!(got, expected, "{span:?}");
        }
    }

    fn shape(index: &Index) {
        assert_eq!(index.leaves.len(), index.separators.len());
        assert_eq!(index.leaves.len(), index.live_keys.len());
        let heads = index
            .separators
            .iter()
            .map(|s| head(s, index.separator_skip));
        assert!(heads.eq(index.separator_heads.iter().copied()));
        for (i, leaf) in index.leaves.iter().enumerate() {
            assert!(!leaf.entries.is_empty() && leaf.entries.len() <= LEAF_MAX);
            assert!(leaf.entries.is_sorted_by(|a, b| a.key < b.key));
            let heads = leaf.entries.iter().map(|e| head(&e.key, leaf.skip));
            assert!(heads.eq(leaf.heads.iter().copied()));
            if i > 0 {
                assert!(index.separators[i] <= leaf.entries[0].key);
                let before = index.leaves[i - 1].entries.last();
                assert!(before.is_some_and(|e| e.key < index.separators[i]));
            }
        }
    }

    #[test]
    fn keys_below_the_first_separator_are_found() {
        let mut index = Index::default();
        let key = |main: i64| (3000 - main).to_string().into_bytes();
        for main in 1..3000 {
            index.put(&key(main), (main, 0), |_, _| 0);
        }
        assert!(index.separators[0] > index.separators[1]);
        shape(&index);
        for main in 1..3000 {
            let found = index.version_at(&key(main), 3000);
            assert_eq!(found.map(|version| version.main), Some(main));
        }
    }

    #[test]
    fn many_keys_split_and_join_leaves() {
        for ascending in [false, true] {
            let mut index = Index::default();
            let mut model = Model::new();
            let mut main = 1;
            let mut seed = 12345_u64;
            let mut next = move || {
                seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                seed >> 33
            };
            for round in 0..6 {
                for i in 0..5000 {
                    main += 1;
                    let n = if ascending {
                        round * 5000 + i
                    } else {
                        next() % 20_000
                    };
                    let key = format!("k{n:05}").into_bytes();
                    let (created, version) = index.put(&key, (main, 0), |_, _| 0);
                    let before = model.insert(key, main);
                    assert_eq!(version == 1, before.is_none());
                    assert!(created <= main);
                }
                shape(&index);
                check(&index, &model, main);
                // Delete a large range in slices.
                let from = format!("k{:05}", next() % 20_000).into_bytes();
                main += 1;
                let (mut resume, mut sub) = (None, 0);
                loop {
                    resume = index.delete(KeyRange::From(&from), &resume, main, 64, |key| {
                        assert!(model.remove(&key[..]).is_some());
                        sub += 1;
                        sub - 1
                    });
                    if resume.is_none() {
                        break;
                    }
                }
                check(&index, &model, main);
                let mut gone = Vec::new();
                while index.collect(main, 500, &mut gone) {}
                shape(&index);
                check(&index, &model, main);
                // Only the tombstones of the deletion remain.
                assert_eq!(index.garbage(), sub as usize);
                assert_eq!(index.keys(), model.len() + sub as usize);
            }
            main += 1;
            index.put(b"last", (main, 0), |_, _| 0);
            while index.collect(main, 1, &mut Vec::new()) {}
            assert_eq!(index.keys(), model.len() + 1);
            shape(&index);
        }
    }
}
