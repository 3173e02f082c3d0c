//! Keys from standard input, one at a time, without line editing and echo. The terminal's mode is restored at the end.

use std::io::{self, IsTerminal as _, Read as _};

use rustix::termios::{
    LocalModes, OptionalActions, SpecialCodeIndex, Termios, tcgetattr, tcsetattr,
};
use tokio::sync::mpsc;

/// Ctrl-C, if the terminal does not turn it into a signal.
pub const CTRL_C: u8 = 0x03;

/// Reads keys until it is dropped.
pub struct KeyInput {
    /// The terminal's original mode; `None` if standard input is not a terminal.
    before: Option<Termios>,
    keys: mpsc::Receiver<u8>,
    /// Keeps the channel open after the end of the input.
    _sender: mpsc::Sender<u8>,
}

impl KeyInput {
    /// Starts reading. Keys from a pipe or a file are read only with `piped`.
    pub fn open(piped: bool) -> Self {
        let (sender, keys) = mpsc::channel(16);
        let before = tcgetattr(io::stdin())
            .ok()
            .filter(|_| io::stdin().is_terminal());
        let input = KeyInput {
            before,
            keys,
            _sender: sender.clone(),
        };
        input.set_mode();
        if piped || input.before.is_some() {
            // This thread runs until the program exits, because a blocking read cannot be interrupted.
            std::thread::spawn(move || {
                let mut key = [0];
                while let Ok(1) = crate::console::stdin().read(&mut key) {
                    if sender.blocking_send(key[0]).is_err() {
                        return;
                    }
                }
            });
        }
        input
    }

    /// Disables line editing and echo. Needed again after the shell has used the terminal.
    pub fn set_mode(&self) {
        if let Some(before) = &self.before {
            let mut raw = before.clone();
            raw.local_modes
                .remove(LocalModes::ECHO | LocalModes::ICANON);
            raw.special_codes[SpecialCodeIndex::VMIN] = 1;
            raw.special_codes[SpecialCodeIndex::VTIME] = 0;
            // This fails only if the terminal was closed.
            let _ = tcsetattr(io::stdin(), OptionalActions::Now, &raw);
        }
    }

    /// Waits for the next key.
    pub async fn next(&mut self) -> Option<u8> {
        self.keys.recv().await
    }
}

impl Drop for KeyInput {
    fn drop(&mut self) {
        if let Some(before) = &self.before {
            // This fails only if the terminal was closed.
            let _ = tcsetattr(io::stdin(), OptionalActions::Now, before);
        }
    }
}
