//! Decides which writes of a connection are refused because they would wait too long.
//!
//! A long queue is no overload: a burst ends, and a client with a fixed number of calls limits itself. A connection is overloaded
//! when it keeps sending more than is applied. Its queue is then cut, but only for the writes of which it has reached half the timeout.
//!
//! A connection that gets less than one write in two seconds may never count as overloaded. Its writes then time out, as in etcd.
//! A timeout counts from when the member reads the call, because the time in the client and the network is unknown.

use std::time::{Duration, Instant};

use crate::pacing::constants::{
    OVERLOAD_PERIOD, OVERLOAD_PERIOD_WRITES, OVERLOAD_PERIODS, OVERLOAD_PERIODS_MAX,
};

/// Compares the arrivals of one connection with its applied writes. Amounts of writes are costs.
#[derive(Debug)]
pub struct Overload {
    period_began: Instant,
    last_applied: Instant,
    arrived: u64,
    served: u64,
    served_writes: u64,
    has_refused: bool,
    /// The periods in a row in which more has arrived than was applied.
    periods: u32,
    /// The highest rate of these and of the period before, as the cost of a second. A standstill does not lower it, and neither does a
    /// window that still has to grow.
    rate: f64,
    /// The longest time that the queue would have taken in this overload, in seconds.
    backlog: f64,
    /// What a cut queue takes.
    length_max: u64,
    /// The length of the last period. No write waits longer in a cut queue.
    wait_max: Duration,
}

impl Overload {
    /// Begins the first period.
    pub fn new(now: Instant) -> Self {
        Overload {
            period_began: now,
            last_applied: now,
            arrived: 0,
            served_writes: 0,
            served: 0,
            has_refused: false,
            periods: 0,
            rate: 0.0,
            backlog: 0.0,
            length_max: 0,
            wait_max: OVERLOAD_PERIOD,
        }
    }

    /// Whether the connection has had no write applied for so long that its past says nothing.
    pub fn is_outdated(&self, now: Instant) -> bool {
        now - self.last_applied > OVERLOAD_PERIOD * OVERLOAD_PERIODS
    }

    /// Counts a write that was not refused on arrival.
    pub fn count_arrival(&mut self, cost: u64) {
        self.arrived += cost;
    }

    /// Counts an applied write, while the queue holds `waiting`.
    pub fn count_applied(&mut self, now: Instant, cost: u64, waiting: u64) {
        self.served += cost;
        self.served_writes += 1;
        self.last_applied = now;
        let elapsed = now - self.period_began;
        if elapsed < OVERLOAD_PERIOD || self.served_writes < OVERLOAD_PERIOD_WRITES {
            return;
        }
        let rate = self.served as f64 / elapsed.as_secs_f64();
        let mut next = Overload {
            rate,
            length_max: (rate * OVERLOAD_PERIOD.as_secs_f64() / 2.0).ceil() as u64,
            wait_max: elapsed,
            ..Overload::new(now)
        };
        // The responses that are on their way make the arrivals of any client vary.
        if self.has_refused || self.arrived > self.served + self.served / 16 {
            next.periods = match self.periods {
                // The queue of a client with a fixed number of calls grows only in the first of two periods without refusals.
                OVERLOAD_PERIODS_MAX => OVERLOAD_PERIODS - 2,
                periods => periods + 1,
            };
            (next.rate, next.backlog) = (rate.max(self.rate), self.backlog);
            if next.periods >= OVERLOAD_PERIODS {
                next.backlog = next.backlog.max(waiting as f64 / next.rate);
            }
        }
        *self = next;
    }

    /// Whether a new write with this timeout is refused, if this much waits.
    pub fn refuses_arrival(&mut self, waiting: u64, timeout: Duration) -> bool {
        waiting >= self.length_max && self.cuts(timeout)
    }

    /// Whether a write is refused at its turn. `commit_time` is the time that it may take in raft.
    pub fn refuses_turn(
        &mut self,
        waited: Duration,
        timeout: Duration,
        commit_time: Duration,
    ) -> bool {
        (waited > self.wait_max && self.cuts(timeout)) || waited + commit_time >= timeout
    }

    fn cuts(&mut self, timeout: Duration) -> bool {
        let cuts = self.periods >= OVERLOAD_PERIODS && 2.0 * self.backlog > timeout.as_secs_f64();
        self.has_refused |= cuts;
        cuts
    }
}
