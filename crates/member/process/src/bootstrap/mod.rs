//! Determines the first members of a cluster, through the discovery service or DNS.

pub mod discovery;
pub mod dns;
