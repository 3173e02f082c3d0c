//! The permission for a range whose end is before its start.
//!
//! Such a range has no keys, but a transaction with it is executed only if it is permitted. So all members must give etcd's answer.
//! etcd searches a red-black tree of the user's permissions for one that contains the start. That search can skip a subtree, so the
//! answer depends on the shape of the tree. This file builds a tree of the same shape.

use crate::key_ranges::End;

type Tree<'a> = Option<Box<Node<'a>>>;

struct Node<'a> {
    range: (&'a [u8], End),
    is_red: bool,
    /// The lower ranges, and the equal or higher ones.
    children: [Tree<'a>; 2],
}

/// Whether the grants permit the range from `key` to the lower `range_end`. The grants are in the order of the user's roles.
pub(crate) fn is_permitted<'a>(
    grants: impl IntoIterator<Item = (&'a [u8], &'a [u8])>,
    key: &[u8],
    range_end: &[u8],
) -> bool {
    let mut tree = None;
    for (start, end) in grants {
        insert(&mut tree, (start, End::of(start, end))).is_red = false;
    }
    finds(&tree, key, range_end)
}

fn finds(tree: &Tree<'_>, key: &[u8], range_end: &[u8]) -> bool {
    let Some(node) = tree else {
        return false;
    };
    let (start, end) = &node.range;
    if key < *start {
        return finds(&node.children[0], key, range_end);
    }
    end.is_after(key)
        || (*start < range_end && node.children.iter().any(|it| finds(it, key, range_end)))
}

/// Adds a range as a red leaf, and mends two red nodes in a row on the way back. Returns the root.
fn insert<'t, 'a>(tree: &'t mut Tree<'a>, range: (&'a [u8], End)) -> &'t mut Node<'a> {
    let Some(node) = tree else {
        return tree.insert(Box::new(Node {
            range,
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

fn is_red(tree: &Tree<'_>) -> bool {
    tree.as_ref().is_some_and(|node| node.is_red)
}

impl Node<'_> {
    /// Rotates the subtree, so that the child on this side becomes its root.
    fn lift(&mut self, side: usize) {
        if let Some(mut other) = self.children[side].take() {
            self.children[side] = other.children[1 - side].take();
            std::mem::swap(self, &mut other);
            self.children[1 - side] = Some(other);
        }
    }
}
