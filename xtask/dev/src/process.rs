//! A long-running child process, such as a member, whose output lines are passed on as they arrive.
//!
//! It never outlives this program; see [`crate::sys::prepare_child`]. Spawn it from the main thread.

use std::io::{BufRead, BufReader, Read};
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::Instant;

use ferrite_launch::Process;

use crate::error::Result;
use crate::run;

/// Maximum length of a line in bytes. A longer one is passed on in parts.
const LINE_MAX: u64 = 1 << 20;

fn read_lines(from: impl Read + Send + 'static, log: LogCapture) {
    thread::spawn(move || {
        let mut from = BufReader::new(from);
        let mut line = Vec::new();
        loop {
            line.clear();
            match from.by_ref().take(LINE_MAX).read_until(b'\n', &mut line) {
                Ok(0) | Err(_) => return,
                Ok(_) => log.push(String::from_utf8_lossy(&line).trim_end_matches(['\n', '\r'])),
            }
        }
    });
}

/// The log lines of a member, each with its time of arrival.
#[derive(Debug, Clone, Default)]
pub struct LogCapture(Arc<Mutex<Vec<(Instant, String)>>>);

impl LogCapture {
    /// Starts a program, and stores every line of its standard output and standard error here.
    ///
    /// # Errors
    /// It cannot be started.
    pub fn spawn(&self, command: &mut Command) -> Result<Process> {
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut process = run::spawn(command.stdin(Stdio::null()).process_group(0))?;
        if let (Some(out), Some(err)) = (process.stdout.take(), process.stderr.take()) {
            read_lines(out, self.clone());
            read_lines(err, self.clone());
        }
        Ok(process)
    }

    /// Stores a line.
    pub fn push(&self, line: &str) {
        self.0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .push((Instant::now(), line.to_owned()));
    }

    /// Returns the times of the lines since `mark` for which `wanted` is true.
    pub fn times(&self, mark: Instant, wanted: impl Fn(&str) -> bool) -> Vec<Instant> {
        self.0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .iter()
            .filter(|(at, line)| *at >= mark && wanted(line))
            .map(|(at, _)| *at)
            .collect()
    }

    /// Returns the last lines, for an error report.
    pub fn tail(&self, count: usize) -> Vec<String> {
        let lines = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        lines
            .iter()
            .skip(lines.len().saturating_sub(count))
            .map(|(_, line)| line.clone())
            .collect()
    }
}
