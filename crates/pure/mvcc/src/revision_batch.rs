//! A batch of decoded revisions, without their values, from which the index is built.
//!
//! The file has the revisions in the order in which they were written. In that order, nearly every one would go to a leaf
//! of the index that is not in the processor's cache. So each batch is sorted by key.

use std::ops::Range;

use crate::summary::Summary;
use crate::version::Version;

/// The first batches are full at this size in bytes.
const BYTES_MIN: usize = 8 << 20;
/// A later batch is full at the size of all earlier ones divided by this. About ten of its revisions then go to the same
/// leaf, however large the index is. A smaller divisor would take more memory during a start.
const SHARE_DIVISOR: usize = 16;

/// Consecutive revisions with their keys.
#[derive(Debug, Default)]
pub struct RevisionBatch {
    /// All keys, one after the other.
    keys: Vec<u8>,
    /// Each revision, and the range of its key in `keys`.
    revisions: Vec<(Version, Range<usize>)>,
    is_sorted: bool,
    /// Size of all earlier batches.
    bytes_before: usize,
}

impl RevisionBatch {
    pub(crate) fn push(&mut self, summary: Summary<'_>) {
        let start = self.keys.len();
        self.keys.extend_from_slice(summary.key);
        self.revisions
            .push((summary.version, start..self.keys.len()));
    }

    fn bytes(&self) -> usize {
        self.keys.len() + size_of_val(&self.revisions[..])
    }

    pub(crate) fn is_full(&self) -> bool {
        self.bytes() >= BYTES_MIN.max(self.bytes_before / SHARE_DIVISOR)
    }

    /// Takes all revisions, and leaves room for as many.
    pub(crate) fn take(&mut self) -> RevisionBatch {
        let next = RevisionBatch {
            keys: Vec::with_capacity(self.keys.len()),
            revisions: Vec::with_capacity(self.revisions.len()),
            is_sorted: false,
            bytes_before: self.bytes_before + self.bytes(),
        };
        std::mem::replace(self, next)
    }

    /// Sorts the revisions by key. Those of one key keep their order. A second call does nothing, so any thread that has
    /// time can do this early.
    pub fn sort(&mut self) {
        if !std::mem::replace(&mut self.is_sorted, true) {
            let key = |place: &Range<usize>| &self.keys[place.clone()];
            self.revisions.sort_by(|(_, a), (_, b)| key(a).cmp(key(b)));
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = Summary<'_>> {
        let revisions = self.revisions.iter();
        revisions.map(|(version, place)| Summary {
            key: &self.keys[place.clone()],
            version: *version,
        })
    }
}
