//! Authentication, TLS, and untrusted input from peers.

pub mod auth;
mod certificate_validation;
mod cluster_secret;
mod cluster_secret_changes;
mod contexts;
mod invalid_peer_messages;
mod lock_waiters;
mod mixed_expiry;
mod requests_beside_etcd;
mod secrets_in_output;
mod tls;
mod tls_settings;
mod watcher_rights;
mod web_pages;
