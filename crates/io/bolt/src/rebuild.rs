//! Applies a sorted batch of changes to a tree: copies the changed pages, merges underfull ones, splits large ones,
//! and encodes the result into newly allocated pages.
//!
//! This module determines the shape of the trees and writes nothing: the commit writes the encoded pages. Old pages
//! are only recorded as freed, so that an aborted batch has no effect.

use crate::error::Error;
use crate::format::{BUCKET_HEADER, DEPTH_MAX, ELEMENT, ELEMENT_BUCKET, PAGE_HEADER};
use crate::freelist::Run;
use crate::page::{Condition, Item, Kind, LOST_VALUE, Page, encode_branch, encode_leaf};
use crate::shared::{Inner, Pin};
use crate::split::{pack, split};
use crate::tree::{Root, too_deep};
use bytes::Bytes;
use std::sync::Arc;

/// The change of a key.
#[derive(Debug, Clone)]
pub(crate) enum Action {
    Put(Bytes),
    /// Store a bucket element's value: the header and, for an inline bucket, its page.
    PutBucket(Bytes),
    Delete,
    DropBucket,
}

/// A change in a batch. Batches are sorted by key.
#[derive(Debug, Clone)]
pub(crate) struct TreeOp {
    pub key: Bytes,
    pub action: Action,
    /// Whether a key may replace a bucket or a bucket a key, because the old one was deleted before.
    pub allows_kind_change: bool,
}

/// The content of a page while it is being changed.
enum Node {
    Leaf {
        items: Vec<Item>,
        /// Whether an element was removed, so that the page may have to be merged.
        shrunk: bool,
    },
    Branch {
        entries: Vec<Entry>,
        shrunk: bool,
    },
}

enum Entry {
    /// An unchanged child page.
    Clean {
        key: Bytes,
        id: u64,
    },
    Dirty(Node),
}

impl Node {
    fn is_empty(&self) -> bool {
        match self {
            Node::Leaf { items, .. } => items.is_empty(),
            Node::Branch { entries, .. } => entries.is_empty(),
        }
    }

    fn size(&self) -> usize {
        PAGE_HEADER
            + match self {
                Node::Leaf { items, .. } => items.iter().map(Item::size).sum::<usize>(),
                Node::Branch { entries, .. } => entries.iter().map(|e| ELEMENT + e.key_len()).sum(),
            }
    }

    /// Whether the page is so empty that it should be merged with a neighbour.
    fn is_underfull(&self, page_size: usize) -> bool {
        match self {
            Node::Leaf { shrunk, .. } => *shrunk && self.size() < page_size / 4,
            Node::Branch { shrunk, entries } => {
                entries.len() < 2 || (*shrunk && self.size() < page_size / 4)
            }
        }
    }

    /// Whether the page must be merged: a branch needs at least two children.
    fn must_merge(&self) -> bool {
        matches!(self, Node::Branch { entries, .. } if entries.len() < 2)
    }
}

impl Entry {
    fn key_len(&self) -> usize {
        match self {
            Entry::Clean { key, .. } => key.len(),
            Entry::Dirty(Node::Leaf { items, .. }) => items.first().map_or(0, |i| i.key.len()),
            Entry::Dirty(Node::Branch { entries, .. }) => entries.first().map_or(0, Entry::key_len),
        }
    }
}

/// The root of a rebuilt tree.
pub(crate) enum NewRoot {
    Page(u64),
    /// The encoded leaf page to store in the parent's value.
    Inline(Vec<u8>),
}

/// The tree changes of one commit.
pub(crate) struct Rebuild<'a> {
    pin: &'a Pin,
    inner: &'a Inner,
    page_size: usize,
    /// High water mark. It grows when pages are allocated at the end of the file.
    pub high_water: u64,
    /// Encoded pages that are not written yet.
    pub pages: Vec<(u64, Arc<Page>)>,
    /// Runs that this commit frees.
    pub freed: Vec<Run>,
    pub splits: u64,
    pub merges: u64,
}

