//! Opens the frame in which Kubernetes 1.38 stores a compressed value.
//!
//! A frame has four magic bytes, one byte for the algorithm, a CRC-32C of all its other bytes in little endian, and a
//! body. The body of algorithm 0 is the value. That of algorithm 1 is the value's length as a varint, and raw DEFLATE.

use std::borrow::Cow;

use flate2::{Decompress, FlushDecompress, Status};
use prost::encoding::decode_varint;

const MAGIC: &[u8] = b"\0k8s";
const STORED: u8 = 0;
const DEFLATE: u8 = 1;
/// Largest value that is decompressed, in bytes. The API server neither writes nor reads a larger one.
const CONTENT_BYTES_MAX: u64 = (1536 - 64) << 10;

/// Returns the content of a frame, and any other value as it is. Returns `None` for a frame that cannot be opened.
pub fn content(value: &[u8]) -> Option<Cow<'_, [u8]>> {
    if !value.starts_with(MAGIC) {
        return Some(Cow::Borrowed(value));
    }
    let (head @ [.., algorithm], rest) = value.split_first_chunk::<5>()?;
    let (checksum, body) = rest.split_first_chunk()?;
    if crc32c::crc32c_append(crc32c::crc32c(head), body) != u32::from_le_bytes(*checksum) {
        return None;
    }
    match *algorithm {
        STORED => Some(Cow::Borrowed(body)),
        DEFLATE => inflate(body).map(Cow::Owned),
        _ => None,
    }
}

fn inflate(mut body: &[u8]) -> Option<Vec<u8>> {
    let length = decode_varint(&mut body).ok();
    let length = length.filter(|length| *length <= CONTENT_BYTES_MAX)?;
    let mut content = vec![0; usize::try_from(length).ok()?];
    let mut inflater = Decompress::new(false);
    let status = inflater.decompress(body, &mut content, FlushDecompress::Finish);
    let is_exact = inflater.total_out() == length && inflater.total_in() == body.len() as u64;
    (status.ok()? == Status::StreamEnd && is_exact).then_some(content)
}
