//! Finds the watchers whose key range contains a key.
//!
//! Single keys are stored in a map. Ranges are stored in a search tree, ordered by start, in which each node knows
//! the largest end in its subtree. Pseudo-random priorities balance the tree (a treap), so a lookup costs the
//! logarithm of the number of ranges plus the number of matches. Equal ranges share a node.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Included, Unbounded};

use bytes::Bytes;

use crate::key_range::KeyRange;

/// The end of a range. The open end is greater than every key and is not a key itself.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum End {
    Before(Bytes),
    Open,
}

impl End {
    fn is_after(&self, key: &[u8]) -> bool {
        match self {
            End::Before(end) => key < &end[..],
            End::Open => true,
        }
    }
}

type Link = Option<Box<Node>>;

#[derive(Debug)]
struct Node {
    start: Bytes,
    end: End,
    /// The largest end in this subtree.
    furthest: End,
    priority: u64,
    members: BTreeSet<u32>,
    left: Link,
    right: Link,
}

impl Node {
    fn refresh(&mut self) {
        let mut furthest = &self.end;
        for child in [&self.left, &self.right].into_iter().flatten() {
            furthest = furthest.max(&child.furthest);
        }
        self.furthest = furthest.clone();
    }

    fn order(&self, start: &Bytes, end: &End) -> std::cmp::Ordering {
        (start, end).cmp(&(&self.start, &self.end))
    }
}

/// Maps key ranges to members, which are numbers. A member may be added under one range only.
#[derive(Debug, Default)]
pub struct Matcher {
    keys: BTreeMap<Bytes, BTreeSet<u32>>,
    ranges: Link,
    drawn: u64,
}

impl Matcher {
    /// Adds a member.
    pub fn insert(&mut self, key_range: &KeyRange, member: u32) {
        match range(key_range) {
            Err(key) => {
                self.keys.entry(key.clone()).or_default().insert(member);
            }
            Ok((start, end)) => {
                // The priorities come from a fixed sequence, so that the insertion order does not shape the tree.
                self.drawn = self.drawn.wrapping_add(1);
                let priority = scramble(self.drawn);
                let root = self.ranges.take();
                self.ranges = Some(insert(root, start, &end, member, priority));
            }
        }
    }

    /// Removes a member that was added under this range.
    pub fn remove(&mut self, key_range: &KeyRange, member: u32) {
        match range(key_range) {
            Err(key) => {
                if let Some(members) = self.keys.get_mut(key) {
                    members.remove(&member);
                    if members.is_empty() {
                        self.keys.remove(key);
                    }
                }
            }
            Ok((start, end)) => {
                let root = self.ranges.take();
                self.ranges = remove(root, start, &end, member);
            }
        }
    }

    /// Calls `found` once for each range that contains the key, with the members of that range.
    pub fn each<'m>(&'m self, key: &[u8], found: &mut impl FnMut(&'m BTreeSet<u32>)) {
        if let Some(members) = self.keys.get(key) {
            found(members);
        }
        stab(&self.ranges, key, &mut |node| found(&node.members));
    }

    /// Returns a bound: the keys from `key` to before that bound have the same members as `key`. `None` means that all further keys do.
    pub fn next_boundary<'m>(&'m self, key: &'m [u8]) -> Option<&'m [u8]> {
        // If a member watches `key` alone, the bound is `key` itself.
        let singles = self.keys.range::<[u8], _>((Included(key), Unbounded));
        let mut first = singles.map(|(single, _)| &single[..]).next();
        let mut lower = |to: &'m [u8]| first = Some(first.map_or(to, |first| first.min(to)));
        stab(&self.ranges, key, &mut |node| {
            if let End::Before(end) = &node.end {
                lower(end);
            }
        });
        let mut link = &self.ranges;
        while let Some(node) = link {
            link = &node.right;
            if node.start[..] > *key {
                lower(&node.start);
                link = &node.left;
            }
        }
        first
    }

    /// Whether there are no members.
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.ranges.is_none()
    }
}

fn range(key_range: &KeyRange) -> Result<(&Bytes, End), &Bytes> {
    match key_range {
        KeyRange::Key(key) => Err(key),
        KeyRange::Range(start, end) => Ok((start, End::Before(end.clone()))),
        KeyRange::From(start) => Ok((start, End::Open)),
    }
}

/// Distributes a counter over all 64 bits (the finalizer of splitmix64).
fn scramble(n: u64) -> u64 {
    let mut x = n.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}

