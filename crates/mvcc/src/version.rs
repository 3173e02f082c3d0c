//! What the index knows about one revision of a key.

use crate::schema::{BucketKey, Revision};

/// A version of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Version {
    pub(crate) main: i64,
    /// Main revision at which the key was created; 0 in a tombstone.
    pub(crate) created: i64,
    /// Number of puts since the key was created; 0 in a tombstone.
    pub(crate) version: i64,
    pub(crate) sub: u32,
    pub(crate) tombstone: bool,
}

impl Version {
    pub(crate) fn key(&self) -> BucketKey {
        BucketKey {
            revision: self.revision(),
            tombstone: self.tombstone,
        }
    }

    pub(crate) fn revision(&self) -> Revision {
        Revision::new(self.main, i64::from(self.sub))
    }
}
