//! The threads of a node. Each runs one stage in a loop and executes its effects.
//!
//! The threads are: raft (uses no files), wal (writes and syncs the log in batches), apply (the state machine) and
//! commit (the database file). They exchange batches, with one wake-up for each.

pub mod apply;
pub mod commit;
mod hash;
mod heartbeats;
pub mod links;
pub mod raft;
pub mod refusals;
pub mod transfer;
pub mod wal;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Called once, with the reason, when a thread cannot continue. The process must then stop.
#[derive(Clone)]
pub struct OnFatal {
    hook: Arc<dyn Fn(String) + Send + Sync>,
    called: Arc<AtomicBool>,
}

impl OnFatal {
    /// Wraps the hook.
    pub fn new(hook: impl Fn(String) + Send + Sync + 'static) -> Self {
        OnFatal {
            hook: Arc::new(hook),
            called: Arc::new(AtomicBool::new(false)),
        }
    }

    /// Reports a reason. Only the first one reaches the hook.
    pub fn report(&self, reason: impl std::fmt::Display) {
        if !self.called.swap(true, Ordering::AcqRel) {
            (self.hook)(reason.to_string());
        }
    }
}
