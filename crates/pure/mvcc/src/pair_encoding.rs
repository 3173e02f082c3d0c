//! Encodes a key-value pair as the database stores it.

use bytes::BufMut;
use prost::encoding::{encode_varint, encoded_len_varint};

/// The length of an encoded `KeyValue` with these fields. A number takes a tag and its digits, or nothing if it is zero.
pub(crate) fn stored_length(key: &[u8], value: &[u8], numbers: [i64; 4]) -> usize {
    let present = numbers.into_iter().filter(|number| *number != 0);
    let numbers = present.map(|number| 1 + encoded_len_varint(number.cast_unsigned()));
    bytes_field_len(key) + numbers.sum::<usize>() + bytes_field_len(value)
}

/// Appends an encoded `KeyValue`, and returns where its key and its value end. The generated code would need a copy of both.
pub(crate) fn put_pair(
    key: &[u8],
    value: &[u8],
    [create_revision, mod_revision, version, lease]: [i64; 4],
    out: &mut Vec<u8>,
) -> [usize; 2] {
    let put_number = |tag: u8, number: i64, out: &mut Vec<u8>| {
        if number != 0 {
            out.put_u8(tag << 3);
            encode_varint(number.cast_unsigned(), out);
        }
    };
    put_bytes_field(1, key, out);
    let key_end = out.len();
    put_number(2, create_revision, out);
    put_number(3, mod_revision, out);
    put_number(4, version, out);
    put_bytes_field(5, value, out);
    let value_end = out.len();
    put_number(6, lease, out);
    [key_end, value_end]
}

/// Appends what the database stores for the deletion of a key: a pair that has only this key.
pub(crate) fn put_tombstone(key: &[u8], out: &mut Vec<u8>) {
    out.reserve_exact(bytes_field_len(key));
    put_bytes_field(1, key, out);
}

fn bytes_field_len(bytes: &[u8]) -> usize {
    if bytes.is_empty() {
        return 0;
    }
    1 + encoded_len_varint(bytes.len() as u64) + bytes.len()
}

fn put_bytes_field(tag: u8, bytes: &[u8], out: &mut Vec<u8>) {
    if !bytes.is_empty() {
        out.put_u8(tag << 3 | 2);
        encode_varint(bytes.len() as u64, out);
        out.put_slice(bytes);
    }
}
