//! The version of this server, and which cluster and storage versions it is compatible with.

use ferrite_membership::Version;
use ferrite_membership::version_policy::{self, ServerTooOld, UnsupportedStorage};

/// The etcd version that this server implements.
pub const SERVER_VERSION: Version = Version::new(3, 7, 5);

/// Whether this server is compatible with a cluster of this version.
///
/// # Errors
/// [`ServerTooOld`].
pub fn check_program(cluster: Version) -> Result<(), ServerTooOld> {
    version_policy::check_program(SERVER_VERSION, cluster)
}

/// Whether this server can read a database of this storage version.
///
/// # Errors
/// [`UnsupportedStorage`].
pub fn check_storage(stored: Version) -> Result<(), UnsupportedStorage> {
    version_policy::next_storage_version(SERVER_VERSION, stored, SERVER_VERSION).map(drop)
}

/// Formats a cluster version without the patch number, which it never has.
pub fn major_minor(version: Version) -> String {
    format!("{}.{}", version.major, version.minor)
}
