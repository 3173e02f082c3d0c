//! The two sizes of an entry: encoded (for the limits of messages and apply batches), and payload only (for the
//! limits of entries that are in flight or uncommitted).

use ferrite_proto::raftpb::Entry;
use prost::Message as _;

/// Encoded size of the entries in bytes.
pub(crate) fn encoded_size(entries: &[Entry]) -> u64 {
    entries.iter().map(|e| e.encoded_len() as u64).sum()
}

/// Payload size of the entries in bytes. An empty entry counts as 0, so its size never causes a refusal.
pub(crate) fn payload_size(entries: &[Entry]) -> u64 {
    entries.iter().map(|e| e.data.len() as u64).sum()
}

/// The longest prefix with at most `max_size` encoded bytes, but at least one entry if there is any.
pub(crate) fn limit_size(entries: &[Entry], max_size: u64) -> &[Entry] {
    if max_size == u64::MAX {
        return entries;
    }
    let mut size = 0u64;
    for (i, e) in entries.iter().enumerate() {
        size += e.encoded_len() as u64;
        if size > max_size && i > 0 {
            return &entries[..i];
        }
    }
    entries
}
