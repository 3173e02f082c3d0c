//! Runs child processes.

use std::io::Write;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Instant;

use crate::error::{Error, Result};
use crate::root;

/// Prints a line as it is.
pub fn print(text: &str) {
    // A closed pipe is not an error.
    let _ = writeln!(std::io::stdout(), "{text}");
}

/// Prints a message of xtask.
pub fn say(words: &str) {
    print(&format!("xtask: {words}"));
}

/// Returns the path of a program in `PATH`.
#[must_use]
pub fn on_path(program: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path)
        .map(|dir| dir.join(program))
        .find(|path| path.is_file())
}

/// Returns a cargo command for the root of the tree.
#[must_use]
pub fn cargo() -> Command {
    let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    command.current_dir(root());
    command
}

/// Runs a command that prints to the terminal.
///
/// # Errors
/// It cannot be started, or fails.
pub fn run_visible(command: &mut Command) -> Result<()> {
    let line = line_of(command);
    say(&line);
    let start = Instant::now();
    let status = command
        .stdin(Stdio::null())
        .status()
        .map_err(Error::io(format!("cannot run {line}")))?;
    say(&format!("{:.0} s", start.elapsed().as_secs_f64()));
    if status.success() {
        Ok(())
    } else {
        Err(Error::msg(format!("{line}: {status}")))
    }
}

/// Runs a tool and returns its output.
///
/// # Errors
/// It is missing or fails. The error contains its messages.
pub fn output(command: &mut Command) -> Result<String> {
    let line = line_of(command);
    let ended = command
        .stdin(Stdio::null())
        .output()
        .map_err(Error::io(format!("cannot run {line}")))?;
    if !ended.status.success() {
        let why = String::from_utf8_lossy(&ended.stderr);
        return Err(Error::msg(format!(
            "{line}: {}: {}",
            ended.status,
            why.trim()
        )));
    }
    Ok(String::from_utf8_lossy(&ended.stdout).into_owned())
}

/// Whether the program is installed and succeeds with these arguments. Its output is discarded.
#[must_use]
pub fn succeeds(program: &str, words: &[&str]) -> bool {
    Command::new(program)
        .args(words)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status()
        .is_ok_and(|status| status.success())
}

/// Formats a command as in a shell.
#[must_use]
pub fn line_of(command: &Command) -> String {
    let program = std::path::Path::new(command.get_program());
    let mut line = program
        .file_name()
        .unwrap_or(command.get_program())
        .to_string_lossy()
        .into_owned();
    for word in command.get_args() {
        line.push(' ');
        line.push_str(&word.to_string_lossy());
    }
    line
}
