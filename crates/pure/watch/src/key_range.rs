//! The key range of a watcher.

use bytes::Bytes;

/// A key range. It owns its bytes, so that the request's buffer can be freed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyRange {
    /// One key.
    Key(Bytes),
    /// From the first key (inclusive) to the second (exclusive).
    Range(Bytes, Bytes),
    /// From this key on, with no upper bound.
    From(Bytes),
}

impl KeyRange {
    /// Converts etcd's representation. An empty key is the smallest key. An empty end means only the key itself, and
    /// an end of one zero byte means no upper bound. Returns `None` if the range is empty.
    pub fn new(key: &[u8], range_end: &[u8]) -> Option<Self> {
        let key: &[u8] = if key.is_empty() { &[0] } else { key };
        let start = Bytes::copy_from_slice(key);
        match range_end {
            [] => Some(KeyRange::Key(start)),
            [0] => Some(KeyRange::From(start)),
            end if key < end => Some(KeyRange::Range(start, Bytes::copy_from_slice(end))),
            _ => None,
        }
    }

    /// The first key of the range.
    pub fn start(&self) -> &Bytes {
        let (KeyRange::Key(start) | KeyRange::Range(start, _) | KeyRange::From(start)) = self;
        start
    }

    /// The end of the range in etcd's representation.
    pub fn end(&self) -> &[u8] {
        match self {
            KeyRange::Key(_) => &[],
            KeyRange::Range(_, end) => end,
            KeyRange::From(_) => &[0],
        }
    }

    /// Whether the range contains the key.
    pub fn contains(&self, key: &[u8]) -> bool {
        match self {
            KeyRange::Key(one) => one == key,
            KeyRange::Range(start, end) => &start[..] <= key && key < &end[..],
            KeyRange::From(start) => &start[..] <= key,
        }
    }
}
