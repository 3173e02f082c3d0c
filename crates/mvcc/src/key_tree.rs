//! All keys in their order: a tree of three levels, so that no change moves more than a few hundred items.
//!
//! The root lists branches, a branch lists leaves, and a leaf lists keys. Each node counts its existing keys, so that a range
//! can be counted without visiting its keys. With ten million keys the root has about 400 branches.

use std::sync::Arc;

use crate::key_history::KeyHistory;
use crate::sorted_list::{Keyed, SortedList};
use crate::version::Version;

/// A leaf with this many keys is split, and so is a branch with this many leaves. Unit tests need few keys for three levels.
const CHILDREN_MAX: usize = if cfg!(test) { 16 } else { 256 };

/// A leaf or a branch. Only the single leaf of an empty tree has no children.
struct Node<T> {
    /// A key that is not above any key of this node, and above all keys of the nodes before it. A branch has the separator of
    /// its first leaf, and the first branch has the empty one.
    separator: Arc<[u8]>,
    children: SortedList<T>,
    /// Number of existing keys below this node.
    live: usize,
}

type Leaf = Node<KeyHistory>;
type Branch = Node<Leaf>;

/// A child of a node.
trait Child: Keyed {
    /// The lowest key that belongs to this child.
    fn lowest(&self) -> &Arc<[u8]>;
    /// Number of its existing keys.
    fn live(&self) -> usize;
}

impl Child for KeyHistory {
    fn lowest(&self) -> &Arc<[u8]> {
        &self.key
    }

    fn live(&self) -> usize {
        usize::from(self.is_live())
    }
}

impl<T> Keyed for Node<T> {
    fn key(&self) -> &[u8] {
        &self.separator
    }
}

impl<T> Child for Node<T> {
    fn lowest(&self) -> &Arc<[u8]> {
        &self.separator
    }

    fn live(&self) -> usize {
        self.live
    }
}

fn count_live<T: Child>(children: &[T]) -> usize {
    children.iter().map(Child::live).sum()
}

/// Returns the position of the node to which `key` belongs.
fn node_of<T>(nodes: &SortedList<Node<T>>, key: &[u8]) -> usize {
    nodes.search(key).unwrap_or_else(|after| after - 1)
}

/// Moves the children of node `at`, from child `from` on, into a new node after it.
fn split<T: Child>(nodes: &mut SortedList<Node<T>>, at: usize, from: usize) {
    let children = nodes[at].children.split_off(from);
    let (separator, live) = (children[0].lowest().clone(), count_live(&children));
    nodes[at].live -= live;
    nodes.insert(
        at + 1,
        Node {
            separator,
            children,
            live,
        },
    );
}

/// Joins node `at` with a neighbour if it has few children and both fit into half a node, or if it has no children.
fn join<T: Child>(nodes: &mut SortedList<Node<T>>, at: usize) {
    let length = nodes[at].children.len();
    if length >= CHILDREN_MAX / 4 || nodes.len() == 1 {
        return;
    }
    let left = at.min(nodes.len() - 2);
    let joined = nodes[left].children.len() + nodes[left + 1].children.len();
    if length == 0 || joined <= CHILDREN_MAX / 2 {
        let right = nodes.remove(left + 1);
        nodes[left].live += right.live;
        nodes[left].children.append(right.children);
    }
}

/// The place of a key, or the place where it would be inserted. It is valid until a key is inserted or removed.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Position {
    branch: usize,
    leaf: usize,
    at: usize,
}

impl Position {
    /// The position after this key.
    pub(crate) fn next(self) -> Self {
        Position {
            at: self.at + 1,
            ..self
        }
    }
}

/// The keys with their versions.
pub(crate) struct KeyTree {
    branches: SortedList<Branch>,
    len: usize,
}

impl Default for KeyTree {
    fn default() -> Self {
        fn first<T: Keyed>(children: Vec<T>) -> Node<T> {
            Node {
                separator: Arc::default(),
                children: SortedList::new(children),
                live: 0,
            }
        }
        KeyTree {
            branches: SortedList::new(vec![first(vec![first(Vec::new())])]),
            len: 0,
        }
    }
}

impl KeyTree {
    /// Number of keys, including deleted ones.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Number of existing keys.
    pub(crate) fn live(&self) -> usize {
        count_live(&self.branches)
    }

    /// Number of existing keys before a position.
    pub(crate) fn live_before(&self, position: Position) -> usize {
        let leaves = &self.branches[position.branch].children;
        count_live(&self.branches[..position.branch])
            + count_live(&leaves[..position.leaf])
            + count_live(&leaves[position.leaf].children[..position.at])
    }

    pub(crate) fn find(&self, key: &[u8]) -> Result<Position, Position> {
        let branch = node_of(&self.branches, key);
        let leaves = &self.branches[branch].children;
        let leaf = node_of(leaves, key);
        let position = |at| Position { branch, leaf, at };
        leaves[leaf]
            .children
            .search(key)
            .map(position)
            .map_err(position)
    }

