//! The encoding of a log entry in two parts, so that large data need not be copied.

use prost::Message as _;
use prost::bytes::{BufMut, Bytes};
use prost::encoding::{WireType, encode_key, encode_varint};

use crate::raftpb::Entry;

/// Number of the field with the data, which is the last one.
const DATA: u32 = 4;

/// Data of this size is worth writing without a copy.
const LARGE_DATA_BYTES: usize = 64 << 10;

impl Entry {
    /// Whether the data is so large that it should be written separately, after [`Entry::encode_before_data`].
    pub fn has_large_data(&self) -> bool {
        self.data.len() >= LARGE_DATA_BYTES
    }

    /// Encodes everything in front of the data's bytes. With them, it is the encoded entry. The data must not be empty.
    pub fn encode_before_data(&self, out: &mut impl BufMut) {
        let head = Entry {
            data: Bytes::new(),
            ..*self
        };
        head.encode_raw(out);
        encode_key(DATA, WireType::LengthDelimited, out);
        encode_varint(self.data.len() as u64, out);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn header_and_payload_together_equal_the_encoded_entry() {
        for (term, index, bytes) in [(0, 0, 1), (3, 500, 70_000), (u64::MAX, 1, 127)] {
            let entry = Entry {
                entry_type: i32::from(term == 3),
                term: crate::Term(term),
                index: crate::LogIndex(index),
                data: vec![7; bytes].into(),
            };
            let mut parts = Vec::new();
            entry.encode_before_data(&mut parts);
            parts.extend_from_slice(&entry.data);
            assert_eq!(parts, entry.encode_to_vec());
        }
    }
}
