//! One record: its frame on disk and the checksum chain. Does no I/O.
//!
//! A frame is a little-endian length field of 8 bytes, the record, and zeros up to a multiple of 8. The low 56 bits
//! of the length field hold the record's length; the top byte is `0x80 | padding` if there is padding. Because of the
//! alignment, no length field crosses a sector boundary.

use prost::encoding::{DecodeContext, WireType};
use prost::encoding::{decode_key, decode_varint, encode_varint, encoded_len_varint, skip_field};

/// Bytes of the length field.
pub const FRAME_BYTES: usize = 8;

/// The IDs of the member and the cluster. Every segment has this record near its start.
pub const METADATA: i64 = 1;
/// A raft entry.
pub const ENTRY: i64 = 2;
/// A raft hard state.
pub const STATE: i64 = 3;
/// The running checksum, which links a segment to the previous one.
pub const CRC: i64 = 4;
/// Index, term and conf state of a snapshot.
pub const SNAPSHOT: i64 = 5;

/// A decoded record that borrows its data from the read buffer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record<'a> {
    /// One of the constants above, or an unknown type.
    pub kind: i64,
    /// Running checksum up to and including this record's data.
    pub crc: u32,
    /// The encoded message; empty in a checksum record.
    pub data: &'a [u8],
}

/// Splits a length field into the lengths of the record and its padding.
pub fn decode_frame_size(field: u64) -> (u64, u64) {
    let record = field & 0x00ff_ffff_ffff_ffff;
    let padding = if field >> 63 == 1 {
        (field >> 56) & 7
    } else {
        0
    };
    (record, padding)
}

/// The length field and the padding of a record of `len` bytes.
pub fn encode_frame_size(len: usize) -> (u64, usize) {
    let padding = len.wrapping_neg() & 7;
    let mut field = len as u64;
    assert!(
        field >> 56 == 0,
        "record of {len} bytes does not fit a frame"
    );
    if padding != 0 {
        field |= (0x80 | padding as u64) << 56;
    }
    (field, padding)
}

/// Appends one framed record to `out` and returns the new running checksum.
pub fn append(out: &mut Vec<u8>, kind: i64, data: &[u8], crc: u32) -> u32 {
    let (crc, padding) = append_start(out, kind, data, &[], crc, 0);
    out.resize(out.len() + padding, 0);
    crc
}

/// Appends the start of a framed record whose data is `data` and then `rest`. The caller writes `rest` after it, and then the
/// padding. Returns the new running checksum and the number of zeros of the padding.
///
/// `mark` is 0 or a sync mark. It is stored above the 32 bits of the checksum, where every reader of protobuf ignores it.
pub fn append_start(
    out: &mut Vec<u8>,
    kind: i64,
    data: &[u8],
    rest: &[u8],
    crc: u32,
    mark: u32,
) -> (u32, usize) {
    let crc = crc32c::crc32c_append(crc32c::crc32c_append(crc, data), rest);
    let data_len = data.len() + rest.len();
    let (kind, marked_crc) = (kind as u64, u64::from(mark) << 32 | u64::from(crc));
    let mut len = 1 + encoded_len_varint(kind) + 1 + encoded_len_varint(marked_crc);
    if data_len > 0 {
        len += 1 + encoded_len_varint(data_len as u64) + data_len;
    }
    let (field, padding) = encode_frame_size(len);
    out.reserve(FRAME_BYTES + len - rest.len() + padding);
    out.extend_from_slice(&field.to_le_bytes());
    let start = out.len();
    out.push(0x08);
    encode_varint(kind, out);
    out.push(0x10);
    encode_varint(marked_crc, out);
    if data_len > 0 {
        out.push(0x1a);
        encode_varint(data_len as u64, out);
        out.extend_from_slice(data);
    }
    assert_eq!(
        out.len() - start + rest.len(),
        len,
        "a record must have the length its frame says"
    );
    (crc, padding)
}

/// Decodes a record from its exact bytes, without padding.
pub fn decode(bytes: &[u8]) -> Result<Record<'_>, prost::DecodeError> {
    let mut record = Record {
        kind: 0,
        crc: 0,
        data: &[],
    };
    let mut rest = bytes;
    while !rest.is_empty() {
        let (tag, wire) = decode_key(&mut rest)?;
        match (tag, wire) {
            (1, WireType::Varint) => record.kind = decode_varint(&mut rest)? as i64,
            (2, WireType::Varint) => record.crc = decode_varint(&mut rest)? as u32,
            (3, WireType::LengthDelimited) => {
                let len = usize::try_from(decode_varint(&mut rest)?).unwrap_or(usize::MAX);
                let Some((data, after)) = rest.split_at_checked(len) else {
                    return Err(too_short());
                };
                record.data = data;
                rest = after;
            }
            (1..=3, _) => return Err(too_short()),
            _ => skip_field(wire, tag, &mut rest, DecodeContext::default())?,
        }
    }
    Ok(record)
}

