//! The pace of background work, and the delays and thresholds of a member. The decisions are pure: the time is an argument, and the caller does the waiting.
//!
//! They change when a member does something, and never what an entry does to the state.

pub mod background;
pub mod constants;
