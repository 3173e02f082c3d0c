//! `/metrics`: the counters of the member, and values that are read at the time of the request.
//!
//! Events are counted where they happen ([`ferrite_metrics`]); this module only reads the counters. It holds no lock
//! that requests need while it writes the response.

mod certificates;
mod format;
mod gather;
mod process;
mod respond;
mod settings;

use ferrite_settings::{Config, METRICS_EXTENSIVE};
use std::time::{Duration, Instant};

use ferrite_metrics::Operation;
use ferrite_node::Node;

use ferrite_settings::feature_gates::GATES;

pub use certificates::report_expiry;
pub use gather::{gather, gather_before_start, gather_witness};
pub use process::gather as process;
pub use respond::{respond, respond_with};

/// Path of the metrics.
pub const PATH: &str = "/metrics";

/// Sets the metrics that do not change after the start.
pub fn set_startup_metrics(node: &Node, config: &Config) {
    let metrics = node.metrics();
    for (name, value) in settings::of(config) {
        metrics.settings.set(&[name, &value], 1);
    }
    if config.metrics == METRICS_EXTENSIVE {
        metrics.calls.enable_latency();
    }
    for spec in GATES {
        let on = config.features.enabled(spec.gate);
        metrics
            .features
            .set(&[spec.name, spec.stage.name()], on.into());
    }
}

/// Measures a read. When dropped, it counts the read as failed unless [`ReadTimer::end`] was called.
pub struct ReadTimer<'a> {
    node: &'a Node,
    operation: Operation,
    started: Instant,
    ended: bool,
}

impl<'a> ReadTimer<'a> {
    /// Starts to measure a read.
    pub fn begin(node: &'a Node, operation: Operation) -> Self {
        ReadTimer {
            node,
            operation,
            started: Instant::now(),
            ended: false,
        }
    }

    /// Counts the read, and returns its duration.
    pub fn end(mut self, succeeded: bool) -> Duration {
        self.ended = true;
        self.count(succeeded)
    }

    fn count(&self, succeeded: bool) -> Duration {
        let took = self.started.elapsed();
        let metrics = self.node.metrics();
        metrics.request.observe(self.operation, succeeded, took);
        if took > self.node.config().warn_apply {
            metrics.slow_applies.inc();
        }
        took
    }
}

impl Drop for ReadTimer<'_> {
    fn drop(&mut self) {
        if !self.ended {
            self.count(false);
        }
    }
}
