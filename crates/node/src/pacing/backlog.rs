//! Decides how many writes a connection begins in a turn, and when its queue refuses further ones.
//!
//! A long queue is no overload: a burst ends, and a client with a fixed number of calls limits itself. In an overload more arrives
//! than leaves, period after period. A long queue is of no use then, because every call would get its turn just before its deadline.

use std::time::{Duration, Instant};

use super::constants::{EXCESS_PERIOD, EXCESS_PERIODS, WRITE_RATE_MIN_BYTES, WRITE_TURN_BYTES};

/// The cost of the writes that a connection may begin, if `others` of its thread wait too. The last turn took `cpu_time`, and read
/// `bulk_bytes` for large responses. Writers get as much as those readers.
pub fn turn_share(cpu_time: Duration, bulk_bytes: u64, others: u64) -> u64 {
    let by_time = (cpu_time.as_secs_f64() * WRITE_RATE_MIN_BYTES as f64) as u64;
    by_time
        .max(bulk_bytes)
        .max(WRITE_TURN_BYTES)
        .div_ceil(others + 1)
}

/// Whether a write that has waited this long for a turn has enough of its time left to be committed.
pub fn has_time_left(waited: Duration, timeout: Duration) -> bool {
    waited < timeout - timeout / 4
}

/// The length and the rates of one queue.
#[derive(Debug, Default)]
pub struct Backlog {
    waiting: u32,
    period: Option<Period>,
    excess: Excess,
}

#[derive(Debug)]
struct Period {
    began: Instant,
    /// Includes the refused calls.
    arrived: u32,
    has_refused: bool,
    served: u32,
}

/// The last periods, as far as more calls arrived in each than were served.
#[derive(Debug, Default)]
struct Excess {
    /// The time for one call in each, the newest last.
    paces: Vec<Duration>,
    /// Their median, if they are enough for an overload. A standstill does not change it.
    pace: Option<Duration>,
    /// The longest wait that a new call had to expect in the overload.
    longest_wait: Duration,
}

impl Excess {
    fn add_period(&mut self, pace: Duration) {
        self.paces.push(pace);
        if let Ok(mut sorted) = <[_; EXCESS_PERIODS]>::try_from(&self.paces[..]) {
            sorted.sort_unstable();
            self.pace = Some(sorted[(EXCESS_PERIODS - 1) / 2]);
            self.paces.remove(0);
        }
    }
}

impl Backlog {
    /// Whether no call waits.
    pub fn is_empty(&self) -> bool {
        self.waiting == 0
    }

    /// Counts a new call, unless it is refused. Once an overload has made the queue as long as half of the time that calls have,
    /// they are refused until it is short.
    pub fn try_enter(&mut self, now: Instant, deadline: Option<Instant>) -> bool {
        self.count_arrival(now);
        let excess = &mut self.excess;
        if let Some((deadline, pace)) = deadline.zip(excess.pace) {
            let wait = pace.saturating_mul(self.waiting);
            excess.longest_wait = excess.longest_wait.max(wait);
            let patience = (deadline - now) / 2;
            if excess.longest_wait > patience && wait > patience.min(EXCESS_PERIOD) {
                self.period.iter_mut().for_each(|it| it.has_refused = true);
                return false;
            }
        }
        self.waiting += 1;
        true
    }

    fn count_arrival(&mut self, now: Instant) {
        // The short queue of an overload is sometimes empty, but not for long.
        if self.is_empty()
            && self
                .period
                .as_ref()
                .is_some_and(|it| now - it.began >= 2 * EXCESS_PERIOD)
        {
            *self = Backlog::default();
        }
        // A standstill is one period, however long it is.
        let is_over = |it: &mut Period| now - it.began >= EXCESS_PERIOD && it.served > 0;
        if let Some(Period {
            began,
            arrived,
            served,
            has_refused,
        }) = self.period.take_if(is_over)
        {
            // The responses that are on their way make the arrivals of any client vary.
            if arrived > served + served / 16 + 1 || has_refused {
                self.excess.add_period((now - began) / served);
            } else {
                self.excess = Excess::default();
            }
        }
        let period = self.period.get_or_insert(Period {
            began: now,
            arrived: 0,
            served: 0,
            has_refused: false,
        });
        period.arrived = period.arrived.saturating_add(1);
    }

