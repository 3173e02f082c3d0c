//! Decoded revisions of the file, without their values, on their way into the index.

/// Number of revisions in a full batch: enough that waking another thread for it costs little.
const REVISIONS_MAX: usize = 4096;
/// Size of the keys from which on a batch is full, in bytes.
const KEY_BYTES_MAX: usize = 256 << 10;

/// What the index and the leases need of one revision. A tombstone has zeros in `created`, `version` and `lease`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StoredRevision {
    pub(crate) main: i64,
    pub(crate) sub: u32,
    pub(crate) tombstone: bool,
    pub(crate) created: i64,
    pub(crate) version: i64,
    pub(crate) lease: i64,
}

/// Consecutive revisions with their keys.
#[derive(Debug)]
pub struct RevisionBatch {
    /// All keys, one after the other.
    keys: Vec<u8>,
    /// Each revision, and the length of its key.
    revisions: Vec<(StoredRevision, usize)>,
}

impl RevisionBatch {
    pub(crate) fn new() -> Self {
        RevisionBatch {
            keys: Vec::new(),
            revisions: Vec::with_capacity(REVISIONS_MAX),
        }
    }

    pub(crate) fn push(&mut self, key: &[u8], revision: StoredRevision) {
        self.keys.extend_from_slice(key);
        self.revisions.push((revision, key.len()));
    }

    pub(crate) fn is_full(&self) -> bool {
        self.revisions.len() >= REVISIONS_MAX || self.keys.len() >= KEY_BYTES_MAX
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&[u8], &StoredRevision)> {
        let mut rest = &self.keys[..];
        self.revisions.iter().map(move |(revision, len)| {
            let (key, after) = rest.split_at(*len);
            rest = after;
            (key, revision)
        })
    }
}
