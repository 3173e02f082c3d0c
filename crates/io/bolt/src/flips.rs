//! What checksums say about the place of damage: the flipped bit in a page, and the damaged page of a commit.

use crate::checksums::{Checksums, UNUSED, mix};
use crate::db::Db;
use crate::error::Error;
use crate::page::Page;
use crate::page_file::read_whole_pages;

/// The generator of CRC-32C, reflected.
const GENERATOR: u32 = 0x82f6_3b78;

/// Corrects a page or a pair if one flipped bit explains the difference between its checksum and the written one.
///
/// A CRC is linear, so the difference depends only on the distance of the bit from the end. Other damage to a page of 4 KiB
/// looks like such a flip in one of 131,072 cases.
pub fn correct_flip(page: &mut [u8], difference: u32) -> bool {
    let mut caused = GENERATOR;
    for bit in (0..page.len() * 8).rev() {
        if caused == difference {
            page[bit / 8] ^= 1 << (bit % 8);
            return true;
        }
        caused = (caused >> 1) ^ (GENERATOR & (caused & 1).wrapping_neg());
    }
    false
}

impl Db {
    /// Writes a page of the last commit again if one flipped bit explains its checksum, and the result is a well-formed tree page.
    /// Returns whether it did. The next commit syncs the page: a sync here could hide a failed write from that commit.
    ///
    /// # Errors
    /// The page cannot be read or written.
    pub fn correct_page(&self, id: u64) -> Result<bool, Error> {
        // The transaction keeps the page from being reused.
        let (tx, page_size) = (self.begin_read()?, self.page_size());
        let written = tx.checksums().map_or(UNUSED, |checksums| checksums.get(id));
        let mut bytes = vec![0; page_size];
        read_whole_pages(&*self.0.file, page_size, id, &mut bytes)?;
        let difference = written ^ crc_fast::crc32_iscsi(&bytes);
        let is_flip = written != UNUSED && correct_flip(&mut bytes, difference);
        let Some(page) = Page::parse(bytes.into(), id)
            .ok()
            .filter(|page| is_flip && page.is_contiguous())
        else {
            return Ok(false);
        };
        let rewritten = self.0.file.write_at(page.raw(), id * page_size as u64);
        rewritten
            .map(|()| true)
            .map_err(|error| Error::io(format!("write page {id}"), error))
    }
}

/// Returns the checksums with which a commit was written, if at most one of the computed ones differs from them.
///
/// The stamp is a sum of invertible terms. If all other pages are sound, the remainder is a term with this page's number.
pub(crate) fn written_checksums(mut computed: Checksums, stamp: u64) -> Option<Checksums> {
    let missing = stamp.wrapping_sub(computed.stamp());
    let (page, written) = computed.iter().find_map(|(page, checksum)| {
        let term = unmix(missing.wrapping_add(mix(page, checksum)));
        (term >> u32::BITS == page).then_some((page, term as u32))
    })?;
    computed.set(page, written);
    Some(computed)
}

/// The inverse of the finalizer of SplitMix64.
fn unmix(mut mixed: u64) -> u64 {
    mixed = (mixed ^ (mixed >> 31) ^ (mixed >> 62)).wrapping_mul(0x3196_42b2_d24d_8ec3);
    mixed = (mixed ^ (mixed >> 27) ^ (mixed >> 54)).wrapping_mul(0x96de_1b17_3f11_9089);
    mixed ^ (mixed >> 30) ^ (mixed >> 60)
}
