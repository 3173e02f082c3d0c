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
enum Older {
    /// A single version needs no allocation beside its box. A large deletion gives each of its keys such a version.
    One(Version),
    Many(VecDeque<Version>),
}

impl Older {
    /// Returns the versions in two parts.
    fn as_slices(&self) -> [&[Version]; 2] {
        match self {
            Older::One(version) => [std::slice::from_ref(version), &[]],
            Older::Many(versions) => versions.as_slices().into(),
        }
    }
}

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
        let mut parts = self.older.as_deref()?.as_slices().into_iter().rev();
        parts.find_map(|part| part[..part.partition_point(|v| v.revision() < end)].last())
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
        let parts = self.older.iter().flat_map(|older| older.as_slices());
        let older = parts.flat_map(move |part| &part[part.partition_point(|it| !is_after(it))..]);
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
        match self.older.as_deref_mut() {
            None => self.older = Some(Box::new(Older::One(old))),
            Some(Older::Many(versions)) => versions.push_back(old),
            Some(older @ &mut Older::One(first)) => *older = Older::Many([first, old].into()),
        }
    }

    /// Removes one of several versions. The newest one can be removed only if it is a tombstone that follows another one.
    pub(crate) fn remove(&mut self, revision: Revision) {
        let Some(older) = self.older.as_deref_mut() else {
            panic!("the only version of a key leaves with the key");
        };
        let (removed, is_empty) = match older {
            Older::One(version) => (Some(*version), true),
            Older::Many(versions) => {
                // The last of the older versions takes the place of the newest one.
                let position = versions.partition_point(|v| v.revision() < revision);
                let removed = versions.remove(position).or_else(|| versions.pop_back());
                if versions.capacity() > 64 && versions.len() < versions.capacity() / 4 {
                    versions.shrink_to(versions.len() * 2);
                }
                (removed, versions.is_empty())
            }
        };
        if revision == self.newest.revision() {
            let previous = removed.filter(|it| it.tombstone && self.newest.tombstone);
            self.newest = previous.unwrap_or_else(|| panic!("a deleted key stays deleted"));
        }
        if is_empty {
            self.older = None;
        }
    }

    /// Whether the key has only its newest version.
    pub(crate) fn has_one_version(&self) -> bool {
        self.older.is_none()
    }
}
