//! What the apply stage changes beside the store, the leases and the rights, and what clients see at once.
//!
//! The stage writes all of it before it begins the next entry, and the applied position last. Only wake-ups wait for the end of
//! a batch: those of responses and reads. The stage hands events to the watchers itself.
//!
//! Only puts share their wake-ups with the entries before them, because every other kind of entry may be slow. A progress notification
//! waits until the watchers have the revision that its stream has sent.

use std::sync::Arc;
use std::time::Instant;

use ferrite_apply::Applier;
use ferrite_injected_bugs::injected_bug;

use super::applied_state::AppliedState;
use super::leases::{LeaseChange, LeaseManager};
use super::status::Status;
use super::tokens::Tokens;
use crate::config::Config;

/// Handles to that state. Clones share it.
#[derive(Clone)]
pub struct Publisher {
    /// The membership, the alarms and the applied position.
    pub state: Arc<AppliedState>,
    /// The deadlines of leases.
    pub leases: Arc<LeaseManager>,
    /// The simple tokens.
    pub tokens: Arc<Tokens>,
    /// The state of raft, on which the deadlines depend. The apply stage does not write it.
    pub status: Arc<Status>,
}

impl Publisher {
    /// Publishes the state at the start of the member.
    pub fn new(config: &Config, applier: &Applier, now: Instant) -> Self {
        let state = Arc::new(AppliedState::new(applier));
        let status = Arc::new(Status::new(now));
        let view = applier.lessor().view();
        let leases = LeaseManager::new(view, Arc::clone(&state), Arc::clone(&status), config, now);
        Publisher {
            state,
            leases: Arc::new(leases),
            tokens: Arc::new(Tokens::new(config.token_ttl)),
            status,
        }
    }

    /// Updates the deadlines after an entry.
    pub(crate) fn change_lease(&self, change: LeaseChange, now: Instant) {
        if !injected_bug!("deadlines-follow-batch") {
            self.leases.follow(change, now);
        }
    }

    /// Nothing is left to publish at the end of a batch, except with an injected bug.
    pub(crate) fn end_batch(&self, leases: &[LeaseChange], now: Instant) {
        if injected_bug!("deadlines-follow-batch") {
            (leases.iter()).for_each(|change| self.leases.follow(*change, now));
        }
    }
}
