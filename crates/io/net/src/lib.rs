//! Sockets, names, URLs and HTTP/1: how every program listens, dials and resolves.
//!
//! The rules are those of Go's packages `net` and `net/url`, on which etcd's users rely. Other crates open their TCP
//! sockets and look up names through this one. It knows no TLS and no routes, and leaves time limits to its callers.

mod delegate;
mod dial;
mod dns;
pub mod half_close;
mod hosts;
pub mod http1;
mod listen;
mod resolv_conf;
mod resolve;
pub mod reverse;
mod socket;
pub mod srv;
mod stream;
pub mod web_pages;

pub use dial::{dial, dial_addresses, dial_listed};
pub use ferrite_go_text::address::{join_host_port, split_host_port};
pub use ferrite_go_text::url;
pub use hosts::HostsFile;
pub use listen::{ListenError, ListenOptions, accept, listen};
pub use resolve::{first_of_each_family, resolve, resolve_at, resolve_blocking};
pub use socket::{BoxedIo, Io, Listener, Remote, Socket};
