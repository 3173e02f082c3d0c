//! How the member list shows a witness. etcd has no field for a role, so the name carries it.

/// The end of the name that a witness publishes.
pub const WITNESS_SUFFIX: &str = "+witness";

/// Whether the member with this name and these client URLs is a witness.
pub fn is_witness(name: &str, client_urls: &[String]) -> bool {
    client_urls.is_empty() && name.ends_with(WITNESS_SUFFIX)
}
