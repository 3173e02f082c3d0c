//! A process that is not a member of a [`crate::Cluster`]: a proxy, or a server that a test starts by itself. It
//! ends with the test.

use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use ferrite_launch::{self as launch, Process};
use serde_json::Value;

use crate::{eventually, json_lines, wait_until};

/// A running program, and the file with its standard error.
#[derive(Debug)]
pub struct TestProcess {
    child: Process,
    log: PathBuf,
}

impl Drop for TestProcess {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("--- {}\n{}", self.log.display(), self.log());
        }
    }
}

impl TestProcess {
    /// Starts a program in the directory of its log, with no `ETCD*` variables but these, and waits until it logs
    /// that it is ready.
    ///
    /// # Panics
    /// If the program cannot be started, or is not ready in time.
    pub async fn start<S: AsRef<std::ffi::OsStr>>(
        program: &Path,
        arguments: &[S],
        variables: &[(&str, &str)],
        log: &Path,
        ready: &str,
    ) -> Self {
        let mut command = launch::command(program);
        if let Some(folder) = log.parent() {
            command.current_dir(folder);
        }
        let file = std::fs::File::create(log)
            .unwrap_or_else(|error| panic!("{} cannot be made: {error}", log.display()));
        let child = command
            .args(arguments)
            .envs(variables.iter().copied())
            .stdout(Stdio::null())
            .stderr(file)
            .spawn()
            .unwrap_or_else(|error| panic!("{} does not start: {error}", program.display()));
        let running = TestProcess {
            child: Process(child),
            log: log.to_owned(),
        };
        running.logs(ready).await;
        running
    }

    /// Everything logged so far.
    #[must_use]
    pub fn log(&self) -> String {
        launch::read_log(&self.log)
    }

    /// The log lines with this message.
    #[must_use]
    pub fn lines(&self, message: &str) -> Vec<Value> {
        let log = self.log();
        let lines = json_lines(&log);
        lines.filter(|line| line["msg"] == message).collect()
    }

    /// Waits until the log contains this text.
    ///
    /// # Panics
    /// If that takes too long.
    pub async fn logs(&self, text: &str) {
        wait_until(text, async || self.log().contains(text)).await;
    }

    /// Sends a signal to the process.
    ///
    /// # Panics
    /// If that fails.
    pub fn signal(&self, signal: i32) {
        self.child.signal(signal).expect("the process runs");
    }

    /// Sends SIGSTOP, which suspends the process until [`TestProcess::resume`].
    pub fn pause(&self) {
        self.child.suspend().expect("the process runs");
    }

    /// Sends SIGCONT.
    pub fn resume(&self) {
        self.signal(libc::SIGCONT);
    }

    /// Sends SIGTERM and waits for the process to end.
    ///
    /// # Panics
    /// If that takes longer than twenty seconds.
    pub async fn terminate(mut self) -> ExitStatus {
        self.signal(libc::SIGTERM);
        let child = std::cell::RefCell::new(&mut self.child);
        eventually("it ends", Duration::from_secs(20), async || {
            child
                .borrow_mut()
                .try_wait()
                .expect("a child can be waited for")
        })
        .await
    }
}