    /// Returns the key at a position that [`KeyTree::find`] or [`KeyTree::settle`] has found.
    pub(crate) fn get(&self, position: Position) -> &KeyHistory {
        &self.branches[position.branch].children[position.leaf].children[position.at]
    }

    /// Returns the position of the first key at or after `position`.
    pub(crate) fn settle(&self, mut position: Position) -> Option<Position> {
        loop {
            let leaves = &self.branches.get(position.branch)?.children;
            position = match leaves.get(position.leaf) {
                Some(leaf) if position.at < leaf.children.len() => return Some(position),
                Some(_) => Position {
                    leaf: position.leaf + 1,
                    at: 0,
                    ..position
                },
                None => Position {
                    branch: position.branch + 1,
                    leaf: 0,
                    at: 0,
                },
            };
        }
    }

    /// Returns the keys from a position on.
    pub(crate) fn iter_from(&self, start: Position) -> impl Iterator<Item = &KeyHistory> {
        let first = &self.branches[start.branch].children;
        let later = self.branches[start.branch + 1..]
            .iter()
            .flat_map(|branch| branch.children.iter());
        let leaves = first[start.leaf + 1..].iter().chain(later);
        let keys = first[start.leaf]
            .children
            .get(start.at..)
            .unwrap_or_default();
        keys.iter()
            .chain(leaves.flat_map(|leaf| leaf.children.iter()))
    }

    /// Adds a version to the key at a position.
    pub(crate) fn push(&mut self, position: Position, next: Version, lease: i64) {
        let branch = &mut self.branches[position.branch];
        let leaf = &mut branch.children[position.leaf];
        let history = &mut leaf.children[position.at];
        let before = history.live();
        history.push(next, lease);
        let after = history.live();
        leaf.live = leaf.live + after - before;
        branch.live = branch.live + after - before;
    }

    /// See [`KeyHistory::take_oldest`].
    pub(crate) fn take_oldest(&mut self, position: Position, tombstone: bool) -> Option<Version> {
        let leaf = &mut self.branches[position.branch].children[position.leaf];
        leaf.children[position.at].take_oldest(tombstone)
    }

    /// Inserts a key at the position that [`KeyTree::find`] has returned for it.
    pub(crate) fn insert(&mut self, position: Position, history: KeyHistory) {
        let is_last = self.settle(position).is_none();
        let live = history.live();
        let branch = &mut self.branches[position.branch];
        let leaf = &mut branch.children[position.leaf];
        leaf.children.insert(position.at, history);
        leaf.live += live;
        branch.live += live;
        self.len += 1;
        // Keys that are inserted in order leave full nodes behind.
        let from = if is_last {
            CHILDREN_MAX - 1
        } else {
            CHILDREN_MAX / 2
        };
        if leaf.children.len() >= CHILDREN_MAX {
            split(&mut branch.children, position.leaf, from);
        }
        if branch.children.len() >= CHILDREN_MAX {
            split(&mut self.branches, position.branch, from);
        }
    }

    /// Removes a deleted key.
    pub(crate) fn remove(&mut self, position: Position) {
        let branch = &mut self.branches[position.branch];
        let removed = branch.children[position.leaf].children.remove(position.at);
        assert!(!removed.is_live(), "only a deleted key leaves the index");
        self.len -= 1;
        join(&mut branch.children, position.leaf);
        let is_empty = branch.children.len() == 1 && branch.children[0].children.is_empty();
        if is_empty && self.branches.len() > 1 {
            self.remove_branch(position.branch);
        } else {
            join(&mut self.branches, position.branch);
        }
    }

    /// Removes a branch without keys. If it is the first one, its successor takes over the empty separator.
    fn remove_branch(&mut self, at: usize) {
        let removed = self.branches.remove(at);
        if at == 0 {
            let mut branch = self.branches.remove(0);
            let mut leaf = branch.children.remove(0);
            leaf.separator = removed.separator.clone();
            branch.separator = removed.separator;
            branch.children.insert(0, leaf);
            self.branches.insert(0, branch);
        }
    }

    /// Checks the order of keys and separators, the sizes of the nodes and their counts.
    #[cfg(test)]
    pub(crate) fn assert_shape(&self) {
        let mut last: Option<&[u8]> = None;
        assert!(self.branches[0].separator.is_empty());
        for branch in self.branches.iter() {
            assert!(branch.children.len() < CHILDREN_MAX);
            assert_eq!(branch.separator, branch.children[0].separator);
            assert_eq!(branch.live, count_live(&branch.children));
            for leaf in branch.children.iter() {
                assert!(leaf.children.len() < CHILDREN_MAX);
                assert!(!leaf.children.is_empty() || self.len == 0);
                assert_eq!(leaf.live, count_live(&leaf.children));
                assert!(last < Some(&leaf.separator));
                for history in leaf.children.iter() {
                    assert!(leaf.separator <= history.key && last < Some(&history.key));
                    last = Some(&history.key);
                }
            }
        }
        assert_eq!(self.iter_from(Position::default()).count(), self.len);
    }
}
