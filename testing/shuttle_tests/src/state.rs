//! What callers wait for.

#[path = "../../../crates/node/src/state/wait.rs"]
pub mod wait;

#[path = "../../../crates/node/src/state/watch_hub.rs"]
pub mod watch_hub;
