//! The hand-over between threads.

pub use crate::sync;

#[path = "../../../crates/member/node/src/channel/mailbox.rs"]
pub mod mailbox;

#[path = "../../../crates/member/node/src/channel/queue.rs"]
pub mod queue;

#[path = "../../../crates/member/node/src/channel/shared_stage.rs"]
pub mod shared_stage;

pub use ferrite_node::channel::device_reads;
