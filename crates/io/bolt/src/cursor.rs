//! A position in a tree that moves forwards and backwards.
//!
//! The cursor checks that keys ascend from leaf to leaf. A cycle or a page with two parents therefore causes an error
//! instead of an endless scan.

use crate::error::Error;
use crate::format::DEPTH_MAX;
use crate::leaf_run::LeafRun;
use crate::page::{Kind, Page};
use crate::shared::Pin;
use crate::tree::{Root, too_deep};
use std::sync::Arc;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Direction {
    Forward,
    Backward,
}

struct Level {
    page: Arc<Page>,
    id: u64,
    index: usize,
}

/// Selects the child page at each level.
enum SeekTarget<'a> {
    To(&'a [u8]),
    First,
    Last,
}

pub(crate) struct Cursor<'a> {
    pin: &'a Pin,
    /// The pages from the root to the leaf; empty beyond either end.
    stack: Vec<Level>,
    run: LeafRun,
}

impl<'a> Cursor<'a> {
    /// Positions the cursor at the first key at or after `from`.
    pub fn at_or_after(pin: &'a Pin, root: &Root, from: &[u8]) -> Result<Cursor<'a>, Error> {
        let mut cursor = Cursor::enter(pin, root, &SeekTarget::To(from))?;
        if let Some(leaf) = cursor.stack.last_mut() {
            let (Ok(i) | Err(i)) = leaf.page.search(from);
            leaf.index = i;
            if i == leaf.page.count() {
                cursor.leave_leaf(Direction::Forward)?;
            }
        }
        Ok(cursor)
    }

    /// Positions the cursor at the last key before `to`, or at the last key.
    pub fn before(pin: &'a Pin, root: &Root, to: Option<&[u8]>) -> Result<Cursor<'a>, Error> {
        let way = to.map_or(SeekTarget::Last, SeekTarget::To);
        let mut cursor = Cursor::enter(pin, root, &way)?;
        if let Some(leaf) = cursor.stack.last_mut() {
            let i = match to {
                Some(key) => match leaf.page.search(key) {
                    Ok(i) | Err(i) => i,
                },
                None => leaf.page.count(),
            };
            match i.checked_sub(1) {
                Some(i) => leaf.index = i,
                None => cursor.leave_leaf(Direction::Backward)?,
            }
        }
        Ok(cursor)
    }

    fn enter(pin: &'a Pin, root: &Root, way: &SeekTarget<'_>) -> Result<Cursor<'a>, Error> {
        let mut cursor = Cursor {
            pin,
            stack: Vec::new(),
            run: LeafRun::default(),
        };
        match root {
            Root::Empty => {}
            Root::Inline(page) => cursor.stack.push(Level {
                page: page.clone(),
                id: 0,
                index: 0,
            }),
            Root::Page(id) => cursor.descend(*id, way)?,
        }
        Ok(cursor)
    }

    fn descend(&mut self, mut id: u64, way: &SeekTarget<'_>) -> Result<(), Error> {
        loop {
            if self.stack.len() >= DEPTH_MAX {
                return Err(too_deep(id));
            }
            let page = match way {
                SeekTarget::To(_) => self.pin.page(id)?,
                SeekTarget::First | SeekTarget::Last => match self.run.page(self.pin, id)? {
                    Some(page) => Arc::new(page),
                    None => self.pin.page_for_scan(id)?,
                },
            };
            let (index, child) = match page.kind() {
                Kind::Leaf => {
                    if page.count() == 0 && !self.stack.is_empty() {
                        return Err(Error::damage(id, "empty leaf below a branch"));
                    }
                    (page.count().saturating_sub(1), None)
                }
                Kind::Branch => {
                    let index = match way {
                        SeekTarget::To(key) => page.child_index(key),
                        SeekTarget::First => 0,
                        SeekTarget::Last => page.count() - 1,
                    };
                    (index, Some(page.child(index)))
                }
            };
            let index = match (child, way) {
                (None, SeekTarget::First) => 0,
                _ => index,
            };
            self.stack.push(Level { page, id, index });
            match child {
                Some(child) => id = child,
                None => return Ok(()),
            }
        }
    }

    /// Returns the leaf and the index of the current element; `None` at the end.
    pub fn current(&self) -> Option<(&Page, usize)> {
        let leaf = self.stack.last()?;
        (leaf.index < leaf.page.count()).then_some((&*leaf.page, leaf.index))
    }

    pub fn advance(&mut self, direction: Direction) -> Result<(), Error> {
        let Some(leaf) = self.stack.last_mut() else {
            return Ok(());
        };
        match direction {
            Direction::Forward if leaf.index + 1 < leaf.page.count() => leaf.index += 1,
            Direction::Backward if leaf.index > 0 => leaf.index -= 1,
            _ => self.leave_leaf(direction)?,
        }
        Ok(())
    }

    /// Moves to the next leaf in this direction, or past the end.
    fn leave_leaf(&mut self, direction: Direction) -> Result<(), Error> {
        let Some(left) = self.stack.pop() else {
            return Ok(());
        };
        // Whether the top of the stack is the parent of the leaf that the cursor leaves. Only then are its children leaves.
        let mut is_parent = true;
        while let Some(level) = self.stack.last_mut() {
            let next = match direction {
                Direction::Forward => Some(level.index + 1).filter(|&i| i < level.page.count()),
                Direction::Backward => level.index.checked_sub(1),
            };
            let Some(next) = next else {
                self.stack.pop();
                is_parent = false;
                continue;
            };
            level.index = next;
            let child = level.page.child(next);
            if is_parent
                && direction == Direction::Forward
                && self.pin.inner.cache.get(child).is_none()
            {
                let later = (next + 1..level.page.count()).map(|i| level.page.child(i));
                self.run.read(self.pin, child, later)?;
            }
            let way = match direction {
                Direction::Forward => SeekTarget::First,
                Direction::Backward => SeekTarget::Last,
            };
            self.descend(child, &way)?;
            let (lower, upper) = match (direction, self.stack.last()) {
                (Direction::Forward, Some(new)) => (&left, new),
                (Direction::Backward, Some(new)) => (new, &left),
                (_, None) => return Ok(()),
            };
            // Only a root leaf may be empty, so both leaves have a key.
            if lower.page.key(lower.page.count() - 1) >= upper.page.key(0) {
                return Err(Error::damage(
                    upper.id,
                    format!("its keys are not above those of page {}", lower.id),
                ));
            }
            return Ok(());
        }
        Ok(())
    }
}
