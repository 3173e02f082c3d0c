//! Reads what is left of a damaged file. A damaged page ends no walk: it becomes a hole with a known range of keys.
//!
//! Nothing here writes to the file.

mod sectors;
mod tree_walk;

use std::collections::BTreeSet;

use crate::error::Error;
use crate::format::{
    META, Meta, PAGE_HEADER, PAGE_SIZE_DEFAULT, PAGE_SIZE_MAX, PAGE_SIZE_MIN, STAMP,
};
use crate::storage::PageFile;

pub use sectors::{DamagedFile, SECTOR_BYTES};
pub use tree_walk::{Leaf, Place, Subtree, TreeWalk};

/// Without a meta page, the page size is derived from the headers of this many pages.
const PROBED_PAGES: u64 = 4096;

/// A commit that a valid meta page describes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Commit {
    /// The root page of the list of buckets.
    pub root: u64,
    /// The digest of its page checksums, if its writer has kept them.
    pub stamp: Option<u64>,
}

/// Finds the page size of a file, and the commits of its valid meta pages, the newest first.
///
/// # Errors
/// An I/O error other than a bad sector.
pub fn open(file: Box<dyn PageFile>) -> Result<(DamagedFile, Vec<Commit>), Error> {
    let mut file = DamagedFile::new(file)?;
    let sizes = (PAGE_SIZE_MIN.ilog2()..=PAGE_SIZE_MAX.ilog2()).map(|power| 1_u64 << power);
    for size in sizes.clone() {
        let mut metas = Vec::new();
        for offset in [0, size] {
            let bytes = file.read(offset + PAGE_HEADER as u64, META + STAMP)?;
            metas.extend(
                Meta::read(&bytes)
                    .ok()
                    .filter(|meta| u64::from(meta.page_size) == size),
            );
        }
        if !metas.is_empty() {
            file.page_size = size;
            metas.sort_by_key(|meta| std::cmp::Reverse(meta.txid));
            let commits = metas
                .iter()
                .map(|&Meta { root, stamp, .. }| Commit { root, stamp });
            return Ok((file, commits.collect()));
        }
    }
    let mut best = (0, PAGE_SIZE_DEFAULT as u64);
    for size in sizes {
        file.page_size = size;
        let mut headers = 0;
        for page in 2..file.pages().min(PROBED_PAGES) {
            headers += u64::from(file.has_header(page)?);
        }
        best = best.max((headers, size));
    }
    file.page_size = best.1;
    Ok((file, Vec::new()))
}

/// Searches all pages for the roots of commits: lists of buckets that begin with `first` and contain `last`.
///
/// # Errors
/// An I/O error other than a bad sector.
pub fn find_roots(file: &DamagedFile, first: &[u8], last: &[u8]) -> Result<BTreeSet<u64>, Error> {
    let mut roots = BTreeSet::new();
    for root in 2..file.pages() {
        let mut walk = TreeWalk::new(file, None);
        if walk.begins_with(root, first)?
            && walk
                .buckets(root)?
                .is_some_and(|buckets| buckets.contains_key(last))
        {
            roots.insert(root);
        }
    }
    Ok(roots)
}
