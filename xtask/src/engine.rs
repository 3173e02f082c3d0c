//! The Docker engine for tests in containers. CI installs and starts one if it is missing. On a contributor's
//! machine, the tests use a running engine or are skipped.

use std::fs::File;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use crate::error::{Error, Result};
use crate::run::{say, succeeds};
use crate::{setup, target_dir};

/// Time limit for the start.
const START_LIMIT: Duration = Duration::from_secs(60);

/// Time limit for stopping the containers and the engine.
const STOP_LIMIT: Duration = Duration::from_secs(20);

/// Number of lines of the engine's log to show after a failed start.
const LOG_LINES: usize = 20;

/// An engine that this process has started. Dropping it stops the engine.
#[derive(Debug)]
pub struct Engine(Child);

/// Whether a Docker engine responds on this machine.
#[must_use]
pub fn is_running() -> bool {
    succeeds("docker", &["version", "--format", "{{.Server.Version}}"])
}

/// Returns the Debian packages that the tests need besides the engine, and that are missing.
#[must_use]
pub fn missing_packages() -> Vec<&'static str> {
    let has_compose =
        succeeds("docker", &["compose", "version"]) || succeeds("docker-compose", &["version"]);
    // debootstrap makes a base image where no image registry is reached.
    let has_base = succeeds("debootstrap", &["--version"])
        || ["debian:bookworm-slim", "ferrite-base:bookworm"]
            .iter()
            .any(|image| succeeds("docker", &["image", "inspect", image]));
    let packages = [("docker-compose", has_compose), ("debootstrap", has_base)];
    let missing = packages.into_iter().filter(|(_, is_present)| !is_present);
    missing.map(|(name, _)| name).collect()
}

/// Installs the engine if it is missing, starts it and waits until it responds.
///
/// # Errors
/// The packages cannot be installed, or the engine does not respond in time. The error contains the end of
/// its log.
pub fn start() -> Result<Engine> {
    if !succeeds("dockerd", &["--version"]) {
        setup::packages(&["docker.io"])?;
    }
    let path = log_path();
    let log = File::create(&path).map_err(Error::io(path.display()))?;
    let errors = log.try_clone().map_err(Error::io(path.display()))?;
    say("starting dockerd");
    let child = Command::new("dockerd")
        .stdin(Stdio::null())
        .stdout(log)
        .stderr(errors)
        .spawn()
        .map_err(Error::io("cannot run dockerd"))?;
    let mut engine = Engine(child);
    let start = Instant::now();
    while !is_running() {
        let ended = engine.0.try_wait().map_err(Error::io("dockerd"))?;
        if ended.is_some() || start.elapsed() > START_LIMIT {
            return Err(Error::msg(format!(
                "dockerd does not answer; its log ends with\n{}",
                log_end()
            )));
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    Ok(engine)
}

fn log_path() -> PathBuf {
    target_dir().join("dockerd.log")
}

fn log_end() -> String {
    let text = std::fs::read(log_path()).unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(LOG_LINES)..].join("\n")
}

impl Drop for Engine {
    fn drop(&mut self) {
        // After SIGTERM, the engine unmounts its layers and stops its containers and containerd.
        let _ = Command::new("kill").arg(self.0.id().to_string()).status();
        let start = Instant::now();
        while let Ok(None) = self.0.try_wait() {
            if start.elapsed() > STOP_LIMIT {
                let _ = self.0.kill();
                let _ = self.0.wait();
                return;
            }
            std::thread::sleep(Duration::from_millis(100));
        }
    }
}
