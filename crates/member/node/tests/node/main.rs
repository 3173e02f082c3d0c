//! The tests of `ferrite-node` through its public interface. They are one program, because each program takes time to link.

mod admission;
mod background_tasks;
mod bootstrap;
mod common;
mod compaction;
mod defragmentation;
mod lost_log;
mod raft_stage;
mod received_snapshots;
mod restore;
