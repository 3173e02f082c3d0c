//! Addresses, listeners, name resolution and firewalls.

mod address_families;
mod addresses;
mod deadlines;
pub mod firewalls;
mod half_close;
mod http_proxy;
mod listeners;
mod peer_port;
mod resolv_conf;
