//! Users, roles and permissions.
//!
//! [`Store`] is the replicated state. Only applied requests change it, so it is the same on every member. It is
//! stored in the buckets `auth`, `authUsers` and `authRoles` in etcd's format. [`State`] checks permissions; serving
//! threads read it through a [`View`]. This crate does not handle tokens.
//!
//! Names are bytes, because etcd up to 3.6 takes names that are not UTF-8.
//!
//! Nothing here reads a clock or uses randomness: salts are arguments.

mod check;
mod error;
mod key_ranges;
pub mod password;
mod permission_order;
mod range_end;
mod reversed_range;
mod state;
mod store;

pub use check::Checker;
pub use error::Error;
pub use state::{AuthInfo, Credentials, State, View};
pub use store::{AuthResponse, Store};

/// The superuser. It has every permission as long as it has the role of the same name.
pub const ROOT: &str = "root";

/// The longest name of a user or a role. The name is a key of the database file, and this is bbolt's limit for a key.
pub const NAME_BYTES_MAX: usize = 32_768;

/// Checks that the database file can store a user or a role with this name.
///
/// # Errors
/// [`Error::NameTooLong`].
pub fn check_name_length(name: &[u8]) -> Result<(), Error> {
    (name.len() <= NAME_BYTES_MAX)
        .then_some(())
        .ok_or(Error::NameTooLong)
}
