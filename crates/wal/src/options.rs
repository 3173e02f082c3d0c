//! How a log is written.

use std::sync::Arc;

use ferrite_metrics::Metrics;

use crate::fs::{Fs, RealFs};
use crate::priority::AppendPriority;

/// How zeros are written ahead of the log's tail and the next segment is prepared.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum Preallocation {
    /// By a helper thread, in small steps with pauses. Another thread frees the space of removed segments.
    #[default]
    Thread,
    /// By the appender when it needs them. This is deterministic, for simulators and short-lived tools.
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
    /// How space is prepared.
    pub preallocation: Preallocation,
    /// Tells the helper thread when to pause.
    pub priority: AppendPriority,
    /// Receives the durations of disk operations.
    pub metrics: Arc<Metrics>,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            fs: Arc::new(RealFs),
            segment_bytes: crate::SEGMENT_BYTES,
            no_fsync: false,
            preallocation: Preallocation::Thread,
            priority: AppendPriority::default(),
            metrics: Arc::default(),
        }
    }
}

impl std::fmt::Debug for Options {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Options")
            .field("segment_bytes", &self.segment_bytes)
            .field("no_fsync", &self.no_fsync)
            .field("preallocation", &self.preallocation)
            .finish_non_exhaustive()
    }
}
