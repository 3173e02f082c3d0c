//! Client connections: listeners, TLS, limits and keepalive.

pub mod authority_rewrite;
pub mod bulk_turns;
pub mod client_listener;
pub mod connection;
pub mod connection_limit;
mod frames;
pub mod http2;
pub mod keepalive;
pub mod listeners;
pub mod memory;
pub mod refusal;
pub mod runtime;
pub mod small_frames;
pub mod tls;
