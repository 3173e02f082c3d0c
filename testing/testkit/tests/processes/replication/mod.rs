//! Leader changes, and followers that catch up.

mod discarded_entries;
mod failover;
mod forwarding;
#[cfg(target_os = "linux")]
mod hanging_database;
#[cfg(target_os = "linux")]
mod hanging_disk;
pub mod lagging_stages;
mod no_leader;
mod slow_links;
mod slow_quorums;
mod snapshot_transfer;
mod suspended_members;
mod two_sites;
mod witness_disk;
mod witness_marks;
