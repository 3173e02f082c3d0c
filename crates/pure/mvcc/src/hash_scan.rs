//! The computation of a hash, in steps and without reading a value.
//!
//! etcd's hash is the CRC-32C of the stored revisions in their order. The index knows the length and the checksum of each. So
//! a scan collects those from the index, sorts them by revision, and combines them.

use parking_lot::RwLock;

use crate::crc;
use crate::error::Error;
use crate::index::ResumeVersions;
use crate::key_history::KeyHistory;
use crate::key_range::KeyRange;
use crate::pin::Pin;
use crate::schema::{Bucket, BucketKey, Revision};
use crate::state::{SLICE_KEYS, State};
use crate::version::Version;

/// Maximum number of stored compaction hashes.
pub(crate) const KEPT_HASHES: usize = 10;

/// A hash of the key bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HashKv {
    /// The CRC-32C checksum.
    pub hash: u32,
    /// The compacted revision when the hash was computed; −1 without a compaction.
    pub compact_revision: i64,
    /// The last revision that the hash includes.
    pub hash_revision: i64,
    /// The current revision when the hash was requested.
    pub current_revision: i64,
    /// Whether a compaction at this revision can change the hash, as in etcd. That is so if the revision has deleted the last key.
    pub is_ambiguous: bool,
}

/// Hashes of the latest compactions by revision.
#[derive(Default)]
pub(crate) struct HashCache {
    pub(crate) kept: Vec<HashKv>,
}

impl HashCache {
    pub(crate) fn store(&mut self, hash: HashKv) {
        self.kept.push(hash);
        self.kept.sort_by_key(|h| h.hash_revision);
        let excess = self.kept.len().saturating_sub(KEPT_HASHES);
        self.kept.drain(..excess);
    }

    pub(crate) fn get(&self, revision: i64) -> Option<HashKv> {
        self.kept
            .iter()
            .find(|h| h.hash_revision == revision)
            .copied()
    }
}

/// Selects which revisions up to the compacted one are hashed.
#[derive(Debug)]
pub(crate) enum KeepRule {
    /// Revisions that are visible at the hash's revision. The pin keeps later compactions from removing any meanwhile.
    Read(Pin),
    /// Revisions that remain after a compaction at the hash's revision. That compaction waits for the scan.
    Compaction,
}

/// What one revision contributes to a hash.
struct Part {
    main: i64,
    sub: u32,
    length: u32,
    checksum: u32,
    tombstone: bool,
}

impl Part {
    fn of(version: &Version) -> Self {
        let Version {
            main,
            sub,
            length,
            checksum,
            tombstone,
            ..
        } = *version;
        Part {
            main,
            sub,
            length,
            checksum,
            tombstone,
        }
    }

    fn append_to(&self, crc: u32) -> u32 {
        let key = BucketKey {
            revision: Revision::new(self.main, i64::from(self.sub)),
            tombstone: self.tombstone,
        };
        crc::combine(
            crc32c::crc32c_append(crc, &key.encode()),
            self.checksum,
            self.length,
        )
    }
}

/// A hash computation in progress.
pub(crate) struct HashScan {
    compacted: i64,
    revision: i64,
    rule: KeepRule,
    epoch: u64,
    /// Where the walk over the index continues; `None` after it.
    walk: Option<ResumeVersions>,
    /// The revisions to hash. After the walk, they are sorted from the newest to the oldest.
    parts: Vec<Part>,
    /// What the last compaction left, as long as no key is known to be kept. If none is, etcd hashes these revisions too.
    left_by_compaction: Option<Vec<Part>>,
    has_keys: bool,
    ends_with_deletion: bool,
    crc: u32,
}

impl HashScan {
    pub(crate) fn new(state: &State, compacted: i64, revision: i64, rule: KeepRule) -> Self {
        Self {
            compacted,
            revision,
            rule,
            epoch: state.epoch,
            walk: Some(None),
            // The list must not be copied under the lock of the index.
            parts: Vec::with_capacity(state.index.keys() + state.index.garbage()),
            left_by_compaction: Some(Vec::new()),
            has_keys: false,
            ends_with_deletion: false,
            crc: crc32c::crc32c(Bucket::Key.name().as_bytes()),
        }
    }

    /// Runs all remaining steps.
    pub(crate) fn run(mut self, state: &RwLock<State>) -> Result<HashKv, Error> {
        loop {
            if let Some(hash) = self.step(state, SLICE_KEYS)? {
                return Ok(hash);
            }
        }
    }

    /// Processes up to `max` revisions; returns the hash when it is complete.
    ///
    /// # Errors
    /// The hash's revision was compacted, or the state was replaced.
    pub(crate) fn step(
        &mut self,
        state: &RwLock<State>,
        max: usize,
    ) -> Result<Option<HashKv>, Error> {
        let max = max.clamp(1, SLICE_KEYS);
        if let Some(resume) = &self.walk.clone() {
            self.collect(&state.read(), resume, max)?;
            if self.walk.is_none() {
                self.parts
                    .extend(self.left_by_compaction.take().into_iter().flatten());
                self.parts
                    .sort_unstable_by_key(|part| std::cmp::Reverse((part.main, part.sub)));
            }
            return Ok(None);
        }
        let oldest = self
            .parts
            .drain(self.parts.len().saturating_sub(max)..)
            .rev();
        self.crc = oldest.fold(self.crc, |crc, part| part.append_to(crc));
        Ok(self.parts.is_empty().then(|| HashKv {
            hash: self.crc,
            compact_revision: self.compacted,
            hash_revision: self.revision,
            current_revision: state.read().current,
            is_ambiguous: self.ends_with_deletion && !self.has_keys && self.compacted > 0,
        }))
    }

    fn collect(&mut self, state: &State, resume: &ResumeVersions, max: usize) -> Result<(), Error> {
        if state.epoch != self.epoch {
            return Err(Error::Compacted);
        }
        if let KeepRule::Read(pin) = &self.rule {
            pin.check(state)?;
            state.check_readable(self.revision)?;
        }
        let select = |history: &KeyHistory, version: &Version| self.select(history, version);
        self.walk = (state.index)
            .walk_versions(KeyRange::From(&[]), resume, max, select)
            .map(Some);
        Ok(())
    }

    /// Adds a version to the hash if etcd would still store and hash it.
    fn select(&mut self, history: &KeyHistory, version: &Version) {
        if version.main > self.revision {
            return;
        }
        let is_visible_at = |at| !version.tombstone && history.at(at) == Some(version);
        // The search in the key's versions is skipped where its result changes nothing.
        let is_undecided = !self.has_keys || version.main <= self.compacted;
        // A key that the hash's own revision has deleted counts as deleted in etcd, even if that revision has put it again.
        let is_put_again = || {
            let earlier = history.before(version.revision());
            version.main > self.compacted
                && earlier.is_some_and(|it| it.tombstone && it.main == self.revision)
        };
        let is_visible = is_undecided && is_visible_at(self.revision) && !is_put_again();
        let is_last_tombstone = version.tombstone && version.main == self.revision;
        self.has_keys |= is_visible;
        self.ends_with_deletion |= is_last_tombstone;
        // A compaction also keeps a tombstone exactly at its revision.
        if is_visible || is_last_tombstone && matches!(self.rule, KeepRule::Compaction) {
            self.left_by_compaction = None;
        }
        if is_visible || version.main > self.compacted {
            self.parts.push(Part::of(version));
        } else if let Some(left) = &mut self.left_by_compaction
            && is_visible_at(self.compacted)
        {
            left.push(Part::of(version));
        }
    }
}
