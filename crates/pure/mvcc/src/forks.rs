//! Searches sorted keys by the bits at which neighbours differ, so that only one key is read.
//!
//! Each byte of a key counts as nine bits. The first is set if the key has that byte, so a key differs from its extensions.

use std::cmp::Ordering;

/// The position of the first bit at which two keys differ. That bit is set in the greater key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Fork(u16);

/// Positions that each byte takes. Its nine bits have the last ones.
const BYTE_POSITIONS: usize = u16::BITS as usize;

impl Fork {
    /// Stands for all positions after the first 4 KiB. A search cannot use it.
    pub(crate) const FAR: Fork = Fork(u16::MAX);

    /// The fork of two different keys.
    pub(crate) fn between(a: &[u8], b: &[u8]) -> Fork {
        let byte = common_prefix(a, b);
        let bit = (nine_bits(a, byte) ^ nine_bits(b, byte)).leading_zeros() as usize;
        u16::try_from(byte * BYTE_POSITIONS + bit).map_or(Fork::FAR, Fork)
    }

    fn is_set_in(self, key: &[u8]) -> bool {
        let position = usize::from(self.0);
        nine_bits(key, position / BYTE_POSITIONS) & (0x8000 >> (position % BYTE_POSITIONS)) != 0
    }
}

fn nine_bits(key: &[u8], byte: usize) -> u16 {
    key.get(byte).map_or(0, |byte| 0x100 | u16::from(*byte))
}

/// Length of the common prefix in bytes.
pub(crate) fn common_prefix(a: &[u8], b: &[u8]) -> usize {
    a.iter().zip(b).take_while(|(a, b)| a == b).count()
}

/// Returns the position of a key that has the longest common prefix with `wanted`. `forks[n]` is the fork of keys `n` and `n + 1`.
pub(crate) fn closest(forks: &[Fork], wanted: &[u8]) -> usize {
    // `wanted` lacks the bit `refused`. The following keys have that bit, up to the next earlier fork.
    let (mut closest, mut refused) = (0, Fork::FAR);
    for (at, &fork) in forks.iter().enumerate() {
        if fork < refused {
            (closest, refused) = match fork.is_set_in(wanted) {
                true => (at + 1, Fork::FAR),
                false => (closest, fork),
            };
        }
    }
    closest
}

/// Returns the position of `wanted`, or where it would be inserted. `key` is the key at the position that [`closest`] has returned.
pub(crate) fn locate(
    forks: &[Fork],
    wanted: &[u8],
    closest: usize,
    key: &[u8],
) -> Result<usize, usize> {
    let order = wanted.cmp(key);
    if order == Ordering::Equal {
        return Ok(closest);
    }
    // The neighbours that differ from `key` only after this bit are on the same side of `wanted`.
    let fork = Fork::between(wanted, key);
    let (before, after) = forks.split_at(closest);
    Err(match order {
        Ordering::Less => closest - before.iter().rev().take_while(|it| **it > fork).count(),
        _ => closest + 1 + after.iter().take_while(|it| **it > fork).count(),
    })
}
