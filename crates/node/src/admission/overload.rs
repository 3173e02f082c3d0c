//! Decides which writes of a connection are refused because they would wait too long.
//!
//! A long queue is no overload: a burst ends, and a client with a fixed number of calls limits itself. A connection is overloaded
//! when its queue keeps growing, and is already as long as half of a write's timeout. Such a queue would make every answer late, so
//! it is cut, and stays short until a period passes without a refusal.

use std::time::{Duration, Instant};

use crate::pacing::constants::{OVERLOAD_PERIOD, OVERLOAD_PERIODS};

/// Compares the arrivals of one connection with its applied writes.
#[derive(Debug)]
pub struct Overload {
    period_began: Instant,
    arrived: u64,
    served: u64,
    has_refused: bool,
    state: State,
}

#[derive(Debug, Clone, Copy)]
enum State {
    /// The queue has grown in this many periods in a row. `rate` is the highest of them and of the period before, in writes a second.
    /// A standstill does not lower it, and neither does a window that still has to grow.
    Normal { periods: u32, rate: f64 },
    /// The queue takes this many writes.
    Overloaded { length_max: usize },
}

impl Overload {
    /// Begins the first period.
    pub fn new(now: Instant) -> Self {
        Overload {
            period_began: now,
            arrived: 0,
            served: 0,
            has_refused: false,
            state: State::Normal {
                periods: 0,
                rate: 0.0,
            },
        }
    }

    /// Whether the connection has had no write applied for so long that its past says nothing.
    pub fn is_outdated(&self, now: Instant) -> bool {
        now - self.period_began > OVERLOAD_PERIOD * OVERLOAD_PERIODS
    }

    /// Counts a write that was not refused on arrival.
    pub fn count_arrival(&mut self) {
        self.arrived += 1;
    }

    /// Counts an applied write. `waiting` writes are in the queue, and the newest has this timeout.
    pub fn count_applied(&mut self, now: Instant, waiting: usize, timeout: Option<Duration>) {
        self.served += 1;
        let elapsed = now - self.period_began;
        if elapsed < OVERLOAD_PERIOD {
            return;
        }
        let last_rate = self.served as f64 / elapsed.as_secs_f64();
        let overloaded = State::Overloaded {
            length_max: (last_rate * OVERLOAD_PERIOD.as_secs_f64() / 2.0).ceil() as usize,
        };
        let state = match self.state {
            State::Overloaded { .. } if self.has_refused => overloaded,
            // The responses that are on their way make the arrivals of any client vary.
            State::Normal { periods, rate }
                if self.arrived > self.served + self.served / 16 + 1 =>
            {
                let (periods, rate) = (periods + 1, rate.max(last_rate));
                let is_long =
                    timeout.is_some_and(|it| waiting as f64 / rate > it.as_secs_f64() / 2.0);
                match periods >= OVERLOAD_PERIODS && is_long {
                    true => overloaded,
                    false => State::Normal { periods, rate },
                }
            }
            _ => State::Normal {
                periods: 0,
                rate: last_rate,
            },
        };
        *self = Overload {
            state,
            ..Overload::new(now)
        };
    }

    /// Whether a new write with a deadline is refused, if this many wait.
    pub fn refuses_arrival(&mut self, waiting: usize) -> bool {
        let refuses =
            matches!(self.state, State::Overloaded { length_max } if waiting >= length_max);
        self.has_refused |= refuses;
        refuses
    }

    /// Whether a write is refused at its turn. `commit_time` is the time that it may take in raft.
    pub fn refuses_turn(
        &mut self,
        waited: Duration,
        timeout: Duration,
        commit_time: Duration,
    ) -> bool {
        let is_cut = matches!(self.state, State::Overloaded { .. }) && waited > OVERLOAD_PERIOD;
        self.has_refused |= is_cut;
        is_cut || waited + commit_time >= timeout
    }
}
