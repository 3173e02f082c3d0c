//! The database file of a member: access to it, its metadata, defragmentation and copies for other members.

pub mod defrag;
pub mod disk;
pub mod engine;
pub mod fault_marker;
pub mod metadata;
mod read_ahead;
pub mod snapshot;
