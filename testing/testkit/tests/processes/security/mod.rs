//! Authentication, TLS, and untrusted input from peers.

pub mod auth;
mod certificate_validation;
mod invalid_peer_messages;
mod lock_waiters;
mod mixed_expiry;
mod requests_beside_etcd;
mod tls;