fn insert(node: Link, start: &Bytes, end: &End, member: u32, priority: u64) -> Box<Node> {
    let Some(mut node) = node else {
        return Box::new(Node {
            start: start.clone(),
            end: end.clone(),
            furthest: end.clone(),
            priority,
            members: BTreeSet::from([member]),
            left: None,
            right: None,
        });
    };
    match node.order(start, end) {
        std::cmp::Ordering::Equal => {
            node.members.insert(member);
            return node;
        }
        std::cmp::Ordering::Less => {
            let mut child = insert(node.left.take(), start, end, member, priority);
            if child.priority > node.priority {
                node.left = child.right.take();
                node.refresh();
                child.right = Some(node);
                child.refresh();
                return child;
            }
            node.left = Some(child);
        }
        std::cmp::Ordering::Greater => {
            let mut child = insert(node.right.take(), start, end, member, priority);
            if child.priority > node.priority {
                node.right = child.left.take();
                node.refresh();
                child.left = Some(node);
                child.refresh();
                return child;
            }
            node.right = Some(child);
        }
    }
    node.refresh();
    node
}

fn remove(node: Link, start: &Bytes, end: &End, member: u32) -> Link {
    let mut node = node?;
    match node.order(start, end) {
        std::cmp::Ordering::Equal => {
            node.members.remove(&member);
            if node.members.is_empty() {
                return merge(node.left, node.right);
            }
        }
        std::cmp::Ordering::Less => node.left = remove(node.left.take(), start, end, member),
        std::cmp::Ordering::Greater => node.right = remove(node.right.take(), start, end, member),
    }
    node.refresh();
    Some(node)
}

/// Merges two trees. Every range of the first must come before every range of the second.
fn merge(left: Link, right: Link) -> Link {
    match (left, right) {
        (None, one) | (one, None) => one,
        (Some(mut left), Some(mut right)) => Some(if left.priority > right.priority {
            left.right = merge(left.right.take(), Some(right));
            left.refresh();
            left
        } else {
            right.left = merge(Some(left), right.left.take());
            right.refresh();
            right
        }),
    }
}

fn stab<'m>(node: &'m Link, key: &[u8], found: &mut impl FnMut(&'m Node)) {
    let Some(node) = node else { return };
    if !node.furthest.is_after(key) {
        return;
    }
    stab(&node.left, key, found);
    if &node.start[..] <= key {
        if node.end.is_after(key) {
            found(node);
        }
        stab(&node.right, key, found);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Adds and removes random ranges, and compares each lookup with a linear search.
    #[test]
    fn the_matcher_equals_a_linear_search() {
        let mut seed = 7u64;
        let mut draw = |below: u64| {
            seed += 1;
            scramble(seed) % below
        };
        let key = |n: u64| vec![b'a' + (n / 26 % 26) as u8, b'a' + (n % 26) as u8];
        let mut matcher = Matcher::default();
        let mut held: BTreeMap<u32, KeyRange> = BTreeMap::new();
        for step in 0..1_500u32 {
            let (a, b) = (key(draw(300)), key(draw(300)));
            if draw(3) > 0 {
                let end = match draw(3) {
                    0 => Vec::new(),
                    1 => vec![0],
                    _ => b.clone(),
                };
                if let Some(key_range) = KeyRange::new(&a, &end) {
                    matcher.insert(&key_range, step);
                    held.insert(step, key_range);
                }
            } else if let Some(member) = held
                .keys()
                .copied()
                .nth(draw(held.len() as u64 + 1) as usize)
            {
                let key_range = held.remove(&member).unwrap();
                matcher.remove(&key_range, member);
            }
            let mut found = BTreeSet::new();
            matcher.each(&a, &mut |members| {
                assert!(members.iter().all(|it| found.insert(*it)), "found twice")
            });
            let expected: BTreeSet<u32> = held
                .iter()
                .filter(|(_, key_range)| key_range.contains(&a))
                .map(|(member, _)| *member)
                .collect();
            assert_eq!(found, expected);
            if a < b && matcher.next_boundary(&a).is_none_or(|end| b[..] < *end) {
                assert!(held.values().all(|it| it.contains(&a) == it.contains(&b)));
            }
        }
        for (member, key_range) in held {
            matcher.remove(&key_range, member);
        }
        assert!(matcher.is_empty());
    }

    /// A range with an open end is a type of its own. etcd has treated another form as open by mistake.
    #[test]
    fn only_a_single_zero_byte_means_an_open_range_end() {
        assert_eq!(
            KeyRange::new(b"k", b"\0"),
            Some(KeyRange::From(Bytes::from_static(b"k")))
        );
        assert_eq!(KeyRange::new(b"k", b"\0\0"), None);
        assert_eq!(KeyRange::new(b"k", b"k"), None);
        assert_eq!(
            KeyRange::new(b"", b""),
            Some(KeyRange::Key(Bytes::from_static(b"\0")))
        );
        assert_eq!(
            KeyRange::new(b"", b"\0"),
            Some(KeyRange::From(Bytes::from_static(b"\0")))
        );
    }
}
