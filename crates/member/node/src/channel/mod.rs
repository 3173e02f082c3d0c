//! The hand-over of work and replies between threads.

pub mod device_reads;
pub(crate) mod failpoint;
pub mod mailbox;
pub mod queue;
pub mod shared_stage;
pub(crate) mod sync;
