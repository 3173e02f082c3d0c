//! The client API: errors, leases, watches and the JSON gateway.

mod empty_range_end;
mod ended_calls;
pub mod errors;
mod json_gateway;
mod known_bugs;
mod leases;
mod repeated_locks;
pub mod slow_apply;
mod sorted_limits;
mod watch_guarantees;
