//! The checksums of the pages that one commit uses.
//!
//! bbolt's format has no place for them, so the owner of the database stores them elsewhere. The meta page of each commit
//! carries their digest, its *stamp*, in bytes that bbolt ignores and clears. So a stamp proves to which commit a table of
//! checksums belongs, and a file with a stamp can be verified without the table.

use std::sync::Arc;

use crate::error::Error;

/// Pages in one chunk. A commit copies the chunks that it changes, and shares the others with the previous commit.
const CHUNK_PAGES: u64 = 1024;

/// The checksum of a page that no tree uses.
pub const UNUSED: u32 = 0;

/// Returns the checksum of a page from its CRC-32C. It is never [`UNUSED`].
pub(crate) fn from_crc(crc: u32) -> u32 {
    crc.max(1)
}

/// Returns the number and the checksum of each page in `bytes`, which begin with page `first`.
pub(crate) fn of_pages(
    first: u64,
    bytes: &[u8],
    page_size: usize,
) -> impl Iterator<Item = (u64, u32)> {
    (first..).zip(
        bytes
            .chunks(page_size)
            .map(|page| from_crc(crc_fast::crc32_iscsi(page))),
    )
}

/// The checksum of each page. Clones share the unchanged parts.
#[derive(Debug, Clone, Default)]
pub struct Checksums {
    chunks: Vec<Arc<[u32; CHUNK_PAGES as usize]>>,
    stamp: u64,
}

impl Checksums {
    /// The digest of all page numbers and their checksums.
    pub fn stamp(&self) -> u64 {
        self.stamp
    }

    /// Returns the checksum of a page, or [`UNUSED`].
    pub(crate) fn get(&self, page: u64) -> u32 {
        let chunk = self.chunks.get((page / CHUNK_PAGES) as usize);
        chunk.map_or(UNUSED, |chunk| chunk[(page % CHUNK_PAGES) as usize])
    }

    /// Sets the checksum of a page. The memory grows with the page number, so the caller checks an untrusted one.
    pub fn set(&mut self, page: u64, checksum: u32) {
        let chunk = (page / CHUNK_PAGES) as usize;
        if chunk >= self.chunks.len() {
            self.chunks
                .resize(chunk + 1, Arc::new([UNUSED; CHUNK_PAGES as usize]));
        }
        let slot = &mut Arc::make_mut(&mut self.chunks[chunk])[(page % CHUNK_PAGES) as usize];
        let before = std::mem::replace(slot, checksum);
        self.stamp = (self.stamp.wrapping_sub(mix(page, before))).wrapping_add(mix(page, checksum));
    }

    /// Returns these checksums with the changes of a commit.
    pub(crate) fn with(&self, changes: &[(u64, u32)]) -> Self {
        let mut after = self.clone();
        changes
            .iter()
            .for_each(|&(page, checksum)| after.set(page, checksum));
        after
    }

    /// Returns the pages in use with their checksums, in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = (u64, u32)> {
        let checksums = self.chunks.iter().flat_map(|chunk| chunk.iter().copied());
        (0..)
            .zip(checksums)
            .filter(|(_, checksum)| *checksum != UNUSED)
    }

    /// Compares the checksum of a page that was read with the one that it was written with.
    pub(crate) fn compare(&self, page: u64, computed: u32) -> Result<(), Error> {
        match self.get(page) {
            UNUSED => Err(Error::damage(page, "referred to, but not in use")),
            written if written == computed => Ok(()),
            written => Err(Error::damage(
                page,
                format!(
                    "its checksum is {computed:#010x}, and it was written with {written:#010x}"
                ),
            )),
        }
    }

    /// Verifies whole pages, which begin with page `first`.
    pub(crate) fn verify(&self, first: u64, bytes: &[u8], page_size: usize) -> Result<(), Error> {
        of_pages(first, bytes, page_size)
            .try_for_each(|(page, computed)| self.compare(page, computed))
    }
}

/// The contribution of one page to a stamp: the finalizer of SplitMix64, so that no two changes cancel each other out.
pub(crate) fn mix(page: u64, checksum: u32) -> u64 {
    if checksum == UNUSED {
        return 0;
    }
    let mut mixed = page.rotate_left(32) ^ u64::from(checksum);
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}