    /// Counts a call that was served, or has given up.
    pub fn leave(&mut self, is_served: bool) {
        self.waiting -= 1;
        if let Some(period) = &mut self.period {
            period.served += u32::from(is_served);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs for a minute. `rates` gives the calls that arrive in a millisecond, and those that can be served. Returns the refusals, and the
    /// last length of the queue.
    fn run(timeout_ms: Option<u64>, rates: impl Fn(u64) -> (u32, u32)) -> (usize, u32) {
        let (mut backlog, begin, mut refused) = (Backlog::default(), Instant::now(), 0);
        for ms in 0..60_000 {
            let now = begin + Duration::from_millis(ms);
            let deadline = timeout_ms.map(|it| now + Duration::from_millis(it));
            let (arrivals, departures) = rates(ms);
            refused += (0..arrivals)
                .filter(|_| !backlog.try_enter(now, deadline))
                .count();
            (0..departures.min(backlog.waiting)).for_each(|_| backlog.leave(true));
        }
        (refused, backlog.waiting)
    }

    #[test]
    fn an_overload_is_served_at_the_full_rate_from_a_short_queue() {
        for (timeout_ms, wait_ms) in [(200, 100), (30_000, 250)] {
            let (refused, waiting) = run(Some(timeout_ms), |_| (2, 1));
            assert!(waiting.abs_diff(wait_ms) < 5, "{waiting}");
            assert_eq!(refused + waiting as usize, 60_000);
        }
    }

    #[test]
    fn a_burst_after_an_overload_passes() {
        let overload = |ms| if ms < 20_000 { 2 } else { 0 };
        let with_burst = run(Some(10_000), |ms| {
            (overload(ms) + if ms == 25_000 { 5_000 } else { 0 }, 1)
        });
        assert_eq!(with_burst, run(Some(10_000), |ms| (overload(ms), 1)));
    }

    #[test]
    fn refusals_end_with_the_excess() {
        let refused_until = |end| {
            run(Some(10_000), |ms| {
                (
                    if ms < 20_000 {
                        6
                    } else {
                        2 * u32::from(ms < end)
                    },
                    3,
                )
            })
            .0
        };
        assert_eq!(refused_until(60_000), refused_until(20_100));
    }

    #[test]
    fn a_standstill_in_a_burst_does_not_lengthen_the_expected_wait() {
        let rates = |ms| {
            (
                if ms < 6_000 { 4 } else { 1 },
                if (3_000..5_000).contains(&ms) { 0 } else { 3 },
            )
        };
        assert_eq!(run(Some(10_000), rates), (0, 0));
    }

    #[test]
    fn a_standstill_below_the_capacity_causes_no_refusal() {
        assert_eq!(
            run(Some(5_000), |ms| (2, if ms < 4_000 { 0 } else { 3 })),
            (0, 0)
        );
    }

    #[test]
    fn a_client_with_a_fixed_number_of_calls_is_not_refused() {
        // The length of its queue varies by the responses that are on their way.
        let arrivals = |ms| match ms {
            0 => 4_000,
            _ if ms % 5_000 >= 4_950 => 0,
            _ => 1 + u32::from(ms % 100 == 0),
        };
        assert_eq!(run(Some(5_000), |ms| (arrivals(ms), 1)).0, 0);
    }

    #[test]
    fn bursts_and_calls_without_a_deadline_pass() {
        assert_eq!(
            run(Some(30_000), |ms| (if ms < 100 { 200 } else { 0 }, 1)),
            (0, 0)
        );
        assert_eq!(
            run(Some(11_000), |ms| (if ms < 5_000 { 2 } else { 0 }, 1)),
            (0, 0)
        );
        assert_eq!(run(None, |_| (2, 1)).0, 0);
    }

    #[test]
    fn long_turns_leave_the_writers_a_minimum_rate() {
        assert_eq!(
            turn_share(Duration::from_millis(1), 0, 3),
            WRITE_TURN_BYTES / 4
        );
        assert_eq!(
            turn_share(Duration::from_secs(1), 0, 0),
            WRITE_RATE_MIN_BYTES
        );
        assert_eq!(turn_share(Duration::from_millis(1), 6 << 20, 1), 3 << 20);
    }
}
