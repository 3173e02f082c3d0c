//! Measures how long a leader's entries take to be committed.

use std::time::{Duration, Instant};

use crate::state::status::Leadership;

/// A quorum that commits within this time is quick. On distant members or slow disks, commits take longer.
const QUICK: Duration = Duration::from_millis(5);
/// The average follows the last eight measurements or so.
const WEIGHT: u32 = 8;

/// The entry whose commit is awaited, and the average time that commits have taken.
#[derive(Debug)]
pub struct CommitTimer {
    awaited: Option<(u64, Instant)>,
    average: Duration,
}

impl Default for CommitTimer {
    /// Commits count as slow until they have been measured.
    fn default() -> Self {
        CommitTimer {
            awaited: None,
            average: QUICK * 2,
        }
    }
}

impl CommitTimer {
    /// Takes the state of the log after each step of the raft stage. Returns whether the awaited entry is committed.
    pub fn observe(&mut self, log: Leadership, now: Instant) -> bool {
        if !log.is_leader {
            self.awaited = None;
            return false;
        }
        let mut is_committed = false;
        if let Some((index, since)) = self.awaited
            && log.committed >= index
        {
            let took = now.saturating_duration_since(since);
            self.average = (self.average * (WEIGHT - 1) + took) / WEIGHT;
            self.awaited = None;
            is_committed = true;
        }
        if self.awaited.is_none() && log.last_index > log.committed {
            self.awaited = Some((log.last_index, now));
        }
        is_committed
    }

    /// Whether entries wait for their commit.
    pub fn is_committing(&self) -> bool {
        self.awaited.is_some()
    }

    /// Average time that recent commits have taken.
    pub fn average(&self) -> Duration {
        self.average
    }

    /// Whether commits usually are quick, and the awaited one is not late.
    pub fn is_quick(&self, now: Instant) -> bool {
        let is_late = |(_, since): (u64, Instant)| now.saturating_duration_since(since) > QUICK;
        self.average <= QUICK && !self.awaited.is_some_and(is_late)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quorum_counts_as_fast_until_a_commit_is_late() {
        let start = Instant::now();
        let log = |last_index, committed| Leadership {
            is_leader: true,
            last_index,
            committed,
            ..Leadership::default()
        };
        let mut timer = CommitTimer::default();
        let mut now = start;
        for index in 1..=20 {
            assert_eq!(timer.is_quick(now), index > 7, "after {index} commits");
            timer.observe(log(index, index - 1), now);
            now += Duration::from_millis(1);
            timer.observe(log(index, index), now);
        }
        timer.observe(log(21, 20), now);
        assert!(timer.is_quick(now + QUICK));
        assert!(!timer.is_quick(now + QUICK * 2));
        timer.observe(Leadership::default(), now);
        assert!(timer.is_quick(now + QUICK * 2));
    }
}
