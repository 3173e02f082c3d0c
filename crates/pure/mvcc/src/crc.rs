//! Computes the CRC-32C of two joined texts from the checksums of both.
//!
//! A checksum is a polynomial modulo the generator. Appending `n` bytes multiplies the first checksum by x^(8n) and adds the
//! second. The function of the `crc32c` crate squares a matrix for every call, which takes longer than reading a value.

/// The generator without its highest term. The highest bit stands for x^0.
const GENERATOR: u32 = 0x82f6_3b78;
/// The polynomial 1.
const ONE: u32 = 1 << 31;

/// `POWERS[place][byte]` is x^(8n), where `n` is `byte * 256^place`.
static POWERS: [[u32; 256]; 4] = {
    let mut powers = [[ONE; 256]; 4];
    let mut factor = ONE >> 8;
    let mut place = 0;
    while place < 4 {
        let mut byte = 1;
        while byte < 256 {
            powers[place][byte] = multiply(powers[place][byte - 1], factor);
            byte += 1;
        }
        factor = multiply(powers[place][255], factor);
        place += 1;
    }
    powers
};

const fn multiply(mut left: u32, mut right: u32) -> u32 {
    let mut product = 0;
    while left != 0 {
        product ^= right & (left >> 31).wrapping_neg();
        right = (right >> 1) ^ (GENERATOR & (right & 1).wrapping_neg());
        left <<= 1;
    }
    product
}

/// Returns the checksum of a text with the checksum `first`, followed by `length` bytes with the checksum `second`.
pub(crate) fn combine(first: u32, second: u32, length: u32) -> u32 {
    let factors = length.to_le_bytes().into_iter().zip(&POWERS);
    let shifted = factors.fold(first, |crc, (byte, powers)| {
        multiply(powers[usize::from(byte)], crc)
    });
    shifted ^ second
}

#[cfg(test)]
mod tests {
    use crc32c::crc32c;

    #[test]
    fn combined_checksums_are_those_of_the_joined_bytes() {
        let text: Vec<u8> = (0..17_000_000_u32).map(|n| (n % 251) as u8).collect();
        for length in [0, 1, 255, 256, 70_000, 16_900_000] {
            let (first, second) = text[..length as usize + 17].split_at(17);
            let combined = super::combine(crc32c(first), crc32c(second), length);
            assert_eq!(
                combined,
                crc32c::crc32c_append(crc32c(first), second),
                "{length}"
            );
        }
    }
}
