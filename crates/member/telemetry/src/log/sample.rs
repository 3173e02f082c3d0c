//! Limits repeated log lines: writes the first 100 in a second, then every 100th.
//!
//! As in zap, lines are equal if they have the same level and message. The number of counters is fixed, which limits
//! the memory. The hash of a message selects its counter, so different messages may share one.

use std::sync::atomic::{AtomicU64, Ordering};

/// Number of counters per level.
const COUNTERS: usize = 4_096;
/// Number of levels with counters.
const LEVELS: usize = 5;
/// Length of a period in milliseconds.
const TICK_MS: u64 = 1_000;
/// Number of equal lines per period that are all written.
const FIRST: u64 = 100;
/// After those, one in this many is written.
const THEREAFTER: u64 = 100;

#[derive(Default)]
struct Counter {
    /// End of the period, in milliseconds.
    ends: AtomicU64,
    count: AtomicU64,
}

impl Counter {
    fn count(&self, now_ms: u64) -> u64 {
        let ends = self.ends.load(Ordering::Relaxed);
        if now_ms < ends {
            return self.count.fetch_add(1, Ordering::Relaxed) + 1;
        }
        self.count.store(1, Ordering::Relaxed);
        let renewed = self.ends.compare_exchange(
            ends,
            now_ms + TICK_MS,
            Ordering::Relaxed,
            Ordering::Relaxed,
        );
        match renewed {
            Ok(_) => 1,
            // Another thread has started the period in the meantime.
            Err(_) => self.count.fetch_add(1, Ordering::Relaxed) + 1,
        }
    }
}

/// Counts equal lines.
pub struct Sampler(Vec<Counter>);

impl Default for Sampler {
    fn default() -> Self {
        Sampler((0..COUNTERS * LEVELS).map(|_| Counter::default()).collect())
    }
}

impl Sampler {
    /// Whether to write a line with this level and message at this time.
    pub fn admits(&self, level: usize, message: &str, now_ms: u64) -> bool {
        // FNV-1a
        let hash = message.bytes().fold(2_166_136_261_u32, |hash, byte| {
            (hash ^ u32::from(byte)).wrapping_mul(16_777_619)
        });
        let slot = level.min(LEVELS - 1) * COUNTERS + hash as usize % COUNTERS;
        let count = match self.0.get(slot) {
            Some(counter) => counter.count(now_ms),
            None => return true,
        };
        count <= FIRST || (count - FIRST).is_multiple_of(THEREAFTER)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sampling_keeps_a_hundred_lines_a_second_and_then_every_hundredth() {
        let sampler = Sampler::default();
        let written = |level, message, now, lines: usize| {
            (0..lines)
                .filter(|_| sampler.admits(level, message, now))
                .count()
        };
        assert_eq!(written(1, "a", 10_000, 100), 100);
        assert_eq!(written(1, "a", 10_500, 99), 0);
        assert_eq!(written(1, "a", 10_999, 1), 1);
        assert_eq!(written(1, "a", 10_999, 250), 2);
        // Other levels and messages have their own counters, and each second starts again at zero.
        assert_eq!(written(2, "a", 10_999, 50), 50);
        assert_eq!(written(1, "b", 10_999, 50), 50);
        assert_eq!(written(1, "a", 11_000, 100), 100);
    }
}
