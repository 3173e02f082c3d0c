//! Watches the writes of a witness, and logs when its disk does not answer. It never touches the disk.

use std::time::{Duration, Instant};

use crate::config::Config;
use crate::stage::raft::StallDetector;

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
    /// The number of writes that have ended.
    ended: u64,
    began: Option<Instant>,
    stall: StallDetector,
    hang: StallDetector,
    pub(super) state: DiskState,
}

impl DiskWatch {
    pub(super) fn new(config: &Config) -> DiskWatch {
        let hang_ticks = config.request_timeout().div_duration_f64(config.tick);
        DiskWatch {
            ended: 0,
            began: None,
            stall: StallDetector::new(config.election_ticks),
            hang: StallDetector::new(hang_ticks as usize),
            state: DiskState::Answers,
        }
    }

    pub(super) fn begin_write(&mut self) {
        self.began = Some(Instant::now());
    }

    /// Returns the duration of the write.
    pub(super) fn end_write(&mut self) -> Duration {
        let took = self.busy_time();
        (self.ended, self.began) = (self.ended + 1, None);
        took
    }

    /// The age of the write in progress, or zero.
    pub(super) fn busy_time(&self) -> Duration {
        self.began.map_or(Duration::ZERO, |began| began.elapsed())
    }

    /// Counts a tick, and returns the state before it and after it.
    pub(super) fn tick(&mut self) -> (DiskState, DiskState) {
        let write = self.began.map(|_| self.ended);
        let state = match (self.stall.tick(write), self.hang.tick(write)) {
            (_, true) => DiskState::Hung,
            (true, false) => DiskState::Stalled,
            (false, false) => DiskState::Answers,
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
