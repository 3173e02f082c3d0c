//! A rate that an operator has set, as a token bucket.

use std::time::{Duration, Instant};

use crate::pacing::constants::{RATE_BURST, RATE_DEBT_MAX};

/// A number of requests or bytes a second.
#[derive(Debug, Clone)]
pub struct Rate {
    per_second: f64,
    /// When everything taken so far is paid for.
    paid_at: Instant,
}

impl Rate {
    /// Creates a full bucket.
    pub fn new(per_second: f64, now: Instant) -> Self {
        Rate {
            per_second,
            paid_at: now,
        }
    }

    /// Returns how long `amount` has to wait. An amount larger than the bucket waits for a full bucket, and later
    /// ones wait for the rest.
    pub fn delay(&self, amount: u64, now: Instant) -> Duration {
        let owed = self.paid_at.saturating_duration_since(now);
        (owed + self.time_for(amount).min(RATE_BURST)).saturating_sub(RATE_BURST)
    }

    /// Takes `amount` from the bucket.
    pub fn take(&mut self, amount: u64, now: Instant) {
        self.paid_at = self.paid_at.max(now) + self.time_for(amount);
    }

    fn time_for(&self, amount: u64) -> Duration {
        let time = Duration::try_from_secs_f64(amount as f64 / self.per_second);
        time.map_or(RATE_DEBT_MAX, |time| time.min(RATE_DEBT_MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_limiter_allows_a_burst_of_one_second() {
        let start = Instant::now();
        for (amount, last_ms) in [(1, 0), (10, 1_000), (300, 57_000)] {
            let (mut rate, mut now) = (Rate::new(100.0, start), start);
            for _ in 0..20 {
                now += rate.delay(amount, now);
                rate.take(amount, now);
            }
            assert_eq!(now - start, Duration::from_millis(last_ms), "{amount}");
        }
    }
}
