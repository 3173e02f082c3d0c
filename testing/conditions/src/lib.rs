//! The conditions of production for tests and benchmarks: a disk with a chosen sync time and errors, and relays between members.
//!
//! Both work from outside the process, so they apply to Ferrite and to etcd in the same way. Neither needs root.

#[cfg(target_os = "linux")]
mod read_faults;
mod relay;
#[cfg(target_os = "linux")]
mod rename_fault;
#[cfg_attr(not(target_os = "linux"), path = "plain_disk.rs")]
mod slow_disk;

pub use relay::{Link, Relays};
pub use slow_disk::SlowDisk;
