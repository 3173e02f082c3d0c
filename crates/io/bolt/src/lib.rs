//! A database engine for bbolt's file format.
//!
//! This crate manages a single file: pages, the tree of buckets, the free list, and commits with their order on disk.
//! It does not interpret keys and does not decide when to commit. It never guesses what damage has destroyed: an inconsistent
//! page causes an [`Error::Damage`] with the page number and the reason.
//!
//! Layers, with imports only downwards: [`Db`] uses the transactions (read, write), which use the trees (cursor,
//! rebuild), which use their shared state, which uses pages (format, cache, free list), which use a [`PageFile`]. `docs/reference/formats/database.md` describes the format byte by
//! byte.

mod cache;
mod check;
mod checksums;
mod commit;
mod copy;
mod cursor;
mod damage;
mod db;
mod error;
mod flips;
mod format;
mod freelist;
mod inspect;
mod leaf_run;
mod locate;
#[cfg(feature = "simulated-disk")]
mod mem;
mod meta;
mod opening;
mod page;
mod page_file;
mod read;
mod rebuild;
pub mod salvage;
mod shared;
mod split;
mod storage;
mod substitute;
mod tree;
mod values;
mod walk;
mod write;
mod write_out;

pub use check::{CheckReport, Problem, check};
pub use checksums::{Checksums, UNUSED};
pub use copy::CopyCheck;
pub use damage::Damage;
pub use db::{Db, OpenReaders};
pub use error::Error;
pub use flips::correct_flip;
pub use format::{MAX_KEY_BYTES, MAX_VALUE_BYTES};
pub use inspect::{BucketUsage, Element, MetaView, PageContent, PageView, Pages};
pub use locate::PageKeys;
#[cfg(feature = "simulated-disk")]
pub use mem::{Fault, MemFile};
pub use opening::{Opening, Options};
pub use page::Condition;
pub use read::{Bucket, BucketStats, ReadTx, Visit};
pub use storage::{DiskFile, PageFile};
pub use substitute::{LeafPlace, LeafValue};
pub use values::Wanted;
pub use write::{BucketMut, WriteTx};
pub use write_out::CommitStats;
