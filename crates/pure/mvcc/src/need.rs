//! Which versions a long read needs, in a form that a compaction can compare with each version that it removes.

use bytes::Bytes;

use crate::events::EventRef;
use crate::key_range::KeyRange;

/// The versions that one reader needs: those of a key range that were written and replaced within bounds.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Need {
    /// The versions were replaced after this main revision. Needs are ordered by it.
    pub(crate) replaced_after: i64,
    /// They were replaced at this main revision or before.
    pub(crate) replaced_by: i64,
    /// They were written at this main revision or before.
    pub(crate) written_by: i64,
    /// The key and the end of the range, as in a request.
    pub(crate) keys: (Bytes, Bytes),
    /// Whether the reader needs the stored pairs, and not only what the index knows.
    pub(crate) reads_pairs: bool,
}

impl Need {
    /// What the index knows about every version that is visible at `revision` or later.
    pub(crate) fn everything_from(revision: i64) -> Self {
        Need {
            replaced_after: revision,
            replaced_by: i64::MAX,
            written_by: i64::MAX,
            keys: (Bytes::new(), Bytes::from_static(&[0])),
            reads_pairs: false,
        }
    }

    /// The stored versions of these events, which are in the order of their revisions.
    pub(crate) fn of_events<'e>(events: impl Iterator<Item = EventRef<'e>> + Clone) -> Self {
        let keys = events.clone().map(|event| event.key);
        let (first, last) = (keys.clone().min(), keys.max());
        let mut revisions = events.map(|event| event.revision);
        let from = revisions.next().unwrap_or_default();
        Need {
            replaced_after: from,
            replaced_by: i64::MAX,
            written_by: revisions.last().unwrap_or(from),
            keys: (
                Bytes::copy_from_slice(first.unwrap_or_default()),
                end_after(last.unwrap_or_default()),
            ),
            reads_pairs: true,
        }
    }

    /// Returns a need that covers all versions of both.
    pub(crate) fn joined(self, other: Need) -> Need {
        let end = |(key, range_end): &(Bytes, Bytes)| match KeyRange::new(key, range_end) {
            KeyRange::Key(key) => Some(end_after(key)),
            KeyRange::Until(..) => Some(range_end.clone()),
            KeyRange::From(_) => None,
        };
        let ends = end(&self.keys).zip(end(&other.keys));
        let end = ends.map_or(Bytes::from_static(&[0]), |(one, two)| one.max(two));
        Need {
            replaced_after: self.replaced_after.min(other.replaced_after),
            replaced_by: self.replaced_by.max(other.replaced_by),
            written_by: self.written_by.max(other.written_by),
            keys: (self.keys.0.min(other.keys.0), end),
            reads_pairs: self.reads_pairs || other.reads_pairs,
        }
    }

    /// Whether the reader needs the version of `key` with these main revisions.
    pub(crate) fn covers(&self, key: &[u8], written: i64, replaced: i64) -> bool {
        self.replaced_after < replaced
            && replaced <= self.replaced_by
            && written <= self.written_by
            && KeyRange::new(&self.keys.0, &self.keys.1).contains(key)
    }
}

/// Returns the end of a key range whose last key is `last`.
pub(crate) fn end_after(last: &[u8]) -> Bytes {
    [last, &[0]].concat().into()
}
