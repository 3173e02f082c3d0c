//! The conditions of production for tests and benchmarks: a disk with a chosen sync time and errors, and relays between members.
//!
//! Both work from outside the process, so they apply to Ferrite and to etcd in the same way. Neither needs root.

mod read_faults;
mod relay;
mod rename_fault;
mod slow_disk;

pub use relay::{Link, Relays};
pub use slow_disk::SlowDisk;
