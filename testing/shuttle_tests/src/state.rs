//! What callers wait for.

#[path = "../../../crates/member/node/src/state/wait.rs"]
pub mod wait;

#[path = "../../../crates/member/node/src/state/watch_hub.rs"]
pub mod watch_hub;
