//! Verifies certificates by the rules of Go's `crypto/x509`, which etcd uses.
//!
//! This module has no side effects: the result depends only on the certificates and the time that it gets.
//!
//! No maintained Rust verifier has the same rules. rustls-webpki rejects version 1 certificates, CA certificates that
//! identify a host, critical policies and short RSA keys. It also accepts every trusted certificate as a CA,
//! regardless of its basic constraints, key usage and dates.

mod certificate;
mod constraints;
mod der;
mod hostname;
mod path;
mod policies;
mod signature;
mod subject;

pub(crate) use certificate::{Certificate, Usage};
pub(crate) use hostname::Names;
pub(crate) use path::{Purpose, Refusal, verify};
pub(crate) use signature::{Algorithm, Curve, Hash, PublicKey, RSA_BITS_MIN, RSA_BITS_SHORT};
