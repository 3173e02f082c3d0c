//! The end of a range of keys, which may be open.

/// The range end (a single zero byte) that means "no end".
const OPEN: &[u8] = &[0];

/// The end of a range. The open end is greater than all others.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum End {
    Before(Box<[u8]>),
    Open,
}

impl End {
    /// The end of a permission. As in etcd, an empty range end means a single key.
    pub(crate) fn of(key: &[u8], range_end: &[u8]) -> End {
        match range_end {
            [] => End::Before([key, &[0]].concat().into()),
            OPEN => End::Open,
            _ => End::Before(range_end.into()),
        }
    }

    pub(crate) fn is_after(&self, key: &[u8]) -> bool {
        match self {
            End::Before(end) => **end > *key,
            End::Open => true,
        }
    }

    pub(crate) fn reaches(&self, range_end: &[u8]) -> bool {
        match self {
            End::Before(end) => !is_open(range_end) && **end >= *range_end,
            End::Open => true,
        }
    }
}

/// Whether a range end means "no end".
pub(crate) fn is_open(range_end: &[u8]) -> bool {
    range_end == OPEN
}
