//! Decisions about which work waits. They are pure: the time is an argument, and the caller does the waiting.
//!
//! They change when a member does something, and never what an entry does to the state.

pub mod background;
pub mod backlog;
pub mod constants;
pub mod fair_queue;
pub mod rate;
