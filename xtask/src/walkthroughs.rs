//! Runs the user's walkthrough with the programs of the test suite: on loopback, and in containers.

use std::path::Path;
use std::process::Command;

use crate::error::Result;
use crate::run::run_visible;

/// The image of the walkthrough in containers. The user's own image has another tag.
const IMAGE: &str = "ferrite-etcd:test";

/// Runs the walkthrough on loopback.
///
/// # Errors
/// The walkthrough fails.
pub fn on_loopback(programs: &Path) -> Result<()> {
    walkthrough(programs, &["--loopback"])
}

/// Runs the walkthrough in containers.
///
/// # Errors
/// The walkthrough fails.
pub fn in_containers(programs: &Path) -> Result<()> {
    walkthrough(programs, &["--docker", "--build", "--image", IMAGE])
}

fn walkthrough(programs: &Path, options: &[&str]) -> Result<()> {
    run_visible(
        Command::new(programs.join("ferrite-dev"))
            .arg("walkthrough")
            .args(options)
            // The machine may be busy. A wait for the election timeout takes at least 900 ms.
            .args(["--leader-stop-limit=800", "--follower-limit=800"])
            .arg("--bin-dir")
            .arg(programs),
    )
}
