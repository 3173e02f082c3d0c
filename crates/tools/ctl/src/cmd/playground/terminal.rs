//! Keys, signals and a status text that is redrawn in place. The terminal's mode is always restored.

use std::io;

use rustix::process::Signal as Number;
use rustix::termios::tcgetwinsize;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::console;
use crate::key_input::KeyInput;

/// Ctrl-D: the end of the input.
pub const CTRL_D: u8 = 0x04;

/// An event that the playground handles.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Event {
    /// A key was pressed.
    Key(u8),
    /// A signal to end the program was received.
    End,
    /// The text must be drawn again.
    Redraw,
}

/// The terminal. Without one, keys may come from a pipe.
pub struct Terminal {
    keys: KeyInput,
    interrupt: Signal,
    terminate: Signal,
    hangup: Signal,
    resume: Signal,
    resize: Signal,
    /// The text on the screen.
    drawn: String,
}

impl Terminal {
    /// Starts reading keys, without line editing and echo.
    ///
    /// # Errors
    /// The operating system's error.
    pub fn open() -> io::Result<Self> {
        Ok(Self {
            keys: KeyInput::open(true),
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            hangup: signal(SignalKind::hangup())?,
            resume: signal(SignalKind::from_raw(Number::CONT.as_raw()))?,
            resize: signal(SignalKind::window_change())?,
            drawn: String::new(),
        })
    }

    /// Waits for the next event.
    pub async fn next(&mut self) -> Event {
        tokio::select! {
            Some(key) = self.keys.next() => Event::Key(key),
            _ = self.interrupt.recv() => Event::End,
            _ = self.terminate.recv() => Event::End,
            _ = self.hangup.recv() => Event::End,
            _ = self.resume.recv() => {
                // The shell changed the terminal's mode while this program was suspended.
                self.keys.set_mode();
                self.drawn.clear();
                Event::Redraw
            }
            _ = self.resize.recv() => {
                self.drawn.clear();
                Event::Redraw
            }
        }
    }

    /// Replaces the text on the screen, if it has changed.
    pub fn redraw(&mut self, text: &str) {
        if self.drawn == text {
            return;
        }
        let mut out = String::new();
        if !self.drawn.is_empty() {
            let rows: usize = self.drawn.lines().map(|line| rows(line, width())).sum();
            out.push_str(&format!("\x1b[{rows}A\r\x1b[J"));
        }
        for line in text.lines() {
            out.push_str(line);
            out.push('\n');
        }
        console::out(out.as_bytes());
        text.clone_into(&mut self.drawn);
    }

    /// Switches to the terminal's alternate screen. The text on the main screen is kept.
    pub fn enter_other_screen(&self) {
        console::out(b"\x1b[?1049h\x1b[H\x1b[J");
    }

    /// Switches back to the main screen.
    pub fn leave_other_screen(&self) {
        console::out(b"\x1b[?1049l");
    }
}

/// Width of the terminal in characters.
fn width() -> usize {
    match tcgetwinsize(io::stdout()) {
        Ok(size) if size.ws_col > 0 => size.ws_col.into(),
        _ => usize::MAX,
    }
}

/// Number of rows that a line takes on the screen.
fn rows(line: &str, width: usize) -> usize {
    line.chars().count().div_ceil(width).max(1)
}

#[cfg(test)]
mod tests {
    use super::rows;

    #[test]
    fn long_lines_take_several_rows() {
        for (line, taken) in [
            ("", 1),
            ("abcd", 1),
            ("abcde", 2),
            ("ä".repeat(8).as_str(), 2),
        ] {
            assert_eq!(rows(line, 4), taken, "{line}");
        }
    }
}
