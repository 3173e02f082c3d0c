//! The replicated membership state: members, removed IDs, the cluster version and the downgrade.
//!
//! This crate computes IDs ([`id`]), applies membership changes ([`Cluster`]), and converts the state to its forms on
//! disk and on the wire: buckets ([`bucket`]), the version-2 store's JSON ([`v2store`]), old log entries
//! ([`v2request`]), the initial entries of a new cluster ([`bootstrap`]) and the `--initial-cluster` flag
//! ([`initial`]).
//!
//! The crate does no I/O, reads no clock and resolves no names. It does not know whether an entry is committed; the
//! apply stage calls it for committed entries.

pub mod attributes;
pub mod bootstrap;
pub mod bucket;
pub mod cluster;
mod error;
mod gojson;
pub mod id;
pub mod initial;
mod member;
pub mod v2request;
pub mod v2store;
mod version;
pub mod version_policy;

pub use bootstrap::conf_change_for_bootstrap;
pub use cluster::{Change, Cluster};
pub use error::Error;
pub use id::{ClusterId, cluster_id, member_id};
pub use initial::parse_initial_cluster;
pub use member::{ConfChangeContext, Member, members_json, witness_name};
pub use v2request::{V2Request, decode_v2_request};
pub use version::{DowngradeInfo, Version};
