//! Versions that a compaction has passed, and that stay in the index because a reader needs them. They leave the database like all
//! others, so the pairs that readers need are copied first.
//!
//! The versions after a held one can be removed, except for the key's deletion. Without that, the key would exist again for other
//! readers.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use crate::schema::Revision;
use crate::spill::SpilledPair;
use crate::version::Version;

/// Names a held version by its key, whether it is a tombstone, and its revision. The puts of a key come before its tombstones,
/// which may be held only because of them.
pub(crate) type HeldId = (Arc<[u8]>, bool, Revision);

/// The held versions, each with the main revision that replaced it.
#[derive(Default)]
pub(crate) struct Held {
    versions: BTreeMap<HeldId, (Version, i64)>,
    /// Versions whose pairs must be copied before the database deletes them.
    pub(crate) uncopied: Vec<Version>,
    copies: BTreeMap<Revision, SpilledPair>,
    copied_bytes: u64,
}

impl Held {
    pub(crate) fn len(&self) -> usize {
        self.versions.len()
    }

    pub(crate) fn contains(&self, key: &Arc<[u8]>, version: &Version) -> bool {
        !self.versions.is_empty()
            && (self.versions).contains_key(&(
                Arc::clone(key),
                version.tombstone,
                version.revision(),
            ))
    }

    /// Size of the copied pairs.
    pub(crate) fn copied_bytes(&self) -> u64 {
        self.copied_bytes
    }

    pub(crate) fn copy_of(&self, version: &Version) -> Option<&SpilledPair> {
        self.copies.get(&version.revision())
    }

    pub(crate) fn add_copy(&mut self, version: &Version, copy: SpilledPair) {
        self.copied_bytes += u64::from(version.length);
        self.copies.insert(version.revision(), copy);
    }

    pub(crate) fn remove_copy(&mut self, version: &Version) {
        if self.copies.remove(&version.revision()).is_some() {
            self.copied_bytes -= u64::from(version.length);
        }
    }

    pub(crate) fn insert(&mut self, key: Arc<[u8]>, version: Version, replaced: i64) {
        let id = (key, version.tombstone, version.revision());
        let before = self.versions.insert(id, (version, replaced));
        assert!(before.is_none(), "a version is held once");
    }

    /// Takes out the first version after `id`.
    pub(crate) fn take_after(&mut self, id: Option<&HeldId>) -> Option<(HeldId, Version, i64)> {
        let from = id.map_or(Bound::Unbounded, Bound::Excluded);
        let next = self.versions.range((from, Bound::Unbounded)).next()?.0;
        let (id, (version, replaced)) = self.versions.remove_entry(&next.clone())?;
        Some((id, version, replaced))
    }

    /// The revision of the newest held tombstone of a key or, with `tombstone` false, of its newest held put.
    pub(crate) fn newest(&self, key: &Arc<[u8]>, tombstone: bool) -> Option<Revision> {
        if self.versions.is_empty() {
            return None;
        }
        let id = |main| (Arc::clone(key), tombstone, Revision::new(main, 0));
        let ((_, _, revision), _) = self.versions.range(id(0)..id(i64::MAX)).next_back()?;
        Some(*revision)
    }
}
