//! Watches the writes of a witness, and logs when its disk does not answer. It never touches the disk.

use std::time::{Duration, Instant};

use ferrite_node::config::Config;

/// The reason with which a witness refuses the other members while its disk hangs. Members of Ferrite recognise it.
pub const STALLED_DISK: &str = "the disk of the witness does not answer";

/// How long the write in progress has lasted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum DiskState {
    Answers,
    /// Longer than an election timeout.
    Stalled,
    /// Longer than the request timeout, so that no client gains from waiting for it.
    Hung,
}

#[derive(Debug)]
pub(super) struct DiskWatch {
    began: Option<Instant>,
    stall_ticks: usize,
    hang_ticks: usize,
    pub(super) state: DiskState,
}

impl DiskWatch {
    pub(super) fn new(config: &Config) -> DiskWatch {
        let hang_ticks = config.request_timeout().div_duration_f64(config.tick);
        DiskWatch {
            began: None,
            stall_ticks: config.election_ticks,
            hang_ticks: hang_ticks as usize,
            state: DiskState::Answers,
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
    pub(super) fn tick(&mut self, write_ticks: usize) -> (DiskState, DiskState) {
        let state = match write_ticks {
            _ if write_ticks >= self.hang_ticks => DiskState::Hung,
            _ if write_ticks >= self.stall_ticks => DiskState::Stalled,
            _ => DiskState::Answers,
        };
        let before = std::mem::replace(&mut self.state, state);
        match state {
            _ if state == before => {}
            DiskState::Answers => tracing::info!("the disk of the witness answers again"),
            DiskState::Stalled => tracing::warn!(
                age = ?self.busy_time(),
                "{STALLED_DISK}; it can neither vote nor stand in for a member"
            ),
            DiskState::Hung => tracing::warn!(
                age = ?self.busy_time(),
                "the witness closes its connections until its disk answers"
            ),
        }
        (before, state)
    }
}
