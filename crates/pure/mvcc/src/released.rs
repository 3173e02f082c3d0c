//! The revisions of a compaction between their release by the index and their deletion from the file.

use crate::schema::{BucketKey, RevisionBytes};

/// Revisions that no reader can find, because the index has released them, but that are still in the file.
///
/// The index releases revisions in the order in which they were replaced, and these are spread over the whole file.
/// Their deletion follows the order of the file, so that the commits during a compaction write each page once. For each
/// key, this order also deletes older revisions first: after a crash, no deleted key exists again.
#[derive(Debug, Default)]
pub(crate) struct Released {
    /// Each with its size in bytes. Sorted from the newest to the oldest one when the deletion begins.
    keys: Vec<(BucketKey, usize)>,
    deleting: bool,
}

impl Released {
    /// Number of revisions to delete.
    pub(crate) fn len(&self) -> usize {
        self.keys.len()
    }

    /// The list to which the index adds what it releases.
    pub(crate) fn list(&mut self) -> &mut Vec<(BucketKey, usize)> {
        &mut self.keys
    }

    /// Sorts the revisions, so that they can be deleted.
    pub(crate) fn begin_deletion(&mut self) {
        self.keys.sort_unstable_by(|a, b| b.cmp(a));
        self.deleting = true;
    }

    /// Takes up to `max` revisions to delete, from the oldest one, with their total size. Returns `None` if more can be released first.
    pub(crate) fn next_to_delete(&mut self, max: usize) -> Option<(Vec<RevisionBytes>, usize)> {
        if !self.deleting || self.keys.is_empty() {
            self.deleting = false;
            return None;
        }
        let kept = self.keys.len().saturating_sub(max);
        let bytes = self.keys[kept..].iter().map(|it| it.1).sum();
        let next = self.keys.drain(kept..).rev();
        Some((next.map(|it| it.0.encode()).collect(), bytes))
    }
}
