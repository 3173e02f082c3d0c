//! Decides whether a queue can serve one more call in time, by the rate at which it has served the last ones.

use std::time::{Duration, Instant};

use super::constants::{WRITE_GAP_MAX, WRITE_WAIT_MAX};

/// The length and the rate of one queue.
#[derive(Debug, Default)]
pub struct Backlog {
    waiting: u32,
    last_arrival: Option<Instant>,
    /// For this long the queue has not been empty.
    age: Duration,
    /// The calls that it has served in that time.
    served: u32,
}

impl Backlog {
    /// Counts a new call, unless it would wait for half of its time or for [`WRITE_WAIT_MAX`]. A burst passes: nothing is refused
    /// before the queue is that old.
    pub fn try_enter(&mut self, now: Instant, deadline: Option<Instant>) -> bool {
        self.age += (now - self.last_arrival.replace(now).unwrap_or(now)).min(WRITE_GAP_MAX);
        // The older half is forgotten, so that the rate follows a change.
        if self.age > 2 * WRITE_WAIT_MAX {
            (self.age, self.served) = (self.age / 2, self.served / 2);
        }
        let age = self.age;
        let patience = deadline.map(|it| ((it - now) / 2).min(WRITE_WAIT_MAX));
        let is_late = patience.is_some_and(|it| age >= it && age * self.waiting > it * self.served);
        self.waiting += u32::from(!is_late);
        !is_late
    }

    /// Counts a call that was served, or has given up.
    pub fn leave(&mut self, is_served: bool) {
        self.waiting -= 1;
        self.served += u32::from(is_served);
        if self.waiting == 0 {
            *self = Backlog::default();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Serves one call in each millisecond of a minute. Returns the refusals, and the last length of the queue.
    fn run(timeout_ms: Option<u64>, arrivals: impl Fn(u64) -> usize) -> (usize, u32) {
        let (mut backlog, begin, mut refused) = (Backlog::default(), Instant::now(), 0);
        for ms in 0..60_000 {
            let now = begin + Duration::from_millis(ms);
            let deadline = timeout_ms.map(|it| now + Duration::from_millis(it));
            refused += (0..arrivals(ms))
                .filter(|_| !backlog.try_enter(now, deadline))
                .count();
            if backlog.waiting > 0 {
                backlog.leave(true);
            }
        }
        (refused, backlog.waiting)
    }

    #[test]
    fn a_lasting_excess_is_refused_and_the_rest_is_served_in_time() {
        for (timeout_ms, wait_ms) in [(200, 100), (30_000, 2_000)] {
            let (refused, waiting) = run(Some(timeout_ms), |_| 2);
            assert!(waiting.abs_diff(wait_ms) < 5, "{waiting}");
            assert_eq!(refused + waiting as usize, 60_000);
        }
    }

    #[test]
    fn a_pause_causes_no_refusal() {
        let (mut backlog, begin) = (Backlog::default(), Instant::now());
        for now in [begin, begin + Duration::from_secs(5)] {
            assert!(
                (0..1_000).all(|_| backlog.try_enter(now, Some(now + Duration::from_secs(30))))
            );
        }
    }

    #[test]
    fn bursts_short_queues_and_calls_without_a_deadline_pass() {
        assert_eq!(
            run(Some(30_000), |ms| if ms < 100 { 200 } else { 0 }),
            (0, 0)
        );
        assert_eq!(run(Some(5_000), |ms| if ms == 0 { 1_500 } else { 1 }).0, 0);
        assert_eq!(run(None, |_| 2).0, 0);
    }
}
