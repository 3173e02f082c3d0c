//! How a log is written.

use std::sync::Arc;
use std::time::Duration;

use ferrite_metrics::Metrics;

use crate::fs::{Fs, RealFs};

/// Who writes zeros ahead of the log's tail, prepares the next segment and frees the space of removed ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum FileUpkeep {
    /// Helper threads. They write the zeros in small steps with pauses.
    #[default]
    Threads,
    /// The appender, when it needs to. This is deterministic, for simulators and short-lived tools.
    Inline,
}

/// Options for writing a log.
#[derive(Clone)]
pub struct Options {
    /// The file system.
    pub fs: Arc<dyn Fs>,
    /// A segment is closed at this length in bytes.
    pub segment_bytes: u64,
    /// Skip every fsync (`--unsafe-no-fsync`). A power loss may then lose acknowledged writes.
    pub no_fsync: bool,
    /// Who prepares and frees space.
    pub upkeep: FileUpkeep,
    /// Pause of the helper thread after each step of writing zeros.
    pub zeroing_pause: Duration,
    /// Receives the durations of disk operations.
    pub metrics: Arc<Metrics>,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            fs: Arc::new(RealFs),
            segment_bytes: crate::SEGMENT_BYTES,
            no_fsync: false,
            upkeep: FileUpkeep::Threads,
            zeroing_pause: Duration::ZERO,
            metrics: Arc::default(),
        }
    }
}

impl std::fmt::Debug for Options {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Options")
            .field("segment_bytes", &self.segment_bytes)
            .field("no_fsync", &self.no_fsync)
            .field("upkeep", &self.upkeep)
            .finish_non_exhaustive()
    }
}
