//! When the apply stage runs the next batch of a compaction.
//!
//! Deleting a revision costs little until the commit stage removes it from the file. So a compaction fills one commit with
//! deletions and waits for it, and the pacer is charged for both. Its deletions never fill the buffer that clients need.
//!
//! That pace does not depend on how much the clients write. If a compaction is unfinished when the next one arrives, each
//! write therefore owes some of their work, until all are finished. Those deletions count as changes of the clients.

use std::time::{Duration, Instant};

use ferrite_mvcc::{CompactionProgress, Store};

use super::pacer::{Pacer, Work};
use crate::pacing::constants::{
    COMPACTION_COMMIT_TIME, COMPACTION_DELAY_MAX, COMPACTION_KEYS_PER_CHANGE,
};

/// Interval between two checks whether a compaction still waits for its hash.
const COMPACTION_POLL: Duration = Duration::from_millis(10);
/// Interval between two checks whether responses still need the revisions that a compaction has held for them.
const HELD_POLL: Duration = Duration::from_secs(1);

/// The sizes and the shortest pause that the operator has set.
#[derive(Debug, Clone, Copy)]
pub struct Settings {
    /// Keys that one batch may examine.
    pub batch_limit: usize,
    /// Shortest pause between two batches that no write owes.
    pub pause: Duration,
    /// Most deletions that fill a commit.
    pub commit_limit: usize,
    /// Size of the deleted pairs that fill the first commit. A commit reads their pages, while the changes of clients wait.
    pub commit_bytes: u64,
}

/// An amount of deletions. Their cost grows with their number if they are scattered, and with their size if they are large.
#[derive(Debug, Clone, Copy, Default)]
struct Deletions {
    pairs: usize,
    bytes: u64,
}

impl Settings {
    /// What fills the first commit. With the default flags that is one batch, after which etcd commits too.
    fn smallest_commit(self) -> Deletions {
        Deletions {
            pairs: self.commit_limit / 10,
            bytes: self.commit_bytes,
        }
    }

    /// What fills the next commit, if the last one has taken this long.
    fn next_commit(self, last: Deletions, took: Duration) -> Deletions {
        let (factor, smallest) = (
            COMPACTION_COMMIT_TIME.div_duration_f64(took),
            self.smallest_commit(),
        );
        Deletions {
            pairs: ((last.pairs as f64 * factor) as usize).clamp(smallest.pairs, self.commit_limit),
            bytes: ((last.bytes as f64 * factor) as u64).max(smallest.bytes),
        }
    }
}

/// A batch that has run, for the metrics.
#[derive(Debug, Clone, Copy)]
pub struct Batch {
    /// The state of the compaction after it.
    pub progress: CompactionProgress,
    /// When it began.
    pub started: Instant,
    /// Its duration.
    pub took: Duration,
}

/// The schedule of the compactions that a member has applied and not finished.
pub(super) struct Schedule {
    settings: Settings,
    pacer: Pacer,
    /// When the next batch is due; `None` without a compaction.
    due: Option<Instant>,
    /// When the held revisions are checked next; `None` without any.
    review_due: Option<Instant>,
    /// The deletions that no commit has taken.
    buffered: Deletions,
    /// The deletions that fill the next commit.
    limit: Deletions,
    /// When the commit in progress began and its deletions, if they filled it.
    commit_started: Option<(Instant, Deletions)>,
    /// The work that writes owe, in keys; `None` while the compactions keep up.
    owed_keys: Option<usize>,
}

impl Schedule {
    pub(super) fn new(settings: Settings, pacer: Pacer) -> Self {
        Schedule {
            settings,
            pacer,
            due: None,
            review_due: None,
            buffered: Deletions::default(),
            limit: settings.smallest_commit(),
            commit_started: None,
            owed_keys: None,
        }
    }

    /// Schedules the unfinished compactions of a store that was just loaded.
    pub(super) fn restart(&mut self, store: &Store, now: Instant) {
        *self = Schedule::new(self.settings, self.pacer.clone());
        self.due = store.compaction_pending().then_some(now);
        self.review_due = store.holds_versions().then_some(now + HELD_POLL);
    }

    /// Schedules a compaction that was just applied.
    pub(super) fn begin(&mut self, now: Instant) {
        if self.is_active() {
            self.owed_keys.get_or_insert(0);
        } else {
            self.limit = self.settings.smallest_commit();
        }
        self.due.get_or_insert(now);
    }

    /// Records the number of keys that an entry has changed.
    pub(super) fn record_changes(&mut self, changes: usize) {
        if let Some(owed) = &mut self.owed_keys {
            *owed += changes * COMPACTION_KEYS_PER_CHANGE;
        }
    }

