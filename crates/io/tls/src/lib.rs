//! TLS as configured by etcd's flags, for listeners and clients.
//!
//! This crate implements the flags about certificates: which files are read and when (at every handshake, so that a
//! rotation needs no restart), which peers are accepted (CAs, revocation lists, allowed names, addresses in
//! certificates), which TLS versions and cipher suites are used, self-signed certificates, the [cluster secret](secret), and Go's error messages.
//! It does not interpret the data on a connection, creates no sockets and runs no background tasks.
//!
//! The cryptography is AWS-LC, which needs only a C compiler to build. `ring` would be smaller, but does not support
//! P-521, the curve of etcd's self-signed certificates.

mod check;
mod cipher_suites;
mod client;
mod error;
mod examine;
mod expiry;
mod failure;
mod files;
mod go_errors;
mod handshake;
mod info;
mod key_exchange;
mod load;
mod member;
mod san;
pub mod secret;
mod self_signed;
mod server;
mod short_rsa;
mod verify;
mod x509;

pub use check::{common_name, issuer_name};
pub use cipher_suites::{Version, check_versions_and_suites, suites_warning};
pub use client::{ClientStream, ClientTls};
pub use error::TlsError;
pub use examine::{CertReport, CertUsage, examine};
pub use expiry::Expiry;
pub use failure::FailureKind;
pub use info::TlsInfo;
pub use member::MemberStream;
pub use rustls::pki_types::UnixTime;
pub use san::ReverseLookup;
pub use self_signed::self_signed;
pub use server::{Accepted, HANDSHAKE_TIMEOUT, Rejected, ServerStream, ServerTls, looks_like_tls};
