//! Decisions about which request waits. They are pure: the time is an argument, and the caller does the waiting.
//!
//! Nothing here runs in the apply stage, so all members apply the same entries in the same way.

pub mod constants;
mod contention;
pub mod fair_queue;
mod narrow_window;
pub mod rate;
