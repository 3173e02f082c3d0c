//! A progress bar on standard error. Without a terminal, only the full bar is printed.

use std::io::{IsTerminal, Write};

use ferrite_os::stdio::stderr;

/// Width in characters.
const WIDTH: u64 = 40;

/// A progress bar.
pub struct Bar {
    total: u64,
    done: u64,
    shown: u64,
    terminal: bool,
}

impl Bar {
    /// Creates an empty bar for `total` steps.
    pub fn new(total: u64) -> Self {
        Self {
            total: total.max(1),
            done: 0,
            shown: u64::MAX,
            terminal: std::io::stderr().is_terminal(),
        }
    }

    /// Advances by one step.
    pub fn step(&mut self) {
        self.done = (self.done + 1).min(self.total);
        let percent = self.done * 100 / self.total;
        if self.terminal && percent != self.shown {
            self.shown = percent;
            self.draw("\r");
        }
    }

    /// Completes the bar.
    pub fn end(&mut self) {
        let before = if self.terminal { "\r" } else { "" };
        self.draw(before);
        // A failed write is ignored: the bar is only informative.
        let _ = writeln!(stderr());
    }

    fn draw(&self, before: &str) {
        let filled = self.done * WIDTH / self.total;
        let bar: String = (0..WIDTH)
            .map(|at| if at < filled { '=' } else { ' ' })
            .collect();
        let percent = self.done * 100 / self.total;
        let (done, total) = (self.done, self.total);
        let _ = write!(stderr(), "{before}{done} / {total} [{bar}] {percent}%");
    }
}
