//! What the index knows about one revision of a key.

use crate::schema::{BucketKey, Revision};

/// A version of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Version {
    /// Main revision of the change.
    pub main: i64,
    /// Main revision at which the key was created; 0 in a tombstone.
    pub created: i64,
    /// Number of puts since the key was created; 0 in a tombstone.
    pub version: i64,
    /// The lease of the key; 0 if it has none, and in a tombstone.
    pub lease: i64,
    /// Position of the change in its transaction.
    pub sub: u32,
    /// Length of the stored key-value pair in bytes.
    pub length: u32,
    /// CRC-32C of the stored key-value pair.
    pub checksum: u32,
    /// Whether the change is a deletion.
    pub tombstone: bool,
}

const _: () = assert!(size_of::<Version>() == 48);

impl Version {
    /// The version of a put with its create revision, its number and its lease, or of a deletion if `put` is `None`.
    pub(crate) fn new(
        (main, sub): (i64, u32),
        put: Option<(i64, i64, i64)>,
        stored: &[u8],
    ) -> Self {
        let (created, version, lease) = put.unwrap_or_default();
        Version {
            main,
            created,
            version,
            lease,
            sub,
            // The database file holds no value of 2 GiB.
            length: u32::try_from(stored.len()).unwrap_or(u32::MAX),
            checksum: crc32c::crc32c(stored),
            tombstone: put.is_none(),
        }
    }

    /// Length of the stored key-value pair in bytes.
    pub(crate) fn stored_bytes(&self) -> usize {
        self.length as usize
    }

    /// Like [`Version::stored_bytes`], but 0 for a deletion.
    pub(crate) fn live_bytes(&self) -> usize {
        if self.tombstone {
            0
        } else {
            self.stored_bytes()
        }
    }

    /// Its key in the database file.
    pub fn key(&self) -> BucketKey {
        BucketKey {
            revision: self.revision(),
            tombstone: self.tombstone,
        }
    }

    pub(crate) fn revision(&self) -> Revision {
        Revision::new(self.main, i64::from(self.sub))
    }
}