    /// The work that remains owed after one batch; `None` if no whole batch is owed.
    fn owed_after_batch(&self) -> Option<usize> {
        self.owed_keys?
            .checked_sub(self.settings.batch_limit.max(1))
    }

    /// Whether a batch must run before the next entry.
    pub(super) fn is_overdue(&self, now: Instant) -> bool {
        self.owed_after_batch().is_some()
            || (self.batch_due()).is_some_and(|due| due + COMPACTION_DELAY_MAX <= now)
    }

    pub(super) fn is_active(&self) -> bool {
        self.due.is_some()
    }

    /// Whether the compaction goes on only after the buffered changes are committed.
    pub(super) fn needs_commit(&self) -> bool {
        self.buffered.pairs >= self.limit.pairs.max(1) || self.buffered.bytes >= self.limit.bytes
    }

    /// When there is something to do next.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.batch_due().into_iter().chain(self.review_due).min()
    }

    /// Whether a batch may run. It may be one that removes held revisions.
    pub(super) fn is_batch_due(&mut self, store: &Store, now: Instant) -> bool {
        if self.review_due.is_some_and(|due| due <= now) {
            self.review_held(store, now);
        }
        self.batch_due().is_some_and(|due| due <= now)
    }

    fn review_held(&mut self, store: &Store, now: Instant) {
        if let Err(error) = store.review_held_versions() {
            tracing::warn!(%error, "ended the responses that still read compacted revisions");
        }
        if store.compaction_pending() {
            self.due.get_or_insert(now);
        }
        self.review_due = store.holds_versions().then_some(now + HELD_POLL);
    }

    /// When the next batch may run; `None` while it waits for a commit.
    fn batch_due(&self) -> Option<Instant> {
        self.due
            .filter(|_| !self.needs_commit() && self.commit_started.is_none())
    }

    pub(super) fn begin_commit(&mut self, now: Instant) {
        self.commit_started = self.needs_commit().then_some((now, self.buffered));
        self.buffered = Deletions::default();
    }

    pub(super) fn end_commit(&mut self, now: Instant) {
        if let (Some((started, last)), Some(due)) = (self.commit_started.take(), &mut self.due) {
            *due = (now + self.pacer.charge(Work::Compaction, started, now)).max(*due);
            let took = now.saturating_duration_since(started);
            self.limit = self.settings.next_commit(last, took);
        }
    }

    /// Runs one batch, and schedules the next one.
    pub(super) fn step(&mut self, store: &Store, clock: impl Fn() -> Instant) -> Batch {
        let (started, changes) = (clock(), store.backend().live().0);
        let bytes = store.compacted_bytes();
        let progress = store.compaction_step(self.settings.batch_limit);
        let now = clock();
        if let CompactionProgress::Finished(_) | CompactionProgress::Idle = progress {
            self.review_held(store, now);
        }
        if let Some(rest) = self.owed_after_batch() {
            self.owed_keys = Some(rest);
        } else {
            self.buffered.pairs += store.backend().live().0.saturating_sub(changes);
            self.buffered.bytes += store.compacted_bytes() - bytes;
            self.due = Some(now + self.pause_after(progress, started, now));
        }
        if !store.compaction_pending() {
            (self.due, self.owed_keys) = (None, None);
        }
        Batch {
            progress,
            started,
            took: now.saturating_duration_since(started),
        }
    }

    fn pause_after(
        &self,
        progress: CompactionProgress,
        started: Instant,
        now: Instant,
    ) -> Duration {
        match progress {
            // The next compaction, if there is one, starts at once.
            CompactionProgress::Finished(_) | CompactionProgress::Idle => Duration::ZERO,
            CompactionProgress::AwaitingHash => COMPACTION_POLL,
            CompactionProgress::Working => {
                (self.pacer.charge(Work::Compaction, started, now)).max(self.settings.pause)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_commit_makes_the_next_one_smaller() {
        let settings = Settings {
            batch_limit: 1,
            pause: Duration::ZERO,
            commit_limit: 100,
            commit_bytes: 1_000,
        };
        let last = Deletions {
            pairs: 40,
            bytes: 4_000,
        };
        let next =
            [0, 250, 1_000, 60_000].map(|ms| settings.next_commit(last, Duration::from_millis(ms)));
        assert_eq!(next.map(|it| it.pairs), [100, 80, 20, 10]);
        assert_eq!(next.map(|it| it.bytes), [u64::MAX, 8_000, 2_000, 1_000]);
    }
}