impl<'a> Rebuild<'a> {
    pub fn new(pin: &'a Pin, freed: Vec<Run>) -> Rebuild<'a> {
        Rebuild {
            pin,
            inner: &pin.inner,
            page_size: pin.inner.page_size,
            high_water: pin.meta.high_water,
            pages: Vec::new(),
            freed,
            splits: 0,
            merges: 0,
        }
    }

    /// Allocates `n` adjacent pages from the free list or at the end of the file. They are returned if the commit is
    /// aborted.
    pub fn allocate(&mut self, n: u64) -> u64 {
        let mut allocator = self.inner.allocator.lock();
        match allocator.free.take(n) {
            Some(start) => {
                allocator.allocated.push((start, n));
                start
            }
            None => {
                let start = self.high_water;
                self.high_water += n;
                start
            }
        }
    }

    /// Applies `ops` to the tree at `root`; returns `None` if nothing changes. With `inline`, a small leaf is
    /// returned as bytes.
    pub fn apply(
        &mut self,
        root: &Root,
        ops: &[TreeOp],
        fill: f64,
        inline: bool,
    ) -> Result<Option<NewRoot>, Error> {
        let changed = match root {
            Root::Page(id) => self.apply_page(*id, ops, 1)?,
            Root::Inline(page) => apply_leaf(Some(page), ops)?,
            // A new bucket is created even if it stays empty.
            Root::Empty => Some(apply_leaf(None, ops)?.unwrap_or(Node::Leaf {
                items: Vec::new(),
                shrunk: false,
            })),
        };
        let Some(mut node) = changed else {
            return Ok(None);
        };
        // Remove a root that has only one child.
        loop {
            node = match node {
                Node::Branch { mut entries, .. } if entries.len() == 1 => {
                    match entries.swap_remove(0) {
                        Entry::Clean { id, .. } => return Ok(Some(NewRoot::Page(id))),
                        Entry::Dirty(child) => child,
                    }
                }
                Node::Branch { entries, .. } if entries.is_empty() => Node::Leaf {
                    items: Vec::new(),
                    shrunk: false,
                },
                other => {
                    node = other;
                    break;
                }
            };
        }
        if inline
            && let Node::Leaf { items, .. } = &node
            && let size = node.size()
            && BUCKET_HEADER + size <= self.page_size / 4
            && items
                .iter()
                .all(|i| i.flags & ELEMENT_BUCKET == 0 && i.condition == Condition::Sound)
        {
            return Ok(Some(NewRoot::Inline(encode_leaf(size, 0, 0, items))));
        }
        let mut level = self.spill(node, fill)?;
        loop {
            match level.as_slice() {
                [(_, id)] => return Ok(Some(NewRoot::Page(*id))),
                _ => level = self.spill_branch(&level, fill)?,
            }
        }
    }

    fn free(&mut self, id: u64, page: &Page) {
        self.freed.push((id, page.span()));
    }

    fn apply_page(&mut self, id: u64, ops: &[TreeOp], depth: usize) -> Result<Option<Node>, Error> {
        if ops.is_empty() {
            return Ok(None);
        }
        if depth > DEPTH_MAX {
            return Err(too_deep(id));
        }
        // The commit replaces the page, so a leaf would be of no use in the cache.
        let page = self.pin.page_for_scan(id)?;
        if page.kind() == Kind::Leaf {
            let node = apply_leaf(Some(&page), ops)?;
            if let Some(Node::Leaf { items, .. }) = &node
                && page.has_lost_values()
                && items
                    .iter()
                    .any(|item| item.condition == Condition::Unreadable)
            {
                return Err(Error::damage(id, LOST_VALUE));
            }
            if node.is_some() {
                self.free(id, &page);
            }
            return Ok(node);
        }
        let mut changed: Vec<(usize, Node)> = Vec::new();
        let mut rest = ops;
        while let Some(first) = rest.first() {
            let child = page.child_index(&first.key);
            let n = if child + 1 < page.count() {
                let end = page.key(child + 1);
                rest.partition_point(|op| op.key.as_ref() < end)
            } else {
                rest.len()
            };
            // The first key always belongs to this child, so the loop makes progress.
            let (mine, others) = rest.split_at(n.max(1));
            if let Some(node) = self.apply_page(page.child(child), mine, depth + 1)? {
                changed.push((child, node));
            }
            rest = others;
        }
        if changed.is_empty() {
            return Ok(None);
        }
        self.free(id, &page);
        let mut changed = changed.into_iter().peekable();
        let mut entries: Vec<Entry> = Vec::with_capacity(page.count());
        let mut shrunk = false;
        for i in 0..page.count() {
            let entry = match changed.next_if(|(child, _)| *child == i) {
                Some((_, node)) if node.is_empty() => {
                    shrunk = true;
                    continue;
                }
                Some((_, node)) => Entry::Dirty(node),
                None => Entry::Clean {
                    key: page.key_slice(i),
                    id: page.child(i),
                },
            };
            shrunk |= self.push_merging(&mut entries, entry)?;
        }
        Ok(Some(Node::Branch { entries, shrunk }))
    }

    /// Appends a child, and merges it with the previous one if either is underfull or both have shrunk; returns whether it did.
    fn push_merging(&mut self, entries: &mut Vec<Entry>, entry: Entry) -> Result<bool, Error> {
        let thin = |e: &Entry| matches!(e, Entry::Dirty(n) if n.is_underfull(self.page_size));
        let must = |e: &Entry| matches!(e, Entry::Dirty(n) if n.must_merge());
        let Some(last) = entries.last() else {
            entries.push(entry);
            return Ok(false);
        };
        // Neighbours that have both lost elements are rewritten anyway. Together they need less padding.
        let shrunk = |e: &Entry| matches!(e, Entry::Dirty(Node::Leaf { shrunk: true, .. }));
        if !(thin(last) || thin(&entry) || (shrunk(last) && shrunk(&entry))) {
            entries.push(entry);
            return Ok(false);
        }
        let must = must(last) || must(&entry);
        let Some(last) = entries.pop() else {
            return Ok(false);
        };
        let both_dirty = matches!((&last, &entry), (Entry::Dirty(_), Entry::Dirty(_)));
        // Merging with an unchanged neighbour means rewriting it. Do this only if both then fit into one page.
        if !must && !both_dirty && !self.fit_together(&last, &entry)? {
            entries.push(last);
            entries.push(entry);
            return Ok(false);
        }
        let left = self.load(last)?;
        let right = self.load(entry)?;
        self.merges += 1;
        let joined = match (left, right) {
            (Node::Leaf { mut items, .. }, Node::Leaf { items: more, .. }) => {
                items.extend(more);
                Node::Leaf {
                    items,
                    shrunk: true,
                }
            }
            (Node::Branch { mut entries, .. }, Node::Branch { entries: more, .. }) => {
                entries.extend(more);
                Node::Branch {
                    entries,
                    shrunk: true,
                }
            }
            _ => {
                return Err(Error::damage(
                    self.pin.meta.root,
                    "a branch page has both leaf and branch children",
                ));
            }
        };
        entries.push(Entry::Dirty(joined));
        Ok(true)
    }

    fn fit_together(&self, a: &Entry, b: &Entry) -> Result<bool, Error> {
        let mut total = 0;
        for entry in [a, b] {
            total += match entry {
                Entry::Dirty(node) => node.size(),
                Entry::Clean { id, .. } => {
                    let page = match self.pin.page(*id) {
                        Err(error) if error.is_damage() => return Ok(false),
                        page => page?,
                    };
                    if page.span() > 1 || page.has_lost_values() {
                        return Ok(false);
                    }
                    let elements = (0..page.count()).map(|i| {
                        let value = match page.kind() {
                            Kind::Leaf => page.value(i).len(),
                            Kind::Branch => 0,
                        };
                        ELEMENT + page.key(i).len() + value
                    });
                    PAGE_HEADER + elements.sum::<usize>()
                }
            };
        }
        Ok(total <= self.page_size)
    }

    /// Loads the content of a child and records its old page as freed.
    fn load(&mut self, entry: Entry) -> Result<Node, Error> {
        let id = match entry {
            Entry::Dirty(node) => return Ok(node),
            Entry::Clean { id, .. } => id,
        };
        let page = self.pin.page(id)?;
        self.free(id, &page);
        Ok(match page.kind() {
            Kind::Leaf => Node::Leaf {
                items: (0..page.count()).map(|i| item(&page, i)).collect(),
                shrunk: true,
            },
            Kind::Branch => Node::Branch {
                entries: (0..page.count())
                    .map(|i| Entry::Clean {
                        key: page.key_slice(i),
                        id: page.child(i),
                    })
                    .collect(),
                shrunk: true,
            },
        })
    }

    /// Encodes a node after its children; returns the first key and the number of each new page.
    fn spill(&mut self, node: Node, fill: f64) -> Result<Vec<(Bytes, u64)>, Error> {
        match node {
            Node::Leaf { items, .. } => {
                let size_of = |i: usize| items[i].size();
                let ranges = match fill < 1.0 {
                    true => split(items.len(), self.page_size, fill, 1, size_of),
                    false => pack(items.len(), self.page_size, size_of),
                };
                self.splits += ranges.len() as u64 - 1;
                let mut out = Vec::with_capacity(ranges.len());
                for (start, end) in ranges {
                    let part = &items[start..end];
                    let size = PAGE_HEADER + part.iter().map(Item::size).sum::<usize>();
                    let id = self.emit(size, part, |len, id, overflow| {
                        encode_leaf(len, id, overflow, part)
                    })?;
                    let key = part.first().map_or_else(Bytes::new, |i| i.key.clone());
                    out.push((key, id));
                }
                Ok(out)
            }
            Node::Branch { entries, .. } => {
                let mut children = Vec::with_capacity(entries.len());
                for entry in entries {
                    match entry {
                        Entry::Clean { key, id } => children.push((key, id)),
                        Entry::Dirty(node) => children.extend(self.spill(node, fill)?),
                    }
                }
                self.spill_branch(&children, fill)
            }
        }
    }

    fn spill_branch(
        &mut self,
        children: &[(Bytes, u64)],
        fill: f64,
    ) -> Result<Vec<(Bytes, u64)>, Error> {
        let ranges = split(children.len(), self.page_size, fill, 2, |i| {
            ELEMENT + children[i].0.len()
        });
        self.splits += ranges.len() as u64 - 1;
        let mut out = Vec::with_capacity(ranges.len());
        for (start, end) in ranges {
            let part = &children[start..end];
            let size = PAGE_HEADER + part.iter().map(|c| ELEMENT + c.0.len()).sum::<usize>();
            let id = self.emit(size, &[], |len, id, overflow| {
                let mut buf = vec![0; len];
                encode_branch(&mut buf, id, overflow, part);
                buf
            })?;
            out.push((part[0].0.clone(), id));
        }
        Ok(out)
    }

    /// Allocates and encodes a page of `size` bytes. Parses it like a reader to check it before it can be written.
    /// `items` are the elements of a leaf.
    fn emit(
        &mut self,
        size: usize,
        items: &[Item],
        encode: impl FnOnce(usize, u64, u32) -> Vec<u8>,
    ) -> Result<u64, Error> {
        let n = size.div_ceil(self.page_size);
        let id = self.allocate(n as u64);
        let overflow = u32::try_from(n - 1).map_err(|_| Error::Unwritable {
            page: id,
            reason: format!("{size} bytes"),
        })?;
        let buf = encode(n * self.page_size, id, overflow);
        let page = Page::parse(buf.into(), id).map_err(|e| Error::Unwritable {
            page: id,
            reason: e.to_string(),
        })?;
        self.pages.push((id, Arc::new(page.with_conditions(items))));
        Ok(id)
    }
}

fn item(page: &Page, i: usize) -> Item {
    Item {
        flags: page.flags(i),
        key: page.key_slice(i),
        value: page.value_slice(i),
        condition: page.condition(i),
    }
}

/// Merges a batch into the elements of a leaf; returns `None` if nothing changes.
fn apply_leaf(page: Option<&Page>, ops: &[TreeOp]) -> Result<Option<Node>, Error> {
    let count = page.map_or(0, Page::count);
    let mut items = Vec::with_capacity(count + ops.len());
    let mut shrunk = false;
    let mut changed = false;
    let mut next = 0;
    for op in ops {
        let mut old = None;
        if let Some(page) = page {
            while next < count && page.key(next) < op.key.as_ref() {
                items.push(item(page, next));
                next += 1;
            }
            if next < count && page.key(next) == op.key.as_ref() {
                old = Some(item(page, next));
                next += 1;
            }
        }
        let old_is_bucket = old
            .as_ref()
            .filter(|_| !op.allows_kind_change)
            .map(|o| o.flags & ELEMENT_BUCKET != 0);
        let mut put = |flags, value: &Bytes| {
            items.push(Item {
                flags,
                key: op.key.clone(),
                value: value.clone(),
                condition: Condition::Sound,
            });
        };
        match (&op.action, old_is_bucket) {
            (Action::Put(_) | Action::Delete, Some(true)) => {
                return Err(Error::Incompatible {
                    key: op.key.to_vec(),
                    is: "bucket",
                    wanted: "key",
                });
            }
            (Action::PutBucket(_) | Action::DropBucket, Some(false)) => {
                return Err(Error::Incompatible {
                    key: op.key.to_vec(),
                    is: "key",
                    wanted: "bucket",
                });
            }
            (Action::Put(value), _) => {
                put(0, value);
                changed = true;
            }
            (Action::PutBucket(value), _) => {
                put(ELEMENT_BUCKET, value);
                changed = true;
            }
            (Action::Delete | Action::DropBucket, _) => {
                shrunk |= old.is_some();
                changed |= old.is_some();
            }
        }
    }
    if !changed {
        return Ok(None);
    }
    if let Some(page) = page {
        items.extend((next..count).map(|i| item(page, i)));
    }
    Ok(Some(Node::Leaf { items, shrunk }))
}
