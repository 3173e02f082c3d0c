//! All keys in their order: a tree of three levels, so that no change moves more than a few hundred items.
//!
//! The root lists branches, a branch lists leaves, and a leaf lists keys. Each node counts its existing keys, so that a range
//! can be counted without visiting its keys. With ten million keys the root has about 400 branches.
//!
//! Each page of a list counts the rest of its range at the revision of the first page. So a branch also keeps its [`Turnover`].

use std::cmp::Ordering;
use std::sync::Arc;

use crate::key_history::KeyHistory;
use crate::schema::Revision;
use crate::sorted_list::{Keyed, SortedList};
use crate::turnover::Turnover;
use crate::version::Version;

/// A leaf with this many keys is split, and so is a branch with this many leaves. Unit tests need few keys for three levels.
const CHILDREN_MAX: usize = if cfg!(test) { 16 } else { 256 };

/// A leaf or a branch. Only the single leaf of an empty tree has no children.
struct Node<T: Child> {
    /// A key that is not above any key of this node, and above all keys of the nodes before it. A branch has the separator of
    /// its first leaf, and the first branch has the empty one.
    separator: Arc<[u8]>,
    children: SortedList<T>,
    /// Number of existing keys below this node.
    live: usize,
    /// No key below this node was created or deleted after this main revision.
    stable_from: i64,
    turnover: T::Turnover,
}

type Leaf = Node<KeyHistory>;
type Branch = Node<Leaf>;

/// A child of a node.
trait Child: Keyed {
    /// What the parent keeps about creations and deletions. Only a branch keeps them.
    type Turnover: Default;
    /// The lowest key that belongs to this child.
    fn lowest(&self) -> &Arc<[u8]>;
    /// Number of its existing keys.
    fn live(&self) -> usize;
}

impl Child for KeyHistory {
    type Turnover = ();

    fn lowest(&self) -> &Arc<[u8]> {
        &self.key
    }

    fn live(&self) -> usize {
        usize::from(self.is_live())
    }
}

impl<T: Child> Keyed for Node<T> {
    fn key(&self) -> &[u8] {
        &self.separator
    }
}

impl<T: Child> Child for Node<T> {
    type Turnover = Turnover;

    fn lowest(&self) -> &Arc<[u8]> {
        &self.separator
    }

    fn live(&self) -> usize {
        self.live
    }
}

impl<T: Child> Node<T> {
    /// Counts a key that was created or, with `is_live` false, deleted at this main revision.
    fn count_change(&mut self, main: i64, is_live: bool) {
        self.live = if is_live {
            self.live + 1
        } else {
            self.live - 1
        };
        self.stable_from = self.stable_from.max(main);
    }
}

impl Branch {
    /// Derives the turnover after main revision `oldest` from the versions of the keys.
    fn rebuild_turnover(&mut self, oldest: i64) {
        let leaves = self
            .children
            .iter()
            .filter(|leaf| leaf.stable_from > oldest);
        let keys = leaves.flat_map(|leaf| leaf.children.iter());
        self.turnover = keys.flat_map(|key| key.turnover(oldest)).collect();
    }
}

/// Number of these keys that existed at main revision `at`.
fn count_keys(keys: &[KeyHistory], at: i64) -> usize {
    keys.iter().filter(|key| key.was_live(at)).count()
}

/// Number of keys in these leaves that existed at main revision `at`.
fn count_leaves(leaves: &[Leaf], at: i64) -> usize {
    let counts = leaves.iter().map(|leaf| match leaf.stable_from <= at {
        true => leaf.live,
        false => count_keys(&leaf.children, at),
    });
    counts.sum()
}

/// Number of keys in these branches that existed at main revision `at`.
fn count_branches(branches: &[Branch], at: i64) -> usize {
    let counts = branches
        .iter()
        .map(|branch| match branch.stable_from <= at {
            true => branch.live,
            false => branch.turnover.live_at(at, branch.live),
        });
    counts.sum()
}

fn count_live<T: Child>(children: &[T]) -> usize {
    children.iter().map(Child::live).sum()
}

/// Returns the position of the node to which `key` belongs.
fn node_of<T: Child>(nodes: &SortedList<Node<T>>, key: &[u8]) -> usize {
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
            stable_from: nodes[at].stable_from,
            turnover: T::Turnover::default(),
        },
    );
}

/// Joins node `at` with a neighbour if it has few children and both fit into half a node, or if it has no children. Returns
/// the position of the joined node.
fn join<T: Child>(nodes: &mut SortedList<Node<T>>, at: usize) -> Option<usize> {
    let length = nodes[at].children.len();
    if length >= CHILDREN_MAX / 4 || nodes.len() == 1 {
        return None;
    }
    let left = at.min(nodes.len() - 2);
    let joined = nodes[left].children.len() + nodes[left + 1].children.len();
    (length == 0 || joined <= CHILDREN_MAX / 2).then(|| {
        let right = nodes.remove(left + 1);
        nodes[left].live += right.live;
        nodes[left].stable_from = nodes[left].stable_from.max(right.stable_from);
        nodes[left].children.append(right.children);
        left
    })
}

/// The place of a key, or the place where it would be inserted. It is valid until a key is inserted or removed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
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
    /// Total length of the keys.
    key_bytes: usize,
    /// The oldest main revision at which keys can be counted.
    counts_from: i64,
}

impl Default for KeyTree {
    fn default() -> Self {
        fn first<T: Child>(children: Vec<T>) -> Node<T> {
            Node {
                separator: Arc::default(),
                children: SortedList::new(children),
                live: 0,
                stable_from: 0,
                turnover: T::Turnover::default(),
            }
        }
        KeyTree {
            branches: SortedList::new(vec![first(vec![first(Vec::new())])]),
            len: 0,
            key_bytes: 0,
            counts_from: 0,
        }
    }
}

