//! The consensus core: implements Raft compatibly with etcd, using `raftpb` messages.
//!
//! This crate implements only the protocol. It takes inputs (ticks, messages, proposals, reports) and returns a
//! [`Ready`], which the caller writes, sends and applies. The core does no I/O, reads no clock, starts no thread and
//! uses no system randomness: the caller signals each tick, and [`Config::seed`] determines the election timeouts.
//!
//! Code map:
//! - [`RawNode`] is the interface. [`Ready`] describes the work to do and its order.
//! - `raft/` contains the state machine, one file per concern (election, replication, snapshots, reads, …).
//! - `log`, `unstable` and [`Storage`] combine the durable log with the entries that are still being written.
//! - [`tracker`], [`quorum`] and `confchange` handle the members, their progress and their quorums.
//!
//! Messages may come from a faulty or malicious peer. They are refused with an [`Error`] or ignored, and never end
//! the process. The core panics only if the caller or the storage violates its contract.

mod confchange;
mod config;
mod error;
mod log;
mod mem_storage;
mod message;
mod prng;
pub mod quorum;
mod raft;
mod raw_node;
mod read_only;
mod ready;
mod sizes;
mod status;
mod storage;
pub mod tracker;
mod unstable;

pub use confchange::codec::{ConfChangeLike, decode_conf_change};
pub use config::{Config, NO_LIMIT, ReadOnlyOption};
pub use error::Error;
pub use mem_storage::MemStorage;
pub use message::{
    LOCAL_APPEND_THREAD, LOCAL_APPLY_THREAD, NONE, is_local_msg, is_local_target, is_response_msg,
};
pub use raw_node::RawNode;
pub use ready::{ReadState, Ready, SnapshotStatus, SoftState, StateRole};
pub use status::{BasicStatus, Status};
pub use storage::{Storage, StorageError};
