//! Limits the log lines about refused messages or failed requests to a few per minute.

use std::time::{Duration, Instant};

/// Most log lines in one period.
const LINES_MAX: u32 = 3;
const PERIOD: Duration = Duration::from_secs(60);

/// Counts the log lines of the current period.
#[derive(Debug, Default)]
pub struct Refusals {
    since: Option<Instant>,
    lines: u32,
    left_out: u64,
}

impl Refusals {
    /// Whether to log this refusal. If so, returns how many refusals before it were not logged.
    pub fn next(&mut self, now: Instant) -> Option<u64> {
        if self.since.is_none_or(|since| now >= since + PERIOD) {
            (self.since, self.lines) = (Some(now), 0);
        }
        if self.lines >= LINES_MAX {
            self.left_out += 1;
            return None;
        }
        self.lines += 1;
        Some(std::mem::take(&mut self.left_out))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_refusals_are_logged_three_times_a_minute() {
        let (mut refusals, start) = (Refusals::default(), Instant::now());
        let lines: Vec<u64> = (0..1_200)
            .filter_map(|n| refusals.next(start + Duration::from_millis(n * 100)))
            .collect();
        assert_eq!(lines, [0, 0, 0, 597, 0, 0]);
    }
}
