//! A terminal screen that is redrawn repeatedly and reads keys. The terminal's state is always restored, also after
//! Ctrl-C, because signals are handled.

use std::io::{self, Write};
use std::time::Duration;

use rustix::termios::tcgetwinsize;
use tokio::signal::unix::{Signal, SignalKind, signal};

use super::view::NOTE;
use crate::key_input::{CTRL_C, KeyInput};

/// Rows and columns if the terminal does not report its size.
const SIZE: (usize, usize) = (24, 80);
/// Switches to the alternate screen and hides the cursor.
const ENTER: &str = "\x1b[?1049h\x1b[?25l";
/// Shows the cursor and leaves the alternate screen.
const LEAVE: &str = "\x1b[?25h\x1b[?1049l";

/// The beginnings of the tables' headers.
const HEADERS: [&str; 5] = ["NAME ", "CLIENT ", "PREFIX ", "KEY ", "SLOWEST "];

/// A key press.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Key {
    /// Quit.
    Quit,
    /// Any other key.
    Other(u8),
    /// The size of the terminal has changed.
    Resize,
}

/// The terminal screen.
pub struct Screen {
    keys: KeyInput,
    interrupt: Signal,
    terminate: Signal,
    hangup: Signal,
    resize: Signal,
    /// False if `NO_COLOR` is set.
    styled: bool,
}

impl Screen {
    /// Switches the terminal to the screen.
    ///
    /// # Errors
    /// The operating system's error.
    pub fn new() -> io::Result<Self> {
        let screen = Self {
            keys: KeyInput::open(false),
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            hangup: signal(SignalKind::hangup())?,
            resize: signal(SignalKind::window_change())?,
            styled: std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty()),
        };
        write(ENTER);
        Ok(screen)
    }

    /// Returns the lines below the title, and the width in characters.
    pub fn page_size() -> (usize, usize) {
        let (rows, columns) = size();
        (rows - 1, columns)
    }

    /// Draws a page and cuts off what does not fit.
    pub fn draw(&mut self, text: &str, interval: Duration) {
        let (rows, columns) = size();
        let title = format!(
            "etcdctl top   every {}   q ends it   lists: c p k s a   window: w",
            crate::go_text::duration(interval)
        );
        let mut out = String::from("\x1b[H");
        let continued = " ".repeat(NOTE.len());
        let mut is_in_note = false;
        for (number, line) in std::iter::once(title.as_str())
            .chain(text.lines())
            .take(rows)
            .enumerate()
        {
            if number > 0 {
                out.push_str("\r\n");
            }
            let cut: String = line.chars().take(columns).collect();
            is_in_note = line.starts_with(NOTE) || (is_in_note && line.starts_with(&continued));
            let style = match number {
                _ if !self.styled => "",
                0 => "\x1b[7m",
                _ if HEADERS.iter().any(|header| line.starts_with(header)) => "\x1b[1m",
                _ if is_in_note || line.ends_with(" AWAY") => "\x1b[31m",
                _ => "",
            };
            let reset = if self.styled { "\x1b[0m" } else { "" };
            out.push_str(&format!("{style}{cut}{reset}\x1b[K"));
        }
        out.push_str("\x1b[J");
        write(&out);
    }

    /// Returns the next key. A termination signal counts as [`Key::Quit`].
    pub async fn key(&mut self) -> Key {
        tokio::select! {
            key = self.keys.next() => match key {
                Some(b'q' | b'Q' | CTRL_C) => Key::Quit,
                Some(key) => Key::Other(key), None => Key::Other(0), },
            _ = self.interrupt.recv() => Key::Quit,
            _ = self.terminate.recv() => Key::Quit,
            _ = self.hangup.recv() => Key::Quit,
            _ = self.resize.recv() => Key::Resize,
        }
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        write(LEAVE);
    }
}

fn size() -> (usize, usize) {
    match tcgetwinsize(io::stdout()) {
        Ok(size) if size.ws_row > 0 && size.ws_col > 0 => (size.ws_row.into(), size.ws_col.into()),
        _ => SIZE,
    }
}

fn write(text: &str) {
    // Ignore errors: if the terminal was closed, a signal ends the program.
    let _ = ferrite_os::stdio::stdout().write_all(text.as_bytes());
}
