//! The keys that a request names.

use bytes::Bytes;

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

/// The union of key ranges.
pub(crate) struct KeyRanges<'a>(Vec<KeyRange<'a>>);

impl<'a> KeyRanges<'a> {
    /// Takes the key and the `range_end` of each range.
    pub(crate) fn of(ranges: &'a [(Bytes, Bytes)]) -> Self {
        let mut ranges = Vec::from_iter(ranges.iter().map(|(key, end)| KeyRange::new(key, end)));
        ranges.sort_unstable_by_key(|range| range.start());
        // A range that ends within an earlier one is dropped. So the last range that starts at or before a key reaches furthest.
        ranges.dedup_by(|range, earlier| match (*range, *earlier) {
            (_, KeyRange::From(_)) => true,
            (KeyRange::Key(key), earlier) => earlier.contains(key),
            (KeyRange::Until(start, end), _) if end <= start => true,
            (KeyRange::Until(_, end), KeyRange::Until(_, earlier_end)) => end <= earlier_end,
            _ => false,
        });
        KeyRanges(ranges)
    }

    pub(crate) fn contain(&self, key: &[u8]) -> bool {
        let started = self.0.partition_point(|range| range.start() <= key);
        self.0[..started].last().is_some_and(|it| !it.is_past(key))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_union_has_the_keys_of_each_of_its_ranges() {
        let mut next = crate::seeded_numbers(5);
        let key = |n: u64| Bytes::from(vec![1 + (n % 12) as u8]);
        for _ in 0..2_000 {
            let ranges = (0..next() % 6).map(|_| match next() % 8 {
                0 => (key(next()), Bytes::from_static(&[0])),
                1..=3 => (key(next()), Bytes::new()),
                _ => (key(next()), key(next())),
            });
            let ranges = Vec::from_iter(ranges);
            let union = KeyRanges::of(&ranges);
            for key in (0..12).map(key) {
                let has = |(start, end): &(Bytes, Bytes)| KeyRange::new(start, end).contains(&key);
                assert_eq!(union.contain(&key), ranges.iter().any(has), "{ranges:?}");
            }
        }
    }
}