impl KeyTree {
    /// Number of keys, including deleted ones.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Total length of the keys, including deleted ones.
    pub(crate) fn key_bytes(&self) -> usize {
        self.key_bytes
    }

    /// Number of existing keys.
    pub(crate) fn live(&self) -> usize {
        count_live(&self.branches)
    }

    /// Number of keys from `from` (inclusive) to `to` (exclusive) that existed at main revision `at`. It visits keys only in
    /// the branches of these two positions.
    pub(crate) fn count(&self, from: Position, to: Position, at: i64) -> usize {
        debug_assert!(at >= self.counts_from, "revision {at} is compacted");
        if from >= to {
            return 0;
        }
        let [first, last] = [from, to].map(|end| &self.branches[end.branch].children);
        let whole_leaves = if from.branch < to.branch {
            count_leaves(&first[from.leaf + 1..], at)
                + count_branches(&self.branches[from.branch + 1..to.branch], at)
                + count_leaves(&last[..to.leaf], at)
        } else if from.leaf < to.leaf {
            count_leaves(&first[from.leaf + 1..to.leaf], at)
        } else {
            return count_keys(&first[from.leaf].children[from.at..to.at], at);
        };
        count_keys(&first[from.leaf].children[from.at..], at)
            + whole_leaves
            + count_keys(&last[to.leaf].children[..to.at], at)
    }

    /// Sets the oldest main revision at which keys can be counted. Versions after it must be added in the order of their revisions.
    pub(crate) fn set_counts_from(&mut self, oldest: i64) {
        let before = std::mem::replace(&mut self.counts_from, oldest);
        let branches = self.branches.iter_mut();
        match oldest.cmp(&before) {
            Ordering::Less => branches.for_each(|branch| branch.rebuild_turnover(oldest)),
            Ordering::Greater => branches.for_each(|branch| branch.turnover.trim(oldest)),
            Ordering::Equal => {}
        }
    }

    /// The position after the last key.
    pub(crate) fn end(&self) -> Position {
        let branch = self.branches.len() - 1;
        let leaves = &self.branches[branch].children;
        let leaf = leaves.len() - 1;
        let at = leaves[leaf].children.len();
        Position { branch, leaf, at }
    }

    pub(crate) fn find(&self, key: &[u8]) -> Result<Position, Position> {
        let branch = node_of(&self.branches, key);
        let leaf = node_of(&self.branches[branch].children, key);
        self.find_in(branch, leaf, key)
    }

    /// Like [`KeyTree::find`], but faster if the key is in the leaf of `earlier`. That must be the position of a key that is not
    /// greater, and no key may have been removed since.
    pub(crate) fn find_after(&self, earlier: Position, key: &[u8]) -> Result<Position, Position> {
        match self.branches[earlier.branch].children.get(earlier.leaf + 1) {
            Some(next) if key < next.key() => self.find_in(earlier.branch, earlier.leaf, key),
            _ => self.find(key),
        }
    }

    fn find_in(&self, branch: usize, leaf: usize, key: &[u8]) -> Result<Position, Position> {
        let position = |at| Position { branch, leaf, at };
        let keys = &self.branches[branch].children[leaf].children;
        keys.search(key).map(position).map_err(position)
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
    pub(crate) fn push(&mut self, position: Position, next: Version) {
        let branch = &mut self.branches[position.branch];
        let leaf = &mut branch.children[position.leaf];
        let history = &mut leaf.children[position.at];
        let was_live = history.is_live();
        history.push(next);
        if was_live != history.is_live() {
            self.count_change(position, next.main, !was_live);
        }
    }

    /// Counts the creation or, with `is_live` false, the deletion of the key at a position.
    fn count_change(&mut self, position: Position, main: i64, is_live: bool) {
        let branch = &mut self.branches[position.branch];
        branch.children[position.leaf].count_change(main, is_live);
        branch.count_change(main, is_live);
        if main > self.counts_from {
            branch.turnover.push(main, is_live);
        }
    }

    /// Removes a version of the key at a position, and with its last version the key.
    pub(crate) fn remove_version(&mut self, position: Position, revision: Revision) {
        let leaf = &mut self.branches[position.branch].children[position.leaf];
        match &mut leaf.children[position.at] {
            history if history.has_one_version() => self.remove(position),
            history => history.remove(revision),
        }
    }

    /// Inserts a key at the position that [`KeyTree::find`] has returned for it.
    pub(crate) fn insert(&mut self, position: Position, history: KeyHistory) {
        let is_last = self.settle(position).is_none();
        self.key_bytes += history.key.len();
        if history.is_live() {
            self.count_change(position, history.newest.main, true);
        }
        let branch = &mut self.branches[position.branch];
        let leaf = &mut branch.children[position.leaf];
        leaf.children.insert(position.at, history);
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
            for branch in &mut self.branches[position.branch..][..2] {
                branch.rebuild_turnover(self.counts_from);
            }
        }
    }

    /// Removes a deleted key.
    fn remove(&mut self, position: Position) {
        let branch = &mut self.branches[position.branch];
        let removed = branch.children[position.leaf].children.remove(position.at);
        assert!(!removed.is_live(), "only a deleted key leaves the index");
        self.len -= 1;
        self.key_bytes -= removed.key.len();
        join(&mut branch.children, position.leaf);
        let is_empty = branch.children.len() == 1 && branch.children[0].children.is_empty();
        if is_empty && self.branches.len() > 1 {
            self.remove_branch(position.branch);
        } else if let Some(joined) = join(&mut self.branches, position.branch) {
            self.branches[joined].rebuild_turnover(self.counts_from);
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
