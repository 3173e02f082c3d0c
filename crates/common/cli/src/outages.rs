//! Computes the length of outages from the times of successful requests: an outage is a gap between two of them.

use std::time::{Duration, Instant};

/// Returns the longest time without a success that ended after `mark`. `span` is the start and end of the attempts.
/// If no attempt succeeded again, the outage lasts until the end.
pub fn longest_outage_after(
    successes: impl IntoIterator<Item = Instant>,
    span: (Instant, Instant),
    mark: Instant,
) -> Duration {
    let mut moments: Vec<Instant> = successes.into_iter().collect();
    moments.sort();
    let mut last = span.0;
    let mut longest = Duration::ZERO;
    for at in moments.into_iter().chain([span.1]) {
        if at >= mark {
            longest = longest.max(at.saturating_duration_since(last));
        }
        last = last.max(at);
    }
    longest
}

/// Returns the longest time between two successes before `mark`, which shows the precision of the measurement.
pub fn longest_gap_before(successes: impl IntoIterator<Item = Instant>, mark: Instant) -> Duration {
    let mut moments: Vec<Instant> = successes.into_iter().filter(|at| *at < mark).collect();
    moments.sort();
    moments
        .array_windows()
        .map(|&[earlier, later]| later - earlier)
        .max()
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(start: Instant, ms: &[u64]) -> Vec<Instant> {
        ms.iter()
            .map(|ms| start + Duration::from_millis(*ms))
            .collect()
    }

    #[test]
    fn an_outage_starts_at_the_last_success_before_the_fault() {
        let start = Instant::now();
        let moment = |ms| start + Duration::from_millis(ms);
        let acks = at(start, &[50, 100, 950, 150, 900]);
        let span = (start, moment(1000));
        let gap = longest_outage_after(acks.clone(), span, moment(160));
        assert_eq!(gap, Duration::from_millis(750));
        assert_eq!(
            longest_gap_before(acks.clone(), moment(160)),
            Duration::from_millis(50)
        );
        assert_eq!(
            longest_outage_after(acks, span, moment(920)),
            Duration::from_millis(50)
        );
    }

    #[test]
    fn an_outage_without_recovery_lasts_until_the_end() {
        let start = Instant::now();
        let moment = |ms| start + Duration::from_millis(ms);
        let span = (start, moment(5000));
        let gap = longest_outage_after(at(start, &[50]), span, moment(60));
        assert_eq!(gap, Duration::from_millis(4950));
        assert_eq!(
            longest_outage_after([], span, moment(60)),
            Duration::from_secs(5)
        );
    }
}
