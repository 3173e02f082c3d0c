//! What checksums say about the place of damage: the flipped bit in a page, and the damaged page of a commit.

use crate::checksums::{Checksums, mix};

/// The generator of CRC-32C, reflected.
const GENERATOR: u32 = 0x82f6_3b78;

/// Corrects a page if one flipped bit explains the difference between its checksum and the written one.
///
/// A CRC is linear, so the difference depends only on the distance of the bit from the end. Other damage to a page of 4 KiB
/// looks like such a flip in one of 131,072 cases.
pub(super) fn correct(page: &mut [u8], difference: u32) -> bool {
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

/// Returns the checksums with which a commit was written, if at most one of the computed ones differs from them.
///
/// The stamp is a sum of invertible terms. If all other pages are sound, the remainder is a term with this page's number.
pub(super) fn written_checksums(mut computed: Checksums, stamp: u64) -> Option<Checksums> {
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
