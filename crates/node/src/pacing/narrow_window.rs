//! Sizes the window that heavy writers share while a lighter one writes.
//!
//! A fixed size would be too small for a distant quorum or too large for a slow machine. A probe measures how long
//! proposals take with the smallest window. The window then grows while their duration stays the same, and shrinks
//! when it rises. So heavy writers get as much throughput as they can have without delaying the others.

use std::time::{Duration, Instant};

use super::constants::{GROWTH_STEP_BYTES, LATENCY_TOLERANCE, PROBE_COMMITS, PROBE_INTERVAL};

#[derive(Debug)]
pub(super) struct NarrowWindow {
    bytes: u64,
    min: u64,
    max: u64,
    probe: Option<Probe>,
}

/// The last measurement with the smallest window.
#[derive(Debug)]
struct Probe {
    started: Instant,
    /// When the first measured proposal entered raft.
    first: Option<Instant>,
    sum: Duration,
    count: u32,
    /// The mean duration of a proposal, once the probe has ended.
    usual: Option<Duration>,
}

impl NarrowWindow {
    pub(super) fn new(min: u64, max: u64) -> Self {
        NarrowWindow {
            bytes: min,
            min,
            max: max.max(min),
            probe: None,
        }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Records a proposal that was answered while others wait for this window.
    pub(super) fn answered(&mut self, cost: u64, granted: Instant, now: Instant) {
        let age = |at: Instant| now.saturating_duration_since(at);
        self.probe
            .take_if(|probe| age(probe.started) >= PROBE_INTERVAL);
        let probe = self.probe.get_or_insert(Probe {
            started: now,
            first: None,
            sum: Duration::ZERO,
            count: 0,
            usual: None,
        });
        let took = age(granted);
        let Some(usual) = probe.usual else {
            self.bytes = self.min;
            // An earlier proposal entered raft with a larger window.
            if granted >= probe.started {
                probe.sum += took;
                probe.count += 1;
                let mean = probe.sum / probe.count;
                let measured = age(*probe.first.get_or_insert(granted));
                probe.usual = (measured >= mean * PROBE_COMMITS).then_some(mean);
            }
            return;
        };
        if took > usual.mul_f64(LATENCY_TOLERANCE) {
            self.bytes = self.bytes.saturating_sub(cost / 2).max(self.min);
        } else if took <= usual.mul_f64(LATENCY_TOLERANCE.sqrt()) {
            self.bytes = (self.bytes + (cost / 2).min(GROWTH_STEP_BYTES)).min(self.max);
        }
    }
}
