//! Shares the budget of background work between the stages and the threads of a member, and counts its pauses.

use std::sync::Arc;
use std::time::{Duration, Instant};

use ferrite_metrics::Metrics;
use parking_lot::Mutex;

use crate::pacing::background::BackgroundBudget;

/// The kinds of background work.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Work {
    /// Deletes old revisions.
    Compaction,
    /// Computes the hash of a compaction or of a comparison.
    Hash,
    /// Copies the database into a new file.
    Defragmentation,
    /// Sends the database to a member or a client.
    Transfer,
    /// Verifies the database and the log.
    Scrub,
}

/// A handle to the budget. Clones share it.
#[derive(Clone)]
pub struct Pacer {
    budget: Arc<Mutex<BackgroundBudget>>,
    metrics: Arc<Metrics>,
}

impl Pacer {
    /// Creates the budget of an idle member.
    pub fn new(metrics: Arc<Metrics>, now: Instant) -> Self {
        let budget = Arc::new(Mutex::new(BackgroundBudget::new(now)));
        Pacer { budget, metrics }
    }

    /// See [`BackgroundBudget::load`].
    pub fn load(&self, now: Instant) -> f64 {
        self.budget.lock().load(now)
    }

    /// Records a write of entries to the log.
    pub fn record_write(&self, started: Instant, now: Instant) {
        let took = now.saturating_duration_since(started);
        self.budget.lock().record_write(took, now);
    }

    /// Records a slice of background work. Returns how long its worker pauses.
    pub fn charge(&self, work: Work, started: Instant, now: Instant) -> Duration {
        let worked = now.saturating_duration_since(started);
        let pause = self.budget.lock().charge(worked, now);
        if !pause.is_zero() {
            let pauses = match work {
                Work::Compaction => &self.metrics.pacing_compaction,
                Work::Hash => &self.metrics.pacing_hash,
                Work::Defragmentation => &self.metrics.pacing_defragmentation,
                Work::Transfer => &self.metrics.pacing_transfer,
                Work::Scrub => &self.metrics.pacing_scrub,
            };
            pauses.observe(pause);
        }
        pause
    }
}
