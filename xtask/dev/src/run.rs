//! Runs other programs to completion, with a time limit, and returns their output.
//!
//! A program whose output is captured gets its own process group. A Ctrl-C in the terminal then reaches only this
//! program, which decides the order in which the others end. A program that prints to the terminal, such as a
//! build, stays in the same group and ends with it.

use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use ferrite_launch::{self as launch, Process};

use crate::error::{Error, Result};
use crate::sys;

/// The exit status and output of a program.
#[derive(Debug, Clone)]
pub struct RunOutput {
    /// It exited with status 0.
    pub ok: bool,
    /// Standard output.
    pub out: String,
    /// Standard error.
    pub err: String,
    /// Duration from start to exit.
    pub took: Duration,
}

impl RunOutput {
    /// Summarizes the result in one line, for reports.
    pub fn brief(&self) -> String {
        let text = format!("{} {}", self.out.trim(), self.err.trim());
        let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
        let end = if self.ok { "exit 0" } else { "failed" };
        format!(
            "{end} after {} ms: {}",
            self.took.as_millis(),
            cut(&text, 300)
        )
    }
}

/// Returns at most `limit` characters of a text, with an ellipsis if it was longer.
pub fn cut(text: &str, limit: usize) -> String {
    match text.char_indices().nth(limit) {
        Some((at, _)) => format!("{}…", &text[..at]),
        None => text.to_owned(),
    }
}

/// Runs a program to completion. After `limit` it is killed; `ok` is then false, and `err` says so.
///
/// # Errors
/// The program cannot be started.
pub fn run(command: &mut Command, limit: Duration) -> Result<RunOutput> {
    let begun = Instant::now();
    sys::prepare_child(command);
    let ended = launch::run(command.stdin(Stdio::null()).process_group(0), limit);
    let mut ended = ended.map_err(Error::io(format!("starting `{}`", describe(command))))?;
    if ended.status.is_none() {
        ended.stderr += &format!(" (killed after {} ms)", limit.as_millis());
    }
    Ok(RunOutput {
        ok: ended.code() == Some(0),
        out: ended.stdout,
        err: ended.stderr,
        took: begun.elapsed(),
    })
}

/// Starts a program that ends with the calling thread at the latest.
///
/// # Errors
/// It cannot be started.
pub fn spawn(command: &mut Command) -> Result<Process> {
    sys::prepare_child(command);
    let spawned = command.spawn().map(Process);
    spawned.map_err(Error::io(format!("starting `{}`", describe(command))))
}

/// Runs a program that prints to the terminal.
///
/// # Errors
/// It cannot be started, does not end within `limit`, or fails.
pub fn run_visibly(command: &mut Command, limit: Duration) -> Result<()> {
    let ended = spawn(command.stdin(Stdio::null()))?.end_within(limit);
    let problem = match ended.map_err(Error::io(describe(command)))? {
        Some(status) if status.success() => return Ok(()),
        Some(status) => format!("failed: {status}"),
        None => format!("did not end within {} s", limit.as_secs()),
    };
    Err(Error::msg(format!("`{}` {problem}", describe(command))))
}

/// Like [`run`], for a program that must succeed. Returns its standard output.
///
/// # Errors
/// It cannot be started, exceeds the time limit, or fails. The message contains its output.
pub fn run_checked(command: &mut Command, limit: Duration) -> Result<String> {
    let ended = run(command, limit)?;
    if ended.ok {
        Ok(ended.out)
    } else {
        Err(Error::msg(format!(
            "`{}`: {}",
            describe(command),
            ended.brief()
        )))
    }
}

/// Whether the program is installed and succeeds with these arguments.
pub fn succeeds(program: &str, args: &[&str]) -> bool {
    run(Command::new(program).args(args), Duration::from_secs(20)).is_ok_and(|ended| ended.ok)
}

/// Formats a command as in a shell.
pub fn describe(command: &Command) -> String {
    let words: Vec<_> = std::iter::once(command.get_program())
        .chain(command.get_args())
        .map(|word| word.to_string_lossy().into_owned())
        .collect();
    words.join(" ")
}
