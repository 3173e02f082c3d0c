//! The clock of a run. Between two corrections it never goes back, even if the clock of the machine does.

use std::time::Duration;

use tokio::time::Instant;

use crate::moment::Moment;

/// Difference from the clock of the machine above which this clock is corrected. Small adjustments of the machine's
/// clock add up to it only after weeks.
const DRIFT_MAX: Duration = Duration::from_secs(2);

/// A monotonic clock that starts with the time of the machine.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    machine: fn() -> Moment,
    start: Moment,
    started: Instant,
}

impl Clock {
    /// Creates a clock that starts now, with the time of the machine.
    pub fn new(machine: fn() -> Moment) -> Self {
        Self {
            machine,
            start: machine(),
            started: Instant::now(),
        }
    }

    /// Returns a clock that is corrected to the time of the machine.
    pub fn restarted(&self) -> Self {
        Self::new(self.machine)
    }

    /// Converts an instant. Instants before the start are converted to the time of the start.
    pub fn at(&self, instant: Instant) -> Moment {
        self.start
            .after(instant.saturating_duration_since(self.started))
    }

    /// The current time.
    pub fn now(&self) -> Moment {
        self.at(Instant::now())
    }

    /// Returns the difference from the clock of the machine if a correction is due.
    pub fn drift(&self) -> Option<Duration> {
        let (machine, own) = ((self.machine)(), self.now());
        let drift = machine.since(own).max(own.since(machine));
        (drift > DRIFT_MAX).then_some(drift)
    }
}
