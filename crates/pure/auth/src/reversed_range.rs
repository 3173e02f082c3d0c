//! The permission for a range whose end is before its start.
//!
//! Such a range has no keys, but a transaction with it is executed only if it is permitted. So all members must give etcd's answer.
//! etcd searches a red-black tree of the user's permissions for one that contains the start. That search can skip a subtree, so the
//! answer depends on the shape of the tree. This file builds a tree of the same shape.

use crate::range_end::End;

/// The permissions of a user, as etcd arranges them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct SearchTree(Tree);

type Tree = Option<Box<Node>>;

#[derive(Debug, Clone, PartialEq, Eq)]
struct Node {
    /// The start and the end of a permission.
    range: (End, End),
    /// The highest end in this subtree.
    reach: End,
    is_red: bool,
    /// The lower ranges, and the equal or higher ones.
    children: [Tree; 2],
}

impl SearchTree {
    /// Builds the tree of these keys and range ends, which are in the order of the user's roles.
    pub(crate) fn of(grants: &[(&[u8], &[u8])]) -> SearchTree {
        let mut tree = None;
        for (key, range_end) in grants {
            let start = match key {
                [] => End::Open,
                _ => End::Before((*key).into()),
            };
            insert(&mut tree, (start, End::of(key, range_end))).is_red = false;
        }
        set_reach(&mut tree);
        SearchTree(tree)
    }

    /// Whether the range from `key` to the lower `range_end` is permitted.
    pub(crate) fn permits(&self, key: &[u8], range_end: &[u8]) -> bool {
        finds(&self.0, key, range_end)
    }
}

fn finds(tree: &Tree, key: &[u8], range_end: &[u8]) -> bool {
    let Some(node) = tree.as_ref().filter(|it| it.reach.is_after(key)) else {
        return false;
    };
    let (start, end) = &node.range;
    if start.is_after(key) {
        return finds(&node.children[0], key, range_end);
    }
    end.is_after(key)
        || (!start.reaches(range_end) && node.children.iter().any(|it| finds(it, key, range_end)))
}

/// Returns the highest end in a finished tree, and records it for each subtree.
fn set_reach(tree: &mut Tree) -> Option<End> {
    let node = tree.as_mut()?;
    let below = node.children.iter_mut().filter_map(set_reach);
    node.reach = below.fold(node.range.1.clone(), End::max);
    Some(node.reach.clone())
}

/// Adds a range as a red leaf, and mends two red nodes in a row on the way back. Returns the root.
fn insert(tree: &mut Tree, range: (End, End)) -> &mut Node {
    let Some(node) = tree else {
        return tree.insert(Box::new(Node {
            range,
            reach: End::Open,
            is_red: true,
            children: [None, None],
        }));
    };
    let side = usize::from(range >= node.range);
    let is_uncle_red = is_red(&node.children[1 - side]);
    let child = insert(&mut node.children[side], range);
    if child.is_red
        && let Some(grandchild) = child.children.iter().position(is_red)
    {
        if !is_uncle_red {
            if grandchild != side {
                child.lift(grandchild);
            }
            node.lift(side);
        }
        node.is_red = is_uncle_red;
        for child in node.children.iter_mut().flatten() {
            child.is_red = !is_uncle_red;
        }
    }
    node
}

fn is_red(tree: &Tree) -> bool {
    tree.as_ref().is_some_and(|node| node.is_red)
}

impl Node {
    /// Rotates the subtree, so that the child on this side becomes its root.
    fn lift(&mut self, side: usize) {
        if let Some(mut other) = self.children[side].take() {
            self.children[side] = other.children[1 - side].take();
            std::mem::swap(self, &mut other);
            self.children[1 - side] = Some(other);
        }
    }
}
