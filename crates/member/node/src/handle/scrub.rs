//! The calls of a scrub.

use std::time::{Duration, Instant};

use super::Node;
use crate::stage::apply::Input as ApplyInput;
use crate::stage::log::Input as LogInput;
use crate::stage::pacer::Work;

impl Node {
    /// Returns the pause after a step of a scrub that began at `started`.
    pub fn scrub_pause(&self, started: Instant) -> Duration {
        self.0
            .links
            .pacer
            .charge(Work::Scrub, started, Instant::now())
    }

    /// Passes a step of the replacement of damaged log segments to the stages.
    pub fn replace_segments(&self, log: LogInput, apply: Option<ApplyInput>) {
        self.0.links.apply.push_all(apply);
        self.0.links.wal.push(log);
    }
}
