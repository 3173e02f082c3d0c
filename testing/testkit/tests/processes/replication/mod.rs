//! Leader changes, and followers that catch up.

mod failover;
mod no_leader;
mod snapshot_transfer;
mod suspended_members;
