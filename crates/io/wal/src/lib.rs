//! Reads and writes etcd's write-ahead log and its `.snap` files, byte for byte.
//!
//! This crate contains the record frames and checksums ([`record`]), the segments and their locks ([`Wal`]), the
//! repair of a torn tail, and the raft snapshot files next to the database ([`snap`]). `docs/reference/formats/wal.md` and
//! `docs/reference/formats/snap.md` describe the formats.
//!
//! The crate does not interpret entries, decide when to take a snapshot, or retry a failed sync. A [`Wal`] belongs
//! to one thread. After a failed write or fsync it refuses every later call, because the contents of the disk are
//! then unknown: the process must end and read the log again.
//!
//! All file operations use [`fs::Fs`], so that a simulator can replace the disk. The feature `simulated-disk`
//! adds `memfs::MemFs`, which loses, tears and fails writes, depending on a seed.

pub mod error;
pub mod fs;
pub mod live_entries;
#[cfg(feature = "simulated-disk")]
pub mod memfs;
pub mod names;
mod options;
mod preallocator;
mod read_errors;
mod reader;
pub mod record;
mod repair;
pub mod snap;
mod snapshot_records;
mod sync_mark;
mod verify;
mod wal;

pub use error::Error;
pub use options::{FileUpkeep, Options};
pub use reader::Recovered;
pub use verify::{DamagedSegment, verify};
pub use wal::{Wal, must_sync};

/// A segment is closed at this length in bytes. The decimal number is etcd's.
pub const SEGMENT_BYTES: u64 = 64_000_000;
