//! The database file of a member: access to it, its metadata, its index file, damage,
//! defragmentation and copies for other members.

pub mod damage;
pub mod defrag;
pub mod disk;
pub mod engine;
pub mod fault_marker;
pub mod history_file;
pub mod incoming;
pub mod index_file;
pub mod members;
pub mod metadata;
pub mod orders_file;
mod pinned_fs;
mod read_ahead;
pub(crate) mod record_file;
pub mod replay;
pub mod snapshot;
mod spill_files;
pub mod witness_file;
