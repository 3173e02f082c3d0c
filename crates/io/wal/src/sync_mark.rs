//! Tells damage from a crash where the log seems to end.
//!
//! A crash affects only what was written after the last sync. The first record after each sync has a mark. If a marked record follows,
//! the log does not end there, and cutting it would lose acknowledged entries. A mark names its own position, so a copy of a log
//! in a client's value has none.
//!
//! Only a value that was forged for its exact position can make a power failure during its write look like damage. Damage that no mark
//! follows still looks like a crash, as in etcd. A start then notices the loss if the database has the entries, and a leader if it has
//! counted them.

use std::io;

use crate::fs::LogFile;
use crate::read_errors::{is_eio, read_once};
use crate::record::{self, FRAME_BYTES, HEAD_BYTES_MAX};

/// Bytes searched at once.
const BLOCK_BYTES: usize = 256 << 10;

/// The mark of a frame at this offset of its segment.
pub(crate) fn mark_at(offset: u64) -> u32 {
    (offset / FRAME_BYTES as u64) as u32
}

/// Whether these bytes, which were read at `offset`, were synced. `end` is the length of the file as the reader knows it.
pub(crate) fn were_synced(
    file: &dyn LogFile,
    offset: u64,
    bytes: &[u8],
    end: u64,
) -> io::Result<bool> {
    if !has_mark(file, offset + bytes.len() as u64, end)? {
        return Ok(false);
    }
    // A running member may have written there since.
    let mut current = vec![0; bytes.len()];
    read_once(file, offset, &mut current)?;
    Ok(current == bytes)
}

/// Searches each aligned position from `start` on, because damage can hide where the next frame begins.
fn has_mark(file: &dyn LogFile, start: u64, end: u64) -> io::Result<bool> {
    for offset in (start..end).step_by(BLOCK_BYTES) {
        let with_overlap = (BLOCK_BYTES + FRAME_BYTES + HEAD_BYTES_MAX) as u64;
        let mut block = vec![0; with_overlap.min(end - offset) as usize];
        match read_once(file, offset, &mut block) {
            Err(error) if !is_eio(&error) => return Err(error),
            // A bad sector after the end of the log is no damage, and the bytes before it may have a mark.
            _ => {}
        }
        let is_unused = block == vec![0; block.len()];
        let mut positions = (0..block.len()).step_by(FRAME_BYTES);
        if !is_unused && positions.any(|at| is_marked_frame(&block[at..], offset + at as u64)) {
            return Ok(true);
        }
    }
    Ok(false)
}

fn is_marked_frame(bytes: &[u8], offset: u64) -> bool {
    bytes.split_first_chunk().is_some_and(|(field, head)| {
        let field = u64::from_le_bytes(*field);
        let (length, _) = record::decode_frame_size(field);
        record::mark(head) == Some(mark_at(offset))
            && field == record::encode_frame_size(length as usize).0
            && record::announced_length(head) == Some(length)
    })
}
