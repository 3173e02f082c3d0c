//! The keys that a request names.

/// A key range, as etcd defines it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyRange<'a> {
    /// A single key.
    Key(&'a [u8]),
    /// Keys from the first (inclusive) to the second (exclusive).
    Until(&'a [u8], &'a [u8]),
    /// This key and all after it.
    From(&'a [u8]),
}

impl<'a> KeyRange<'a> {
    /// Creates a range from a request. An empty `range_end` means a single key, a single zero byte means no upper
    /// bound.
    pub(crate) fn new(key: &'a [u8], range_end: &'a [u8]) -> Self {
        match range_end {
            [] => KeyRange::Key(key),
            [0] => KeyRange::From(key),
            end => KeyRange::Until(key, end),
        }
    }

    pub(crate) fn start(self) -> &'a [u8] {
        match self {
            KeyRange::Key(key) | KeyRange::Until(key, _) | KeyRange::From(key) => key,
        }
    }

    pub(crate) fn contains(self, key: &[u8]) -> bool {
        key >= self.start() && !self.is_past(key)
    }

    pub(crate) fn is_past(self, key: &[u8]) -> bool {
        match self {
            KeyRange::Key(only) => key != only,
            KeyRange::Until(_, end) => key >= end,
            KeyRange::From(_) => false,
        }
    }
}
