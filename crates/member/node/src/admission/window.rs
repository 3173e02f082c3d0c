//! How much a member's clients may have in raft: what the cluster applies in a few times its shortest latency.
//!
//! A latency that is measured behind a full window would justify a larger window, again and again. So a full window regularly shrinks
//! to its minimum for one write, as TCP's BBR does. The members do that at the same full seconds, because each also waits for the
//! writes of the others. If their clocks differ, a flood at several members can get a larger window than it needs.

use std::time::{Duration, Instant};

use crate::pacing::constants::{
    LATENCY_FACTOR, LATENCY_TARGET_MAX, LATENCY_TARGET_MIN, PROBE_EVERY_TARGETS,
    WINDOW_MIN_BYTES_PER_SECOND, WINDOW_START_BYTES_PER_SECOND,
};

/// A write that enters raft.
#[derive(Debug, Clone, Copy)]
pub struct Sample {
    /// When it does so.
    pub granted: Instant,
    /// The cost of the writes that are in the window before it.
    pub ahead: u64,
    /// How long the oldest write has been in raft.
    pub oldest: Duration,
    /// Its own cost.
    pub cost: u64,
}

/// The window of one member. Its sizes are costs.
#[derive(Debug)]
pub struct Window {
    min: u64,
    max: u64,
    size: u64,
    /// An instant, and the time since 1970 at that instant.
    origin: (Instant, Duration),
    /// The second since 1970 in which the last probe was applied. So the writes of one standstill count as one probe.
    probed: u64,
    /// The shortest latencies from the last probe on, and in the interval before it. One slow probe must not open the window.
    shortest: [Option<Duration>; 2],
    /// Whether a write was late while others waited, since the last probe. Only then must the next probe hold writes back.
    was_full: bool,
    last_latency: Duration,
}

impl Window {
    /// Creates a window of the smallest size. `unix_time` is the time since 1970.
    pub fn new(min: u64, max: u64, now: Instant, unix_time: Duration) -> Self {
        Window {
            min,
            max,
            size: min,
            origin: (now, unix_time),
            probed: 0,
            shortest: [None; 2],
            was_full: false,
            last_latency: Duration::ZERO,
        }
    }

    /// The time from proposal to apply at which the window stops growing.
    pub fn target(&self) -> Duration {
        let shortest = self.shortest.into_iter().flatten().min();
        (shortest.unwrap_or_default() * LATENCY_FACTOR)
            .clamp(LATENCY_TARGET_MIN, LATENCY_TARGET_MAX)
    }

    /// The time that the next write may take in raft. One standstill does not make it long.
    pub fn commit_time(&self) -> Duration {
        self.last_latency.min(self.target()) * 3 / 2
    }

    /// Whether a write may follow those in raft. Below the minimum there is room for a write of any size.
    pub fn has_room(&self, write: Sample) -> bool {
        // With one large write at a time, a long link would be idle for each round trip.
        let is_second = write.ahead < 2 * write.cost && write.ahead <= self.start_size();
        self.is_below_min(write)
            || ((is_second || write.ahead + write.cost <= self.size)
                && !(self.was_full && self.is_probe_due(write.granted)))
    }

    fn is_below_min(&self, write: Sample) -> bool {
        let by_age =
            write.oldest.min(LATENCY_TARGET_MAX).as_secs_f64() * WINDOW_MIN_BYTES_PER_SECOND as f64;
        write.ahead < (by_age as u64).clamp(self.min, self.max)
    }

    /// Learns from a write that was applied.
    pub fn observe(&mut self, write: Sample, others_wait: bool, now: Instant) {
        let earlier_target = self.target();
        let latency = (now - write.granted).max(Duration::from_micros(1));
        if self.is_below_min(write) && self.is_probe_due(write.granted) {
            (self.probed, self.was_full) = (self.second(now), false);
            self.shortest = [None, self.shortest[0]];
        }
        self.shortest[0] = Some(self.shortest[0].map_or(latency, |it| it.min(latency)));
        let factor = self.target().div_duration_f64(latency);
        self.last_latency = latency;
        self.was_full |= others_wait && factor < 1.0;
        if self.target() >= 2 * earlier_target {
            self.size = self.size.max(self.start_size());
        }
        let wanted = self
            .min
            .saturating_add(((write.ahead + write.cost) as f64 * factor) as u64);
        // A quick write with little before it does not show that more would be slow.
        if wanted > self.size || factor < 1.0 {
            // Each write counts by its cost. A small one is quick if the large one before it was nearly applied.
            let step = write.cost * u64::from(LATENCY_FACTOR - 1);
            self.size = wanted
                .clamp(self.size.saturating_sub(step), self.size + step)
                .min(self.max);
        }
    }

    fn start_size(&self) -> u64 {
        ((self.target().as_secs_f64() * WINDOW_START_BYTES_PER_SECOND as f64) as u64).min(self.max)
    }

    fn is_probe_due(&self, now: Instant) -> bool {
        // With powers of two, a distant member probes together with the near ones.
        let seconds = ((self.target() * PROBE_EVERY_TARGETS).as_secs() + 1).next_power_of_two();
        self.second(now) / seconds > self.probed / seconds
    }

    fn second(&self, at: Instant) -> u64 {
        (self.origin.1 + (at - self.origin.0)).as_secs()
    }
}
