//! What a member does without a request: it expires leases, compacts, compares hashes, and follows the versions of the cluster.
//!
//! These tasks change the replicated state only by proposals, like a client.

pub mod compactor;
pub mod corruption;
pub mod leases;
pub mod space;
pub mod tasks;
pub mod transfers;
pub mod versions;