/// Returns prost's error for truncated input, which has no public constructor.
fn too_short() -> prost::DecodeError {
    match decode_varint(&mut &[][..]) {
        Err(error) => error,
        Ok(_) => unreachable!("no varint is empty"),
    }
}

/// Size of a sector, which a disk writes completely or not at all.
pub const SECTOR_BYTES: u64 = 512;

/// Whether a sector of these bytes, which start at file offset `offset`, is all zeros. That indicates a write of
/// which only a part reached the disk.
pub fn looks_torn(bytes: &[u8], offset: u64) -> bool {
    let mut rest = bytes;
    let mut at = offset;
    while !rest.is_empty() {
        let sector_left = (SECTOR_BYTES - at % SECTOR_BYTES) as usize;
        let (piece, after) = rest.split_at(sector_left.min(rest.len()));
        if piece.iter().all(|&b| b == 0) {
            return true;
        }
        at += piece.len() as u64;
        rest = after;
    }
    false
}

/// Most bytes of a record before its data: three tags and three numbers.
pub(crate) const HEAD_BYTES_MAX: usize = 33;

/// Returns the sync mark in the first bytes of a record, or 0.
pub(crate) fn mark(head: &[u8]) -> Option<u32> {
    let mut rest = head.strip_prefix(&[0x08])?;
    decode_varint(&mut rest).ok()?;
    rest = rest.strip_prefix(&[0x10])?;
    Some((decode_varint(&mut rest).ok()? >> 32) as u32)
}

/// Returns the length of a record with data from its first bytes, whatever its frame says.
pub(crate) fn announced_length(head: &[u8]) -> Option<u64> {
    let (mut rest, mut last) = (head, 0);
    // The tags of the type, the checksum and the data.
    for tag in [0x08, 0x10, 0x1a] {
        rest = rest.strip_prefix(&[tag])?;
        last = prost::encoding::decode_varint(&mut rest).ok()?;
    }
    last.checked_add((head.len() - rest.len()) as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_first_segment_starts_with_the_expected_bytes() {
        let mut out = Vec::new();
        assert_eq!(append(&mut out, CRC, &[], 0), 0);
        assert_eq!(out, [4, 0, 0, 0, 0, 0, 0, 0x84, 8, 4, 0x10, 0, 0, 0, 0, 0]);
    }

    #[test]
    fn length_fields_round_trip() {
        for len in [1usize, 7, 8, 9, 31, 1 << 20] {
            let (field, padding) = encode_frame_size(len);
            assert_eq!(decode_frame_size(field), (len as u64, padding as u64));
            assert_eq!((len + padding) % 8, 0);
        }
        assert_eq!(
            encode_frame_size(31).0.to_le_bytes(),
            [0x1f, 0, 0, 0, 0, 0, 0, 0x81]
        );
        assert_eq!(
            encode_frame_size(8).0.to_le_bytes(),
            [8, 0, 0, 0, 0, 0, 0, 0]
        );
    }

    #[test]
    fn records_decode_to_what_was_appended() {
        let mut out = Vec::new();
        let crc = append(&mut out, ENTRY, b"hello", 7);
        let (len, _) = decode_frame_size(u64::from_le_bytes(out[..8].try_into().expect("8 bytes")));
        let record = decode(&out[8..8 + len as usize]).expect("decodes");
        assert_eq!(
            record,
            Record {
                kind: ENTRY,
                crc,
                data: b"hello"
            }
        );
        for cut in 1..len as usize {
            // A shorter prefix fails to decode or lacks data. It never yields the whole record.
            if let Ok(short) = decode(&out[8..8 + cut]) {
                assert_ne!(short.data, b"hello");
            }
        }
    }

    #[test]
    fn zero_sectors_are_cut_at_file_offsets() {
        let mut bytes = vec![1u8; 1024];
        assert!(!looks_torn(&bytes, 8));
        // From offset 8 the second sector of the file begins at byte 504.
        bytes[504..1016].fill(0);
        assert!(looks_torn(&bytes, 8));
        bytes[700] = 1;
        assert!(!looks_torn(&bytes, 8));
        // The last, partial sector counts too.
        bytes[1016..].fill(0);
        assert!(looks_torn(&bytes, 8));
    }
}
