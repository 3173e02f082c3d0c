//! The budget that compactions, hashes, defragmentations, transfers and scrubs share.
//!
//! There is one signal of load: the share of the recent time in which the log wrote entries. Each slice of background work
//! is followed by a pause in proportion to the slice and to that load. So background work runs at full speed on a member
//! without writes, and all of it together takes a quarter of a thread on a member that writes all the time.

use std::time::{Duration, Instant};

use super::constants::{BACKGROUND_PAUSE_FACTOR, BACKGROUND_PAUSE_MIN, PERIOD};

/// The load of a member, and the pauses that its background work owes.
#[derive(Debug)]
pub struct BackgroundBudget {
    /// The load at `measured_at`. It decays exponentially with a time constant of one period.
    load: f64,
    measured_at: Instant,
    /// Pauses that are too short to be taken.
    owed: Duration,
    /// The end of the last pause. The pauses of different workers follow each other.
    resumes_at: Instant,
}

impl BackgroundBudget {
    /// Creates the budget of an idle member.
    pub fn new(now: Instant) -> Self {
        BackgroundBudget {
            load: 0.0,
            measured_at: now,
            owed: Duration::ZERO,
            resumes_at: now,
        }
    }

    /// The load, from 0 to 1.
    pub fn load(&self, now: Instant) -> f64 {
        self.load * remaining_share(now.saturating_duration_since(self.measured_at))
    }

    /// Records a write of entries to the log, which has just ended.
    pub fn record_write(&mut self, took: Duration, now: Instant) {
        self.load = (self.load(now) + 1.0 - remaining_share(took)).min(1.0);
        self.measured_at = now;
    }

    /// Records a slice of background work, which has just ended. Returns how long its worker pauses.
    pub fn charge(&mut self, worked: Duration, now: Instant) -> Duration {
        // A slice that a stalled disk has prolonged must not stop the work for several times as long.
        self.owed += (worked.min(PERIOD)).mul_f64(BACKGROUND_PAUSE_FACTOR * self.load(now));
        if self.owed < BACKGROUND_PAUSE_MIN {
            return Duration::ZERO;
        }
        self.resumes_at = self.resumes_at.max(now) + std::mem::take(&mut self.owed);
        self.resumes_at - now
    }
}

/// The share of the load that remains after `time`.
fn remaining_share(time: Duration) -> f64 {
    (-time.div_duration_f64(PERIOD)).exp()
}

#[cfg(test)]
mod tests {
    use super::*;

    const STEP: Duration = Duration::from_micros(100);

    /// Returns the share of ten seconds in which `workers` work together, if the log writes in one of `interval` steps.
    fn share_of_work(workers: usize, interval: Option<u32>) -> f64 {
        const STEPS: u32 = 100_000;
        let start = Instant::now();
        let mut budget = BackgroundBudget::new(start);
        let (mut resumes, mut worked) = (vec![start; workers], 0);
        for step in 1..=STEPS {
            let now = start + STEP * step;
            if interval.is_some_and(|interval| step % interval == 0) {
                budget.record_write(STEP, now);
            }
            for resume in resumes.iter_mut().filter(|resume| **resume < now) {
                *resume = now + budget.charge(STEP, now);
                worked += 1;
            }
        }
        f64::from(worked) / f64::from(STEPS)
    }

    #[test]
    fn background_work_runs_at_full_speed_without_writes() {
        assert_eq!(share_of_work(3, None), 3.0);
    }

    #[test]
    fn background_work_hardly_pauses_for_rare_writes() {
        assert!(share_of_work(1, Some(100)) > 0.95);
    }

    #[test]
    fn all_workers_together_get_about_a_quarter_under_constant_writes() {
        for workers in [1, 2, 4] {
            let share = share_of_work(workers, Some(1));
            assert!((0.22..0.37).contains(&share), "{workers}: {share}");
        }
    }

    #[test]
    fn a_stalled_slice_causes_a_bounded_pause() {
        let now = Instant::now();
        let mut budget = BackgroundBudget::new(now);
        budget.record_write(Duration::from_secs(60), now);
        assert!(budget.charge(Duration::from_secs(60), now) <= PERIOD * 3);
    }
}
