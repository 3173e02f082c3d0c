//! Containers for tests.

use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use ferrite_dev::{docker, image};

/// Returns the image of a minimal Debian. The first test makes it while others wait.
pub fn base_image() -> String {
    docker::engine().unwrap_or_else(|why| panic!("this test needs docker: {why}"));
    let _lock = ferrite_testkit::lock_file(env!("CARGO_TARGET_TMPDIR"), "base-image");
    image::base(&xtask::root(), None).unwrap_or_else(|why| panic!("no base image: {why}"))
}

/// The time limit of a command in a container, on a busy machine.
const LIMIT: Duration = Duration::from_secs(60);

/// Runs a command that must succeed, and returns what it has printed.
pub fn output(command: &mut Command) -> String {
    let ended = command.stdin(Stdio::null()).output();
    let ended = ended.unwrap_or_else(|why| panic!("{command:?}: {why}"));
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    assert!(
        ended.status.success(),
        "{command:?}: {}: {}{}",
        ended.status,
        text(&ended.stdout),
        text(&ended.stderr)
    );
    text(&ended.stdout)
}

/// A Debian container, removed when this is dropped.
pub struct Debian(pub String);

impl Debian {
    /// Runs a command with these options of `docker run`.
    pub fn start(options: &[&str], command: &[&str]) -> Self {
        let mut run = Command::new("docker");
        run.args(["run", "--detach", "--rm"]).args(options);
        run.arg(base_image()).args(command);
        Self(output(&mut run).trim().to_owned())
    }

    pub fn sh(&self, script: &str) -> String {
        output(Command::new("docker").args(["exec", &self.0, "/bin/sh", "-ec", script]))
    }

    /// Repeats the script until it succeeds.
    pub fn wait(&self, script: &str) -> String {
        let start = Instant::now();
        loop {
            let mut exec = Command::new("docker");
            exec.args(["exec", &self.0, "/bin/sh", "-ec", script]);
            let ended = exec.output().expect("docker runs");
            if ended.status.success() {
                return String::from_utf8_lossy(&ended.stdout).into_owned();
            }
            let why = String::from_utf8_lossy(&ended.stderr).into_owned();
            assert!(start.elapsed() < LIMIT, "{script}: {why}");
            std::thread::sleep(Duration::from_millis(100));
        }
    }
}

impl Drop for Debian {
    fn drop(&mut self) {
        let mut remove = Command::new("docker");
        let _ = remove
            .args(["rm", "--force", &self.0])
            .stdout(Stdio::null())
            .status();
    }
}
