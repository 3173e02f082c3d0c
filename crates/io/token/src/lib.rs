//! JSON web tokens as in etcd's `--auth-token jwt,…`.
//!
//! This crate implements the options of the flag, the key files and the compact serialization (RFC 7515). The time is
//! an argument, and permissions are checked elsewhere. The crate never logs: [`Error::reason`] and
//! [`jwt::Jwt::unknown_options`] return what the caller should log.

mod error;
pub mod jwt;
mod keys;
mod method;
mod options;
mod rsa_signer;

pub use error::Error;
