//! Reads passwords without showing them on the terminal. The terminal's settings are always restored, also after
//! Ctrl-C.

use std::io::{self, Read};

use rustix::termios::{
    LocalModes, OptionalActions, SpecialCodeIndex, Termios, tcgetattr, tcsetattr,
};

use crate::console;
use crate::exit::{self, Failure};
use crate::go_text::decode_text;

/// Exit code that shells report for a program ended by Ctrl-C.
const INTERRUPTED: u8 = 130;

const CTRL_C: u8 = 0x03;
const CTRL_D: u8 = 0x04;
const BACKSPACE: u8 = 0x08;
const CTRL_U: u8 = 0x15;
const DELETE: u8 = 0x7f;

/// Disables the terminal's echo and its signal keys until this value is dropped.
struct NoEchoGuard {
    before: Termios,
}

impl NoEchoGuard {
    /// Returns `None` if standard input is not a terminal.
    fn new() -> Option<Self> {
        let before = tcgetattr(io::stdin()).ok()?;
        let mut quiet = before.clone();
        quiet
            .local_modes
            .remove(LocalModes::ECHO | LocalModes::ICANON | LocalModes::ISIG);
        quiet.special_codes[SpecialCodeIndex::VMIN] = 1;
        quiet.special_codes[SpecialCodeIndex::VTIME] = 0;
        tcsetattr(io::stdin(), OptionalActions::Now, &quiet).ok()?;
        Some(Self { before })
    }
}

impl Drop for NoEchoGuard {
    fn drop(&mut self) {
        // This fails only if the terminal was closed.
        let _ = tcsetattr(io::stdin(), OptionalActions::Now, &self.before);
    }
}

/// Asks a question and shows the answer while it is typed.
///
/// # Errors
/// Standard input cannot be read.
pub fn answer(question: &str) -> io::Result<String> {
    console::out(question.as_bytes());
    Ok(line(&mut console::unbuffered_stdin()?, false)?.unwrap_or_default())
}

/// Asks for a password.
///
/// # Errors
/// Standard input cannot be read, or Ctrl-C was pressed ([`io::ErrorKind::Interrupted`]).
pub fn password(question: &str) -> io::Result<String> {
    let hidden = NoEchoGuard::new();
    console::out(question.as_bytes());
    let line = line(&mut console::unbuffered_stdin()?, hidden.is_some());
    drop(hidden);
    console::out(b"\n");
    Ok(line?.unwrap_or_default())
}

/// Returns the failure for a prompt that was interrupted by Ctrl-C, or `None` for another error.
pub fn interrupted(error: &io::Error) -> Option<Failure> {
    (error.kind() == io::ErrorKind::Interrupted).then(|| Failure::silent(INTERRUPTED))
}

/// Asks for a new password twice.
pub fn new_password(user: &str) -> Result<String, Failure> {
    let ask = |question: String| {
        password(&question).map_err(|error| {
            interrupted(&error)
                .unwrap_or_else(|| Failure::args(format!("failed to ask password: {error}")))
        })
    };
    let first = ask(format!("Password of {user}: "))?;
    if first.is_empty() {
        return Err(Failure::args("empty password"));
    }
    let second = ask(format!("Type password of {user} again for confirmation: "))?;
    if first != second {
        return Err(Failure::args("given passwords are different"));
    }
    Ok(first)
}

/// Reads a password from standard input without a prompt: the whole first line, which may be empty.
pub fn piped_password() -> Result<String, Failure> {
    let failed =
        |why: String| Failure::new(exit::ERROR, format!("cannot read the password: {why}"));
    let read = console::unbuffered_stdin().and_then(|mut input| line(&mut input, false));
    let line = read.map_err(|error| failed(error.to_string()))?;
    line.ok_or_else(|| failed("standard input is empty".into()))
}

/// Reads a line; `None` if the input has ended before it. With `keys`, the input consists of single key presses on a terminal.
fn line(input: &mut dyn Read, keys: bool) -> io::Result<Option<String>> {
    let mut line = Vec::new();
    let mut one = [0];
    loop {
        if input.read(&mut one)? == 0 {
            if line.is_empty() {
                return Ok(None);
            }
            break;
        }
        match one[0] {
            // In UTF-16, this byte can be half of any character.
            b'\n' if !matches!(line[..], [0xfe | 0xff, ..]) => break,
            CTRL_C if keys => return Err(io::ErrorKind::Interrupted.into()),
            CTRL_D if keys => break,
            CTRL_U if keys => line.clear(),
            BACKSPACE | DELETE if keys => {
                // Remove a whole UTF-8 character: continuation bytes begin with the bits 10.
                while line.pop().is_some_and(|byte: u8| byte & 0xc0 == 0x80) {}
            }
            byte => line.push(byte),
        }
    }
    let text = decode_text(&line).map_err(io::Error::other)?;
    let first = text.split('\n').next().unwrap_or_default();
    Ok(Some(first.strip_suffix('\r').unwrap_or(first).to_owned()))
}

#[cfg(test)]
mod tests {
    use super::line;

    #[test]
    fn prompts_read_typed_and_piped_lines() {
        let read = |text: &str, keys| line(&mut text.as_bytes(), keys).ok().flatten();
        assert_eq!(
            read("pass word\r\nnext", false).as_deref(),
            Some("pass word")
        );
        assert_eq!(read("\u{feff}a\n", false).as_deref(), Some("a"));
        let utf16 = "\u{feff}a上b\r\n".encode_utf16().flat_map(u16::to_le_bytes);
        let decoded = line(&mut &Vec::from_iter(utf16)[..], false).unwrap();
        assert_eq!(decoded.as_deref(), Some("a上b"));
        assert!(line(&mut &b"caf\xe9\n"[..], false).is_err());
        assert_eq!(read("\n", false).as_deref(), Some(""));
        assert_eq!(read("", false), None);
        assert_eq!(read("ab\u{7f}cé\u{8}d\n", true).as_deref(), Some("acd"));
        assert_eq!(read("ab\u{15}c\u{4}d", true).as_deref(), Some("c"));
        assert_eq!(read("ab\u{3}", true), None);
        assert_eq!(read("a\u{3}b", false).as_deref(), Some("a\u{3}b"));
    }
}
