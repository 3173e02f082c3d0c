//! Watchers, and the position of each in the event history.
//!
//! [`matcher`] finds the watchers that match an event. [`registry`] holds the watchers, their streams and the queued
//! events, and decides which watchers get live events and which read history. [`batch`] holds events that several
//! watchers share. [`fragment`] splits messages that are too large.
//!
//! This crate reads no clock, does no I/O, uses no random numbers, never blocks and starts no thread. The caller
//! reads history and values from the store, and wakes the streams that the registry names.
//!
//! Invariants: a stream receives each event of a watcher's range exactly once, in revision order, from the watcher's
//! first revision on, however slow anything is. A progress notification at revision R follows every event up to R of
//! the watchers that it covers.

pub mod batch;
pub mod fragment;
pub mod key_range;
pub mod matcher;
mod progress;
mod queue;
pub mod registry;
mod scan;
mod selection;
mod slab;

pub use batch::{Batch, Filters};
pub use fragment::{Extent, MESSAGE_BYTES_MAX, MessageSizer, split_between_revisions};
pub use key_range::KeyRange;
pub use matcher::Matcher;
pub use queue::Delivery;
pub use registry::{
    Allowance, CatchUp, CreateError, HistoryPage, Limits, Registry, Stats, StreamId, WatcherLag,
    WatcherRequest, Work,
};
pub use selection::Selection;
