//! Sets of keys: the union of the key ranges in several permissions.

use crate::range_end::{End, is_open};
use crate::reversed_range::SearchTree;

/// The keys that a user may read, or those that it may write.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct KeyRanges {
    /// Disjoint, non-adjacent ranges in key order.
    merged: Vec<(Box<[u8]>, End)>,
    /// Decides about ranges whose end is before their start.
    tree: SearchTree,
}

impl KeyRanges {
    /// Builds the union of permissions, which are in the order of the user's roles.
    pub(crate) fn of<'a>(grants: impl IntoIterator<Item = (&'a [u8], &'a [u8])>) -> Self {
        let grants = Vec::from_iter(grants);
        // Early releases of etcd 3.5 have stored permissions with an empty key, or with an end before their start. They permit nothing.
        let mut ranges: Vec<(Box<[u8]>, End)> = (grants.iter())
            .filter(|(key, range_end)| is_valid_grant(key, range_end))
            .map(|(key, range_end)| ((*key).into(), End::of(key, range_end)))
            .collect();
        ranges.sort();
        let mut merged: Vec<(Box<[u8]>, End)> = Vec::with_capacity(ranges.len());
        for (begin, end) in ranges {
            match merged.last_mut() {
                Some((_, last)) if last.reaches(&begin) => {
                    if end > *last {
                        *last = end;
                    }
                }
                _ => merged.push((begin, end)),
            }
        }
        let tree = SearchTree::of(&grants);
        KeyRanges { merged, tree }
    }

    /// Returns the end of the range that contains a key.
    fn holding(&self, key: &[u8]) -> Option<&End> {
        let after = self.merged.partition_point(|(begin, _)| **begin <= *key);
        let (_, end) = self.merged.get(after.checked_sub(1)?)?;
        end.is_after(key).then_some(end)
    }

    /// Whether the set contains `key` or, if `range_end` is not empty, the whole range.
    pub(crate) fn cover(&self, key: &[u8], range_end: &[u8]) -> bool {
        match self.holding(key) {
            None => false,
            Some(_) if range_end.is_empty() => true,
            Some(_) if range_end < key && !is_open(range_end) => self.tree.permits(key, range_end),
            Some(end) => end.reaches(range_end),
        }
    }
}

/// Whether a permission's range is valid.
pub(crate) fn is_valid_grant(key: &[u8], range_end: &[u8]) -> bool {
    !key.is_empty() && (range_end.is_empty() || key < range_end || is_open(range_end))
}

#[cfg(test)]
mod tests {
    use super::*;

    use proptest::prelude::*;
    /// Whether a key or range contains a given key.
    fn names(key: &[u8], range_end: &[u8], one: &[u8]) -> bool {
        match range_end {
            [] => one == key,
            end if is_open(end) => one >= key,
            end => one >= key && one < end,
        }
    }

    fn check(grants: &[(&str, &str)], inside: &[(&str, &str)], outside: &[(&str, &str)]) {
        let grants = grants
            .iter()
            .map(|(key, end)| (key.as_bytes(), end.as_bytes()));
        let spans = KeyRanges::of(grants);
        for (key, end) in inside {
            assert!(
                spans.cover(key.as_bytes(), end.as_bytes()),
                "{key:?}..{end:?}"
            );
        }
        for (key, end) in outside {
            assert!(
                !spans.cover(key.as_bytes(), end.as_bytes()),
                "{key:?}..{end:?}"
            );
        }
    }

    #[test]
    fn overlapping_and_adjacent_grants_merge_and_a_gap_denies_access() {
        check(
            &[("a", "c"), ("c", "e"), ("g", "i"), ("h", "k")],
            &[("b", "d"), ("a", "e"), ("g", "k"), ("h", ""), ("a", "")],
            &[("a", "f"), ("e", ""), ("d", "h"), ("k", ""), ("a", "\0")],
        );
        // A single key and the range that starts directly after it are adjacent.
        check(
            &[("a", ""), ("a\0", "b")],
            &[("a", "b")],
            &[("a", "c"), ("b", "")],
        );
        check(
            &[("m", "\0")],
            &[("m", ""), ("x", "\0"), ("n", "z")],
            &[("a", "\0"), ("l", "n")],
        );
        check(&[("\0", "\0")], &[("\0", "\0"), ("a", ""), ("a", "b")], &[]);
        check(&[], &[], &[("a", ""), ("a", "b")]);
        check(
            &[("", "\0"), ("", "z")],
            &[],
            &[("a", ""), ("a", "b"), ("b", "a")],
        );
        // Of a range without keys, the start must be permitted.
        check(
            &[("c", "e")],
            &[("d", "a"), ("d", "d")],
            &[("f", "a"), ("f", "f")],
        );
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        /// With an alphabet of two letters, a range is covered exactly if each of its keys is in a permission.
        #[test]
        fn a_range_is_covered_only_if_every_key_in_it_is_granted(
            grants in prop::collection::vec(("[ab]{1,2}", "[ab]{0,2}"), 0..6),
            key in "[ab]{1,2}",
            end in "[ab]{0,2}",
        ) {
            let granted: Vec<(&[u8], &[u8])> = grants
                .iter()
                .filter(|(key, end)| is_valid_grant(key.as_bytes(), end.as_bytes()))
                .map(|(key, end)| (key.as_bytes(), end.as_bytes()))
                .collect();
            prop_assume!(end.is_empty() || end > key);
            // One key for every gap between the bounds above: each short word, and the key directly after it.
            let mut universe: Vec<Vec<u8>> = Vec::new();
            for word in ["a", "b", "aa", "ab", "ba", "bb"] {
                universe.push(word.into());
                universe.push([word.as_bytes(), b"\0"].concat());
            }
            let all = universe
                .iter()
                .filter(|one| names(key.as_bytes(), end.as_bytes(), one))
                .all(|one| granted.iter().any(|(from, to)| names(from, to, one)));
            prop_assert_eq!(KeyRanges::of(granted.iter().copied()).cover(key.as_bytes(), end.as_bytes()), all);
        }
    }
}
