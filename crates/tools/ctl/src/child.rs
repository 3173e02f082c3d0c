//! Runs commands for the user of etcdctl and describes their failures in Go's wording.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, ExitStatus, Stdio};

use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::exit;
use crate::go_text::quote;

/// Why a command failed.
#[derive(Debug)]
pub struct Failed {
    /// Go's text for the failure.
    pub text: String,
    /// The exit code that etcdctl returns for this failure.
    pub code: u8,
}

/// A command that has started, without standard input.
pub struct Child {
    process: std::process::Child,
    /// Receives SIGCHLD.
    changes: Signal,
}

impl From<std::io::Error> for Failed {
    fn from(error: std::io::Error) -> Self {
        Failed {
            text: error.to_string(),
            code: exit::ERROR,
        }
    }
}

impl Child {
    /// Starts a command with these additional environment variables. `prepare` can change how it is started.
    ///
    /// # Errors
    /// The command could not be started.
    pub fn start(
        words: &[Vec<u8>],
        variables: Vec<(&'static str, String)>,
        prepare: impl FnOnce(&mut Command),
    ) -> Result<Self, Failed> {
        let failed = |text: String| Failed {
            text,
            code: exit::ERROR,
        };
        let Some((program, arguments)) = words.split_first() else {
            return Err(failed("exec: no command".to_owned()));
        };
        let mut command = Command::new(OsString::from_vec(program.clone()));
        command
            .args(arguments.iter().cloned().map(OsString::from_vec))
            .envs(variables)
            .stdin(Stdio::null());
        prepare(&mut command);
        let changes = signal(SignalKind::child())?;
        let process = command
            .spawn()
            .map_err(|error| failed(unstarted(program, &error)))?;
        Ok(Child { process, changes })
    }

    /// The ID of the process. No other process gets it before [`Child::wait`] has returned.
    pub fn id(&self) -> u32 {
        self.process.id()
    }

    /// Waits until the command exits. This method is cancel safe.
    ///
    /// # Errors
    /// The command did not succeed.
    pub async fn wait(&mut self) -> Result<(), Failed> {
        loop {
            match self.process.try_wait()? {
                Some(status) if status.success() => return Ok(()),
                Some(status) => {
                    return Err(Failed {
                        text: describe(status),
                        code: status.code().map_or(u8::MAX, |code| (code & 0xff) as u8),
                    });
                }
                None => self.changes.recv().await,
            };
        }
    }
}

/// Runs a command as a [`Child`], and waits until it exits.
///
/// # Errors
/// The command could not be started or did not succeed.
pub async fn run(words: &[Vec<u8>], variables: Vec<(&'static str, String)>) -> Result<(), Failed> {
    Child::start(words, variables, |_| {})?.wait().await
}

fn unstarted(program: &[u8], error: &std::io::Error) -> String {
    let name = String::from_utf8_lossy(program);
    let reason = match error.kind() {
        std::io::ErrorKind::NotFound if !program.contains(&b'/') => {
            return format!(
                "exec: {}: executable file not found in $PATH",
                quote(program)
            );
        }
        std::io::ErrorKind::NotFound => "no such file or directory".to_owned(),
        std::io::ErrorKind::PermissionDenied => "permission denied".to_owned(),
        _ => error.to_string(),
    };
    format!("fork/exec {name}: {reason}")
}

fn describe(status: ExitStatus) -> String {
    let Some(signal) = status.signal() else {
        return format!("exit status {}", status.code().unwrap_or_default());
    };
    let name = match signal {
        1 => "hangup",
        2 => "interrupt",
        3 => "quit",
        4 => "illegal instruction",
        5 => "trace/breakpoint trap",
        6 => "aborted",
        7 => "bus error",
        8 => "floating point exception",
        9 => "killed",
        10 => "user defined signal 1",
        11 => "segmentation fault",
        12 => "user defined signal 2",
        13 => "broken pipe",
        14 => "alarm clock",
        15 => "terminated",
        other => return format!("signal: signal {other}"),
    };
    let core = if status.core_dumped() {
        " (core dumped)"
    } else {
        ""
    };
    format!("signal: {name}{core}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_statuses_are_formatted_as_in_go() {
        for (raw, text) in [
            (3 << 8, "exit status 3"),
            (9, "signal: killed"),
            (11 | 0x80, "signal: segmentation fault (core dumped)"),
            (34, "signal: signal 34"),
        ] {
            assert_eq!(describe(ExitStatus::from_raw(raw)), text);
        }
        let missing = std::io::Error::from(std::io::ErrorKind::NotFound);
        assert_eq!(
            unstarted(b"nosuch", &missing),
            "exec: \"nosuch\": executable file not found in $PATH"
        );
        assert_eq!(
            unstarted(b"./nosuch", &missing),
            "fork/exec ./nosuch: no such file or directory"
        );
    }
}
