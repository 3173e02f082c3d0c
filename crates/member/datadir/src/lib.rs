//! The files of a data directory: the database with its index file, and the small files beside it.
//!
//! [`DataDir`] says where they are, and [`disk::Disk`] gives access to them. The log has its own crate, `ferrite-wal`.

pub mod command_file;
pub mod damage;
mod data_dir;
pub mod defrag;
pub mod disk;
pub mod engine;
pub mod fault_marker;
pub mod files;
pub mod history_file;
pub mod incoming;
pub mod index_file;
pub mod log_position;
pub mod members;
pub mod metadata;
pub mod orders_file;
mod pinned_fs;
pub mod progress;
mod read_ahead;
pub mod record_file;
pub mod replay;
pub mod snapshot;
mod spill_files;
pub mod version;
pub mod volume;
pub mod witness_file;

pub use data_dir::{DataDir, DatabaseOptions};
