//! Leases: their TTLs, the keys attached to them, and their expiry.
//!
//! [`Lessor`] is the replicated state. Only applied requests change it, so it is equal on every member. [`Expiry`]
//! holds the leader's deadlines, which are not replicated; an expired lease is revoked through the log. The caller
//! passes the time, because this crate reads no clock.

mod expiry;
mod lessor;

pub use expiry::{CHECKPOINTS_MAX, Expiry, Renewal, SPREAD_FROM, SPREAD_PER_SECOND};
pub use lessor::{LeaseTtl, Lessor, TTL_MAX_SECONDS, View};
