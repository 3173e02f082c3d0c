//! The versions of one key. A key with one version, which is the usual case, needs no allocation except for the key itself.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::schema::Revision;
use crate::sorted_list::Keyed;
use crate::version::Version;

/// A key with all its versions.
pub(crate) struct KeyHistory {
    pub(crate) key: Arc<[u8]>,
    pub(crate) newest: Version,
    older: Option<Box<Older>>,
}

/// Older versions of a key, oldest first. For most keys there are none, which costs only a pointer.
#[derive(Default)]
struct Older(VecDeque<Version>);

const _: () = assert!(size_of::<KeyHistory>() == 72);

impl Keyed for KeyHistory {
    fn key(&self) -> &[u8] {
        &self.key
    }
}

impl KeyHistory {
    pub(crate) fn new(key: Arc<[u8]>, newest: Version) -> Self {
        KeyHistory {
            key,
            newest,
            older: None,
        }
    }

    /// Whether the key exists now.
    pub(crate) fn is_live(&self) -> bool {
        !self.newest.tombstone
    }

    /// Returns the newest version at or before main revision `at`. It may be a tombstone.
    pub(crate) fn at(&self, at: i64) -> Option<&Version> {
        self.before(Revision::end_of(at))
    }

    /// Returns the newest version before a revision. It may be a tombstone.
    pub(crate) fn before(&self, end: Revision) -> Option<&Version> {
        if self.newest.revision() < end {
            return Some(&self.newest);
        }
        let older = &self.older.as_deref()?.0;
        let after = older.partition_point(|v| v.revision() < end);
        older.get(after.checked_sub(1)?)
    }

    /// Whether the key existed at main revision `at`.
    pub(crate) fn was_live(&self, at: i64) -> bool {
        self.at(at).is_some_and(|version| !version.tombstone)
    }

    /// Returns the main revisions after `oldest` that created or deleted the key, each with whether it existed afterwards.
    pub(crate) fn turnover(&self, oldest: i64) -> impl Iterator<Item = (i64, bool)> {
        let mut was_live = false;
        let states = self.after(None).map(|it| (it.main, !it.tombstone));
        states.filter(move |&(main, is_live)| {
            std::mem::replace(&mut was_live, is_live) != is_live && main > oldest
        })
    }

    /// Returns the versions after a revision, or all of them, oldest first.
    pub(crate) fn after(&self, revision: Option<Revision>) -> impl Iterator<Item = &Version> {
        let is_after = move |version: &Version| Some(version.revision()) > revision;
        let older = self.older.iter().flat_map(move |older| {
            older
                .0
                .range(older.0.partition_point(|version| !is_after(version))..)
        });
        older.chain(is_after(&self.newest).then_some(&self.newest))
    }

    pub(crate) fn push(&mut self, next: Version) {
        assert!(
            self.newest.revision() < next.revision(),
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

    /// Removes one of several versions. The newest one can be removed only if it is a tombstone that follows another one.
    pub(crate) fn remove(&mut self, revision: Revision) {
        let Some(Older(older)) = self.older.as_deref_mut() else {
            panic!("the only version of a key leaves with the key");
        };
        let position = older.partition_point(|v| v.revision() < revision);
        if older.remove(position).is_none() {
            let previous = older.pop_back();
            let previous = previous.filter(|it| it.tombstone && self.newest.tombstone);
            self.newest = previous.unwrap_or_else(|| panic!("a deleted key stays deleted"));
        }
        if older.is_empty() {
            self.older = None;
        } else if older.capacity() > 64 && older.len() < older.capacity() / 4 {
            older.shrink_to(older.len() * 2);
        }
    }

    /// Whether the key has only its newest version.
    pub(crate) fn has_one_version(&self) -> bool {
        self.older.is_none()
    }
}
