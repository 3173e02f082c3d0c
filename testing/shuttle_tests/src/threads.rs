//! The threads that write to the disk.

pub use ferrite_node::OnFatal;

#[path = "../../../crates/member/node/src/threads/wal.rs"]
pub mod wal;

#[path = "../../../crates/member/node/src/threads/commit.rs"]
pub mod commit;
