//! The multi-version key-value store: revisions, key index, transactions, ranges, compaction, hashes.
//!
//! Each layer uses the ones before: [`schema`] defines buckets and encodes revisions; [`mod@file`] is the interface
//! to the database file; [`backend`] holds changes that are not in the file yet; [`store`] is the versioned store;
//! [`kv`] executes etcd's requests on it.
//!
//! This crate does no I/O, reads no clock, uses no randomness and starts no threads. Only the apply thread writes.
//! Any number of readers share the [`Store`]. They block the writer no longer than for one slice of the index.

pub mod backend;
mod changes;
mod compact;
mod crc;
mod error;
mod event_values;
mod events;
pub mod file;
mod forks;
mod hash;
mod hash_scan;
mod held;
mod history;
mod index;
mod indexed_fields;
mod key_history;
mod key_range;
mod key_tree;
pub mod kv;
#[cfg(feature = "simulated-disk")]
mod memfile;
mod need;
mod pair_encoding;
mod pairs;
mod pin;
mod prefix_sizes;
mod previous_values;
mod range;
mod read_ahead;
mod records;
mod released;
mod restore;
mod revision_batch;
pub mod schema;
mod sorted_list;
mod span_hash;
mod spill;
mod state;
pub mod store;
mod summary;
mod sync;
mod turnover;
mod usage;
mod version;
mod write;

pub use backend::{Backend, Batch, View};
pub use changes::BufferKey;
pub use compact::CompactionProgress;
pub use error::{Error, ReadError};
pub use event_values::EventValues;
pub use events::{Event, EventIter, EventKind, EventRef, Events};
pub use file::{FileView, ReadBatches, Record, Visit, VisitBatch};
pub use hash::HashJob;
pub use hash_scan::HashKv;
pub use history::{History, stored_event};
pub use indexed_fields::IndexedFields;
pub use kv::RequestError;
#[cfg(feature = "simulated-disk")]
pub use memfile::MemFile;
pub use pairs::{Page, Pairs, field_bytes, put_field_head};
pub use previous_values::PreviousValues;
pub use range::{RangeOptions, RangeResult};
pub use read_ahead::ReadAhead;
pub use revision_batch::RevisionBatch;
pub use span_hash::SpanHash;
pub use spill::{CreateSpillFile, Spill, SpillFile};
pub use store::{LeaseAttachments, Loaded, NoLeases, RestoreOptions, Store, StoreStats};
pub use summary::{REVISION_MAX, Summary, VisitSummary};
pub use version::Version;
pub use write::{Changes, WriteTxn};

/// Returns a source of pseudo-random numbers of 31 bits.
#[cfg(test)]
fn seeded_numbers(mut seed: u64) -> impl FnMut() -> u64 {
    move || {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        seed >> 33
    }
}
