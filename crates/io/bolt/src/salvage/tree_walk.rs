//! Walks the trees of one commit past their damaged pages.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::sectors::DamagedFile;
use crate::checksums::{Checksums, UNUSED, from_crc};
use crate::error::Error;
use crate::flips;
use crate::format::{BUCKET_HEADER, PageHeader, u64_at};
use crate::page::{Kind, Page, kind_of, used_bytes};

/// Most bytes of a page with its overflow. A damaged count must not exhaust the memory.
const RUN_BYTES_MAX: u64 = 256 << 20;

/// The place of a page in its tree.
#[derive(Debug, Clone, Default)]
pub struct Place {
    /// The number of the page; 0 in an inline bucket.
    pub page: u64,
    /// The number of branches above it.
    pub depth: usize,
    /// The lowest key that it may hold.
    pub from: Bytes,
    /// The lowest key of the next page, if there is one.
    pub to: Option<Bytes>,
}

impl Place {
    /// Whether a key belongs here.
    pub fn contains(&self, key: &[u8]) -> bool {
        *self.from <= *key && self.to.as_ref().is_none_or(|to| *key < **to)
    }
}

/// A leaf with a valid structure.
pub struct Leaf(Page);

impl Leaf {
    /// Its keys and values in ascending order.
    pub fn pairs(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        (0..self.0.count()).map(|at| (self.0.key(at), self.0.value(at)))
    }
}

/// The part of a tree that a walk has not visited.
pub struct Subtree {
    inline: Option<Page>,
    /// The next page is the last one.
    pending: Vec<Place>,
}

impl Subtree {
    fn at(page: u64) -> Self {
        Subtree {
            inline: None,
            pending: vec![Place {
                page,
                ..Place::default()
            }],
        }
    }

    fn of_bucket(value: &Bytes) -> Option<Self> {
        let root = u64_at(value.get(..BUCKET_HEADER)?, 0);
        if root != 0 {
            return Some(Subtree::at(root));
        }
        let page = Page::parse_inline(value.slice(BUCKET_HEADER..), 0).ok()?;
        // The value ends with the last pair. Otherwise zeros have replaced the count or a length.
        let is_whole = used_bytes(page.raw(), Kind::Leaf, page.count()) == page.raw().len() as u64;
        (is_whole && page.is_contiguous()).then(|| Subtree {
            inline: Some(page),
            pending: Vec::new(),
        })
    }
}

/// A walk over one commit. It visits each page once.
pub struct TreeWalk<'a> {
    file: &'a DamagedFile,
    written: Option<Checksums>,
    /// The checksums of the visited pages, as they were read.
    visited: Checksums,
    /// The pages in which a flipped bit was corrected.
    pub corrected: Vec<u64>,
}

impl<'a> TreeWalk<'a> {
    /// Begins a walk. Without the checksums of the commit, only the structure of a page shows its damage.
    pub fn new(file: &'a DamagedFile, written: Option<Checksums>) -> Self {
        TreeWalk {
            file,
            written,
            visited: Checksums::default(),
            corrected: Vec::new(),
        }
    }

    /// Reads the list of buckets. Returns `None` if any part of it is damaged.
    ///
    /// # Errors
    /// An I/O error other than a bad sector.
    pub fn buckets(&mut self, root: u64) -> Result<Option<BTreeMap<Bytes, Subtree>>, Error> {
        let (mut tree, mut buckets) = (Subtree::at(root), BTreeMap::new());
        while let Some((_, leaf)) = self.next_leaf(&mut tree)? {
            let Some(Leaf(page)) = leaf else {
                return Ok(None);
            };
            for at in 0..page.count() {
                match Subtree::of_bucket(&page.value_slice(at)) {
                    Some(bucket) if page.is_bucket(at) => {
                        buckets.insert(page.key_slice(at), bucket)
                    }
                    _ => return Ok(None),
                };
            }
        }
        Ok(Some(buckets))
    }

    /// Returns the next leaf in the order of keys. A place without a leaf is a hole: a damaged leaf or branch.
    ///
    /// # Errors
    /// An I/O error other than a bad sector.
    pub fn next_leaf(
        &mut self,
        tree: &mut Subtree,
    ) -> Result<Option<(Place, Option<Leaf>)>, Error> {
        if let Some(page) = tree.inline.take() {
            return Ok(Some((Place::default(), Some(Leaf(page)))));
        }
        while let Some(place) = tree.pending.pop() {
            let branch = match self.visit(&place)? {
                Some(page) if page.kind() == Kind::Branch => page,
                leaf => return Ok(Some((place, leaf.map(Leaf)))),
            };
            let mut to = place.to;
            for at in (0..branch.count()).rev() {
                let from = if at == 0 {
                    place.from.clone()
                } else {
                    branch.key_slice(at)
                };
                let to = to.replace(from.clone());
                tree.pending.push(Place {
                    page: branch.child(at),
                    depth: place.depth + 1,
                    from,
                    to,
                });
            }
        }
        Ok(None)
    }

