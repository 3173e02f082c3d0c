//! Compaction, defragmentation, quotas and hashes.

mod automatic_defrag;
mod calls;
mod compaction;
mod database_size;
mod differing_data;
mod hashes;
mod lack_of_space;
pub mod slow_disks;
