//! The in-memory index: the revisions of each key, ordered by key, and the queue of revisions that a compaction can
//! remove.
//!
//! The index must never hold a slice of a request, which would keep the request's buffer in memory.

use std::collections::VecDeque;
use std::sync::Arc;

use ferrite_injected_bugs::injected_bug;

use crate::held::{Held, HeldId};
use crate::key_history::KeyHistory;
use crate::key_range::KeyRange;
use crate::key_tree::{KeyTree, Position};
use crate::need::Need;
use crate::prefix_sizes::PrefixSizes;
use crate::schema::{BucketKey, Revision};
use crate::summary::Summary;
use crate::version::Version;

/// Memory of a key with one version, besides the key's bytes. It was measured, and includes the unused parts of the tree's nodes.
const KEY_MEMORY_BYTES: usize = 120;
/// Memory of each further version, with its place in the queue of garbage.
const VERSION_MEMORY_BYTES: usize = 78;

/// A walk continues strictly after this key.
pub(crate) type Resume = Option<Arc<[u8]>>;

/// A walk over all versions continues strictly after this version of this key.
pub(crate) type ResumeVersions = Option<(Arc<[u8]>, Revision)>;

/// The place of a key in the index: `Ok` if the key is there. It is valid until the index changes.
pub(crate) type Place = Result<Position, Position>;

/// A version that a compaction can remove.
struct Garbage {
    /// Main revision from which on a compaction can remove it.
    at: i64,
    key: Arc<[u8]>,
}

/// The index of all keys.
#[derive(Default)]
pub(crate) struct Index {
    tree: KeyTree,
    /// The highest main revision in the index.
    newest_main: i64,
    /// Versions with a successor, except tombstones, ordered by the successor's revision.
    superseded: VecDeque<Garbage>,
    /// Tombstones, ordered by revision.
    tombstones: VecDeque<Garbage>,
    /// Garbage that has left both queues, and that readers need.
    pub(crate) held: Held,
    /// The bytes under the prefixes that have a limit.
    pub(crate) prefix_sizes: PrefixSizes,
}

impl Index {
    pub(crate) fn find(&self, key: &[u8]) -> Place {
        self.tree.find(key)
    }

    /// Returns the newest version of `key` at or before main revision `at`. It may be a tombstone.
    pub(crate) fn version_at(&self, key: &[u8], at: i64) -> Option<&Version> {
        self.tree.get(self.find(key).ok()?).at(at)
    }

    /// The highest main revision in the index; 0 if it is empty.
    pub(crate) fn newest_main(&self) -> i64 {
        self.newest_main
    }

    /// Number of keys whose newest version is not a tombstone.
    pub(crate) fn live_keys(&self) -> usize {
        self.tree.live()
    }

    /// Number of keys, including deleted ones that are not compacted yet.
    pub(crate) fn keys(&self) -> usize {
        self.tree.len()
    }

    /// Number of versions that a compaction can remove.
    pub(crate) fn garbage(&self) -> usize {
        self.superseded.len() + self.tombstones.len() + self.held.len()
    }

    /// An estimate of the index's memory in bytes.
    pub(crate) fn memory(&self) -> usize {
        self.tree.key_bytes()
            + self.keys() * KEY_MEMORY_BYTES
            + self.garbage() * VERSION_MEMORY_BYTES
    }

    /// Returns the create revision and the version that a put at main revision `main` gives the key at `place`.
    pub(crate) fn numbers_of_put(&self, place: Place, main: i64) -> (i64, i64) {
        self.live_version(place)
            .map_or((main, 1), |it| (it.created, it.version.saturating_add(1)))
    }

    /// Returns the newest version of the key at `place`, if the key exists.
    pub(crate) fn live_version(&self, place: Place) -> Option<&Version> {
        Some(&self.tree.get(place.ok()?).newest).filter(|it| !it.tombstone)
    }