    fn visit(&mut self, place: &Place) -> Result<Option<Page>, Error> {
        let Some(page) = self.tree_page(place.page)? else {
            return Ok(None);
        };
        let fits = (0..page.count()).all(|at| place.contains(page.key(at)));
        if !fits || (page.count() == 0 && place.depth > 0) {
            return Ok(None);
        }
        self.mark_visited(place.page, page.raw());
        Ok(Some(page))
    }

    fn mark_visited(&mut self, first: u64, bytes: &[u8]) {
        for (page, bytes) in
            (first..self.file.pages()).zip(bytes.chunks(self.file.page_size as usize))
        {
            self.visited.set(page, checksum_of(bytes));
        }
    }

    pub(super) fn begins_with(&mut self, page: u64, key: &[u8]) -> Result<bool, Error> {
        Ok(self
            .tree_page(page)?
            .is_some_and(|page| page.count() > 0 && page.key(0) == key))
    }

    /// Reads a leaf or a branch with its overflow, unless it is damaged or visited.
    fn tree_page(&mut self, first: u64) -> Result<Option<Page>, Error> {
        let Some(mut bytes) = self.sound_page(first)? else {
            return Ok(None);
        };
        let header = PageHeader::read(&bytes);
        let overflow = u64::from(header.overflow);
        if kind_of(header, first).is_err() || overflow * self.file.page_size > RUN_BYTES_MAX {
            return Ok(None);
        }
        for page in first + 1..=first + overflow {
            match self.sound_page(page)? {
                // A page with a header of its own is no overflow: the count is damaged, or the page was reused.
                Some(more)
                    if self.written.is_some()
                        || kind_of(PageHeader::read(&more), page).is_err() =>
                {
                    bytes.extend(more)
                }
                _ => return Ok(None),
            }
        }
        Ok(Page::parse(bytes.into(), first)
            .ok()
            .filter(Page::is_contiguous))
    }

    fn sound_page(&mut self, page: u64) -> Result<Option<Vec<u8>>, Error> {
        if !(2..self.file.pages()).contains(&page) || self.visited.get(page) != UNUSED {
            return Ok(None);
        }
        let (mut bytes, size) = (self.file.page(page)?, self.file.page_size);
        let Some(written) = &self.written else {
            return Ok((!self.file.lacks(page * size..(page + 1) * size)).then_some(bytes));
        };
        let difference = written.get(page) ^ checksum_of(&bytes);
        if difference != 0 {
            if !flips::correct_flip(&mut bytes, difference) {
                return Ok(None);
            }
            self.corrected.push(page);
        }
        Ok(Some(bytes))
    }

    /// Returns the bytes of a hole, with the following pages that may be its overflow. Call it after the walk.
    ///
    /// # Errors
    /// An I/O error other than a bad sector.
    pub fn remains(&self, hole: &Place) -> Result<Vec<u8>, Error> {
        let mut bytes = self.file.page(hole.page)?;
        let header = PageHeader::read(&bytes);
        let overflow = kind_of(header, hole.page).map_or(u32::MAX, |_| header.overflow);
        let pages_max = u64::from(overflow).min(RUN_BYTES_MAX / self.file.page_size);
        let mut length = bytes.len();
        for page in (hole.page.saturating_add(1)..self.file.pages()).take(pages_max as usize) {
            if self.visited.get(page) != UNUSED || self.file.has_header(page)? {
                break;
            }
            let more = self.file.page(page)?;
            bytes.extend_from_slice(&more);
            // Without a count, zeros at the end are taken for free pages.
            if overflow != u32::MAX || more.iter().any(|byte| *byte != 0) {
                length = bytes.len();
            }
        }
        bytes.truncate(length);
        Ok(bytes)
    }

    /// Returns the leaf at a page that the walk has not visited. It lies below a hole, or is left from an earlier commit.
    ///
    /// # Errors
    /// An I/O error other than a bad sector.
    pub fn orphan(&mut self, page: u64) -> Result<Option<Leaf>, Error> {
        Ok(self
            .tree_page(page)?
            .filter(|page| page.kind() == Kind::Leaf)
            .map(Leaf))
    }

    /// Computes the checksums of a commit from its pages. With its stamp, returns the checksums with which they were written,
    /// which succeeds if at most one page is damaged.
    ///
    /// # Errors
    /// An I/O error other than a bad sector.
    pub fn derive_checksums(
        mut self,
        root: u64,
        stamp: Option<u64>,
    ) -> Result<Option<Checksums>, Error> {
        let Some(buckets) = self.buckets(root)? else {
            return Ok(None);
        };
        let mut holes = Vec::new();
        for mut tree in buckets.into_values() {
            while let Some((place, leaf)) = self.next_leaf(&mut tree)? {
                holes.extend(leaf.is_none().then_some(place));
            }
        }
        for hole in holes {
            self.mark_visited(hole.page, &self.remains(&hole)?);
        }
        Ok(match stamp {
            Some(stamp) => flips::written_checksums(self.visited, stamp),
            None => Some(self.visited),
        })
    }
}

fn checksum_of(page: &[u8]) -> u32 {
    from_crc(crc_fast::crc32_iscsi(page))
}
