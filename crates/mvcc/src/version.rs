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
    pub(crate) length: StoredLength,
}

/// The length of a stored key-value pair. It takes the three bytes that would be padding in a [`Version`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct StoredLength([u8; 3]);

impl StoredLength {
    /// Stands for this length and all greater ones.
    const MAX: usize = (1 << 24) - 1;

    pub(crate) fn new(bytes: usize) -> Self {
        let [low, middle, high, ..] = bytes.min(Self::MAX).to_le_bytes();
        StoredLength([low, middle, high])
    }

    /// The length in bytes, or a lower bound of it.
    pub(crate) fn at_least(self) -> usize {
        let [low, middle, high] = self.0;
        u32::from_le_bytes([low, middle, high, 0]) as usize
    }

    /// The length in bytes; `None` if it is too great for three bytes.
    pub(crate) fn exact(self) -> Option<usize> {
        Some(self.at_least()).filter(|bytes| *bytes < Self::MAX)
    }
}

const _: () = assert!(size_of::<Version>() == 32);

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
