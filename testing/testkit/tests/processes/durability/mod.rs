//! No acknowledged write is lost when members are killed or their files are replaced.

mod crash;
mod data_directories;
pub mod failpoints;
mod file_names;
mod full_disk;
mod lost_log;
mod one_member;
mod soak;
mod stop;
