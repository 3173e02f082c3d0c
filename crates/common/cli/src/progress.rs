//! Shows the progress of a long operation on standard error: a bar if the total is known, otherwise a count. Writes
//! nothing if standard error is not a terminal.

use std::io::{IsTerminal, Write};
use std::time::{Duration, Instant};

use ferrite_os::stdio::stderr;

use crate::go_text;

/// Width of the bar in characters.
const WIDTH: u64 = 30;
/// Minimum time between two updates. More frequent ones would flicker.
const PAUSE: Duration = Duration::from_millis(100);
/// Clears the current line.
const CLEAR: &str = "\r\x1b[K";

/// The unit of progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    /// Bytes, formatted as sizes.
    Bytes,
    /// Items.
    Count,
}

impl Unit {
    fn text(self, amount: u64) -> String {
        match self {
            Self::Bytes => go_text::size(amount),
            Self::Count => amount.to_string(),
        }
    }
}

/// The progress of an operation. Dropping it clears the line for the next output.
#[derive(Debug)]
pub struct Progress {
    what: String,
    unit: Unit,
    total: Option<u64>,
    done: u64,
    begun: Instant,
    drawn: Option<Instant>,
    terminal: bool,
}

impl Progress {
    /// Creates the progress of an operation that begins now. `total` may be an estimate.
    pub fn new(what: impl Into<String>, unit: Unit, total: Option<u64>) -> Self {
        Self {
            what: what.into(),
            unit,
            total,
            done: 0,
            begun: Instant::now(),
            drawn: None,
            terminal: std::io::stderr().is_terminal(),
        }
    }

    /// Whether standard error is a terminal.
    pub fn is_terminal(&self) -> bool {
        self.terminal
    }

    /// Adds to the completed amount.
    pub fn add(&mut self, more: u64) {
        self.set(self.done + more);
    }

    /// Sets the completed amount.
    pub fn set(&mut self, done: u64) {
        self.done = done;
        if self.terminal && self.drawn.is_none_or(|at| at.elapsed() >= PAUSE) {
            self.drawn = Some(Instant::now());
            let line = self.line(self.begun.elapsed());
            // Ignore a failed write: the progress is only informative.
            let _ = write!(stderr(), "{CLEAR}{line}");
        }
    }

    fn line(&self, elapsed: Duration) -> String {
        let seconds = elapsed.as_secs();
        let done = self.unit.text(self.done);
        match self.total.filter(|total| *total > 0) {
            Some(total) => {
                let part = self.done.min(total);
                let filled = part.saturating_mul(WIDTH) / total;
                let bar: String = (0..WIDTH)
                    .map(|at| if at < filled { '=' } else { ' ' })
                    .collect();
                let percent = part.saturating_mul(100) / total;
                let total = self.unit.text(total);
                format!(
                    "{} [{bar}] {percent}% ({done} of {total}, {seconds} s)",
                    self.what
                )
            }
            None if self.done == 0 => format!("{} … {seconds} s", self.what),
            None => format!("{}: {done} ({seconds} s)", self.what),
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.drawn.is_some() {
            // Ignore a failed write: the progress is only informative.
            let _ = write!(stderr(), "{CLEAR}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_lines_show_percentage_size_and_time() {
        let mut progress = Progress::new("restoring", Unit::Bytes, Some(2000));
        progress.done = 1000;
        assert_eq!(
            progress.line(Duration::from_secs(3)),
            "restoring [===============               ] 50% (1.0 kB of 2.0 kB, 3 s)"
        );
        // The estimated total was too low.
        progress.done = 3000;
        assert!(progress.line(Duration::ZERO).contains("] 100% (3.0 kB"));
        progress.total = None;
        assert_eq!(progress.line(Duration::ZERO), "restoring: 3.0 kB (0 s)");
        let waiting = Progress::new("defragmenting", Unit::Count, None);
        assert_eq!(waiting.line(Duration::from_secs(9)), "defragmenting … 9 s");
    }
}
