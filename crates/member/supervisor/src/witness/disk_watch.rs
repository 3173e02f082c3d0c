//! Watches the writes of a witness, and logs when its disk does not answer. It never touches the disk.

use std::time::{Duration, Instant};

use ferrite_node::config::Config;
use ferrite_witness::DiskHealth;

/// The reason with which a witness refuses the other members while its disk hangs. Members of Ferrite recognise it.
pub const STALLED_DISK: &str = "the disk of the witness does not answer";

#[derive(Debug)]
pub(super) struct DiskWatch {
    began: Option<Instant>,
    /// The disk is stalled after an election timeout, and hung after the request timeout. It never counts as only slow.
    limits: [usize; 3],
    pub(super) state: DiskHealth,
}

impl DiskWatch {
    pub(super) fn new(config: &Config) -> DiskWatch {
        let hang_ticks = config.request_timeout().div_duration_f64(config.tick);
        DiskWatch {
            began: None,
            limits: [usize::MAX, config.election_ticks, hang_ticks as usize],
            state: DiskHealth::Working,
        }
    }

    pub(super) fn begin_write(&mut self) {
        self.began = Some(Instant::now());
    }

    /// Returns the duration of the write.
    pub(super) fn end_write(&mut self) -> Duration {
        let took = self.busy_time();
        self.began = None;
        took
    }

    /// The age of the write in progress, or zero.
    pub(super) fn busy_time(&self) -> Duration {
        self.began.map_or(Duration::ZERO, |began| began.elapsed())
    }

    /// Takes the ticks for which the write in progress has lasted. Returns the state before and the state after.
    pub(super) fn tick(&mut self, write_ticks: usize) -> (DiskHealth, DiskHealth) {
        let state = DiskHealth::after(write_ticks, self.limits);
        let before = std::mem::replace(&mut self.state, state);
        match state {
            _ if state == before => {}
            DiskHealth::Working | DiskHealth::Slow => {
                tracing::info!("the disk of the witness answers again")
            }
            DiskHealth::Stalled => tracing::warn!(
                age = ?self.busy_time(),
                "{STALLED_DISK}; it can neither vote nor stand in for a member"
            ),
            DiskHealth::Hung => tracing::warn!(
                age = ?self.busy_time(),
                "the witness closes its connections until its disk answers"
            ),
        }
        (before, state)
    }
}
