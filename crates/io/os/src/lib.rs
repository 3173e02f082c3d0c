//! The standard streams, the time zone, and the calls that differ between Linux and macOS. The modules of both systems have the
//! same functions.
//!
//! Syncs need no function here: on macOS, `File::sync_data` and `File::sync_all` use `F_FULLFSYNC`, which also flushes the
//! cache of the disk. Other crates may read `/proc`, if they work without it.

pub mod full_disk;
#[cfg(target_os = "linux")]
mod linux;
mod local_time;
#[cfg(target_os = "macos")]
mod macos;
#[cfg(target_os = "linux")]
mod page_cache;
pub mod reads;
pub mod signals;
pub mod stdio;

#[cfg(target_os = "linux")]
pub use linux::*;
pub use local_time::local_offset_seconds;
#[cfg(target_os = "macos")]
pub use macos::*;
#[cfg(target_os = "linux")]
use page_cache::PageCache;
