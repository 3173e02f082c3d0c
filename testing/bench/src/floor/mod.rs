//! The floor: three bare processes that only receive, replicate, sync and answer.
//!
//! They have no HTTP, TLS, elections, database or watches, and their clients connect to the leader. No store that acknowledges
//! a write after a quorum's sync can take much less CPU time or answer much sooner.

mod client;
mod member;

pub(crate) use client::Floor;
pub use member::{MemberArgs, serve};

/// A request begins with its number and the length of its data, each in 8 bytes. The response is the number.
const HEAD_BYTES: usize = 16;
/// The first bytes that the leader sends to a follower. A relay waits for an empty line.
const GREETING: &[u8] = b"floor\r\n\r\n";