    /// Adds a version of the key at `place`. Returns the index's copy of the key, and the lease that the key had before.
    pub(crate) fn add(&mut self, place: Place, summary: Summary<'_>) -> (Arc<[u8]>, i64) {
        let Summary { key, version } = summary;
        let (key, before, previous_lease) = match place {
            Ok(position) => {
                let history = self.tree.get(position);
                let before = Some(history.newest).filter(|before| !before.tombstone);
                let found = (history.key.clone(), before, history.newest.lease);
                self.tree.push(position, version);
                found
            }
            Err(position) => {
                let key: Arc<[u8]> = key.into();
                self.tree
                    .insert(position, KeyHistory::new(key.clone(), version));
                (key, None, 0)
            }
        };
        self.newest_main = self.newest_main.max(version.main);
        let bytes_before = before.map_or(0, |before| before.live_bytes());
        self.prefix_sizes
            .replace(&key, bytes_before, version.live_bytes());
        let garbage = || Garbage {
            at: version.main,
            key: key.clone(),
        };
        self.superseded.extend(before.map(|_| garbage()));
        self.tombstones.extend(version.tombstone.then(garbage));
        (key, previous_lease)
    }

    /// Adds versions from the file, which are sorted by key and then by revision. All of them are newer than those of earlier
    /// calls. A tombstone of an already deleted key is ignored. [`Index::end_restore`] must follow the last call.
    ///
    /// # Errors
    /// The first version that is not newer than its key's newest one.
    pub(crate) fn restore<'k>(
        &mut self,
        summaries: impl Iterator<Item = Summary<'k>>,
    ) -> Result<(), Version> {
        self.tree.set_counts_from(i64::MAX);
        let (superseded, tombstones) = (self.superseded.len(), self.tombstones.len());
        let mut last = Position::default();
        for summary in summaries {
            let (place, version) = (self.tree.find_after(last, summary.key), summary.version);
            last = place.unwrap_or_else(|position| position);
            match place.map(|position| &self.tree.get(position).newest) {
                Ok(newest) if version.revision() <= newest.revision() => return Err(version),
                Ok(newest) if version.tombstone && newest.tombstone => {}
                _ => drop(self.add(place, summary)),
            }
        }
        // The garbage was added in the order of the keys. A compaction needs it in the order of the revisions.
        self.superseded.make_contiguous()[superseded..].sort_by_key(|garbage| garbage.at);
        self.tombstones.make_contiguous()[tombstones..].sort_by_key(|garbage| garbage.at);
        Ok(())
    }

    /// Prepares a restored index for counts at main revision `compacted` and later.
    pub(crate) fn end_restore(&mut self, compacted: i64) {
        self.tree.set_counts_from(compacted);
    }

    /// Returns the existing keys that have a lease, each with that lease.
    pub(crate) fn leased_keys(&self) -> impl Iterator<Item = (&Arc<[u8]>, i64)> {
        let keys = self.tree.iter_from(Position::default());
        keys.filter(|history| history.newest.lease != 0)
            .map(|history| (&history.key, history.newest.lease))
    }

    /// Returns the first position of a walk over `span` that continues after `resume`.
    fn seek(&self, span: KeyRange<'_>, resume: &Resume) -> Position {
        match (self.find(resume.as_deref().unwrap_or(span.start())), resume) {
            (Ok(position), Some(_)) => position.next(),
            (Ok(position) | Err(position), _) => position,
        }
    }

    /// Returns the keys of `span` with their versions, also the deleted ones.
    pub(crate) fn histories(&self, span: KeyRange<'_>) -> impl Iterator<Item = &KeyHistory> {
        let all = self.tree.iter_from(self.seek(span, &None));
        all.take_while(move |history| !span.is_past(&history.key))
    }

    /// Visits the keys of `span` that exist just before revision `end`, until `visit` returns `false` or `max` keys of the
    /// index were checked. Returns where to continue, or `None` at the end.
    pub(crate) fn walk(
        &self,
        span: KeyRange<'_>,
        resume: &Resume,
        end: Revision,
        max: usize,
        mut visit: impl FnMut(&Arc<[u8]>, &Version) -> bool,
    ) -> Resume {
        for (history, checked) in self.tree.iter_from(self.seek(span, resume)).zip(1..) {
            if span.is_past(&history.key) {
                break;
            }
            let version = history.before(end).filter(|version| !version.tombstone);
            if version.is_some_and(|version| !visit(&history.key, version)) || checked >= max {
                return Some(history.key.clone());
            }
        }
        None
    }

    /// Visits up to `max` versions of the keys of `span`, by key and then by revision. Returns where to continue, or `None` at
    /// the end.
    pub(crate) fn walk_versions(
        &self,
        span: KeyRange<'_>,
        resume: &ResumeVersions,
        max: usize,
        mut visit: impl FnMut(&KeyHistory, &Version),
    ) -> ResumeVersions {
        let place = self.find(resume.as_ref().map_or(span.start(), |(key, _)| key));
        let mut after = place
            .ok()
            .and(resume.as_ref())
            .map(|(_, revision)| *revision);
        let (Ok(start) | Err(start)) = place;
        let mut visited = 0;
        for history in self
            .tree
            .iter_from(start)
            .take_while(|history| !span.is_past(&history.key))
        {
            for version in history.after(after.take()) {
                visit(history, version);
                visited += 1;
                if visited >= max {
                    return Some((history.key.clone(), version.revision()));
                }
            }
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
        let last = self.walk(
            span,
            last,
            Revision::end_of(i64::MAX),
            max,
            |key, version| {
                is_inside = key.starts_with(prefix);
                if is_inside {
                    bytes += u64::from(version.length);
                }
                is_inside
            },
        );
        (self.prefix_sizes).add_slice(bytes, last.filter(|_| is_inside));
        true
    }

    /// Returns the number of keys in `span` that exist at main revision `at`, without visiting all of them.
    pub(crate) fn count(&self, span: KeyRange<'_>, at: i64) -> usize {
        let position = |key| self.find(key).unwrap_or_else(|position| position);
        match span {
            KeyRange::Key(key) => usize::from(
                self.find(key)
                    .is_ok_and(|position| self.tree.get(position).was_live(at)),
            ),
            KeyRange::Until(from, end) => self.tree.count(position(from), position(end), at),
            KeyRange::From(from) => self.tree.count(position(from), self.tree.end(), at),
        }
    }

    /// Deletes the existing keys among up to `max` keys of `span`. `each` is called with every such key and its lease, and
    /// returns the tombstone. Returns where to continue.
    pub(crate) fn delete(
        &mut self,
        span: KeyRange<'_>,
        resume: &Resume,
        max: usize,
        mut each: impl FnMut(&Arc<[u8]>, i64) -> Version,
    ) -> Resume {
        let (mut next, mut checked) = (self.seek(span, resume), 0);
        loop {
            let position = self.tree.settle(next)?;
            let history = self.tree.get(position);
            if span.is_past(&history.key) {
                return None;
            }
            let key = history.key.clone();
            if history.is_live() {
                let version = each(&key, history.newest.lease);
                self.add(Ok(position), Summary { key: &key, version });
            }
            (next, checked) = (position.next(), checked + 1);
            if checked >= max {
                return Some(key);
            }
        }
    }

    /// Removes up to `max` versions that no reader at or after main revision `compacted` needs; returns whether there
    /// are more. All go into `out` with their sizes, but those that `needs` cover are held in the index.
    ///
    /// A version can be removed if its successor is at or before `compacted`. A tombstone can be removed only if it
    /// is before `compacted`: one exactly at `compacted` is still needed by watchers that start there.
    pub(crate) fn collect(
        &mut self,
        compacted: i64,
        needs: &[Need],
        max: usize,
        out: &mut Vec<(BucketKey, usize)>,
    ) -> bool {
        self.tree.set_counts_from(compacted);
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
            if let Some(Garbage { key, .. }) = queue.pop_front() {
                let position = self.position_of_garbage(&key);
                let mut versions = self.tree.get(position).after(self.held.newest(&key, due.1));
                let oldest = versions.find(|version| version.tombstone == due.1).copied();
                drop(versions);
                let oldest = oldest.unwrap_or_else(|| panic!("garbage is a version of its key"));
                let is_read =
                    |need: &Need| need.reads_pairs && need.covers(&key, oldest.main, due.0);
                if !oldest.tombstone && needs.iter().any(is_read) {
                    self.held.uncopied.push(oldest);
                }
                out.push((oldest.key(), oldest.stored_bytes()));
                self.remove_or_hold(position, (key, oldest, due.0), needs);
            }
        }
        true
    }

    /// Removes those of up to `max` held versions that `needs` do not cover. Continues after `resume`, and returns where to continue.
    pub(crate) fn sweep(
        &mut self,
        mut resume: Option<HeldId>,
        needs: &[Need],
        max: usize,
    ) -> Option<HeldId> {
        for _ in 0..max {
            let (id, version, replaced) = self.held.take_after(resume.as_ref())?;
            let position = self.position_of_garbage(&id.0);
            self.remove_or_hold(position, (id.0.clone(), version, replaced), needs);
            resume = Some(id);
        }
        resume
    }

    fn position_of_garbage(&self, key: &[u8]) -> Position {
        let position = self.find(key);
        position.unwrap_or_else(|_| panic!("a key with garbage is in the index"))
    }

    /// Removes a version, unless a reader needs it or it is the deletion of a held version.
    fn remove_or_hold(
        &mut self,
        position: Position,
        (key, version, replaced): (Arc<[u8]>, Version, i64),
        needs: &[Need],
    ) {
        let ends_held_version = version.tombstone && self.held.len() > 0 && {
            let previous = self.tree.get(position).before(version.revision());
            previous.is_some_and(|previous| !previous.tombstone)
        };
        if ends_held_version || (needs.iter()).any(|need| need.covers(&key, version.main, replaced))
        {
            self.held.insert(key, version, replaced);
        } else {
            self.held.remove_copy(&version);
            self.tree.remove_version(position, version.revision());
        }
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
            assert_eq!(index.count(span, now), expected.len(), "{span:?}");
            let mut got = Vec::new();
            let mut resume = None;
            loop {
                resume = index.walk(span, &resume, Revision::end_of(now), 100, |key, version| {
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

    fn put(index: &mut Index, key: &[u8], main: i64) -> (i64, i64) {
        let place = index.find(key);
        let numbers = index.numbers_of_put(place, main);
        let version = Version::new((main, 0), Some((numbers.0, numbers.1, 0)), &[]);
        index.add(place, Summary { key, version });
        numbers
    }

    #[test]
    fn keys_that_are_removed_from_the_front_can_be_inserted_again() {
        let mut index = Index::default();
        let key = |n: i64| format!("{n:04}").into_bytes();
        (1..3000).for_each(|n| _ = put(&mut index, &key(n), n));
        for (end, main) in [(2000, 3000), (9999, 6000)] {
            let tombstone = |_: &Arc<[u8]>, _| Version::new((main, 0), None, &[]);
            index.delete(
                KeyRange::Until(b"", &key(end)),
                &None,
                usize::MAX,
                tombstone,
            );
            while index.collect(main + 1, &[], 1, &mut Vec::new()) {
                index.tree.assert_shape();
            }
            (1..2000).for_each(|n| _ = put(&mut index, &key(2000 - n), main + n));
            index.tree.assert_shape();
            for n in 1..2000 {
                let found = index.version_at(&key(2000 - n), i64::MAX);
                assert_eq!(found.map(|version| version.main), Some(main + n));
            }
        }
    }

    /// Returns the index that a start builds from the versions of this one.
    fn restored(index: &Index, compacted: i64) -> Index {
        let keys = index.tree.iter_from(Position::default());
        let summaries = keys.flat_map(|history| {
            history.after(None).map(|version| Summary {
                key: &history.key,
                version: *version,
            })
        });
        let mut restored = Index::default();
        restored.restore(summaries).expect("ascending versions");
        restored.end_restore(compacted);
        restored
    }

    #[test]
    fn counts_at_old_revisions_survive_splits_joins_compactions_and_restarts() {
        let mut next = crate::seeded_numbers(7);
        let mut below = |bound: i64| next().cast_signed() % bound;
        let key = |n: i64| format!("{n:04}").into_bytes();
        let (mut index, mut compacted) = (Index::default(), 0);
        for main in 1..40_000 {
            let first = below(4000);
            match below(3000) {
                0 => index = restored(&index, compacted),
                1..=9 => compacted += below(main - compacted),
                kind @ 10..=200 => {
                    let end = first + if kind < 13 { 2000 } else { 3 };
                    let tombstone = |_: &Arc<[u8]>, _| Version::new((main, 0), None, &[]);
                    let span = KeyRange::Until(&key(first), &key(end));
                    index.delete(span, &None, usize::MAX, tombstone);
                }
                _ => drop(put(&mut index, &key(first), main)),
            }
            index.collect(compacted, &[], 20, &mut Vec::new());
            let (from, to) = (key(below(4000)), key(below(5000)));
            let span = match main % 10 {
                0 => KeyRange::From(&from),
                5 => KeyRange::Until(&from, &to),
                _ => KeyRange::Key(&from),
            };
            let (at, mut walked) = (compacted + below(main + 1 - compacted), 0);
            index.walk(span, &None, Revision::end_of(at), usize::MAX, |_, _| {
                walked += 1;
                true
            });
            assert_eq!(index.count(span, at), walked, "{span:?} at {at} of {main}");
        }
    }

    #[test]
    fn many_keys_split_and_join_leaves() {
        for ascending in [false, true] {
            let mut index = Index::default();
            let mut model = Model::new();
            let mut main = 1;
            let mut next = crate::seeded_numbers(12345);
            for round in 0..6 {
                for i in 0..5000 {
                    main += 1;
                    let n = if ascending {
                        round * 5000 + i
                    } else {
                        next() % 20_000
                    };
                    let key = format!("k{n:05}").into_bytes();
                    let (created, version) = put(&mut index, &key, main);
                    let before = model.insert(key, main);
                    assert_eq!(version == 1, before.is_none());
                    assert!(created <= main);
                }
                index.tree.assert_shape();
                check(&index, &model, main);
                // Delete a large range in slices.
                let from = format!("k{:05}", next() % 20_000).into_bytes();
                main += 1;
                let (mut resume, mut sub) = (None, 0);
                loop {
                    resume = index.delete(KeyRange::From(&from), &resume, 64, |key, _| {
                        assert!(model.remove(&key[..]).is_some());
                        sub += 1;
                        Version::new((main, sub - 1), None, &[])
                    });
                    if resume.is_none() {
                        break;
                    }
                }
                check(&index, &model, main);
                let mut gone = Vec::new();
                while index.collect(main, &[], 500, &mut gone) {}
                index.tree.assert_shape();
                check(&index, &model, main);
                // Only the tombstones of the deletion remain.
                assert_eq!(index.garbage(), sub as usize);
                assert_eq!(index.keys(), model.len() + sub as usize);
            }
            main += 1;
            put(&mut index, b"last", main);
            while index.collect(main, &[], 1, &mut Vec::new()) {}
            assert_eq!(index.keys(), model.len() + 1);
            index.tree.assert_shape();
        }
    }
}
