//! Runs the user's walkthrough as a part of the test suite: on loopback and, if a Docker engine responds, in containers.

use std::path::Path;
use std::process::Command;

use crate::error::Result;
use crate::run::{run_visible, say, succeeds};
use crate::tally::Tally;
use crate::{engine, setup};

/// The image of the walkthrough in containers. The user's own image has another tag.
const IMAGE: &str = "ferrite-etcd:test";

/// Runs the walkthrough on loopback with the programs in this directory, and counts it as one test.
pub fn on_loopback(programs: &Path, tally: &mut Tally) {
    let mut loopback = Command::new(programs.join("ferrite-dev"));
    loopback.args(["walkthrough", "--loopback", "--bin-dir"]);
    tally.step(passes(loopback.arg(programs)));
}

/// The same in containers.
pub fn in_containers(programs: &Path, tally: &mut Tally) {
    if !engine::is_running() {
        let reason = "the walkthrough in containers: no Docker engine answers on this machine";
        return tally.skip(reason);
    }
    if let Err(why) = docker_needs() {
        say(&why.to_string());
        return tally.step(false);
    }
    let mut docker = Command::new(programs.join("ferrite-dev"));
    docker.args([
        "walkthrough",
        "--docker",
        "--build",
        "--image",
        IMAGE,
        "--bin-dir",
    ]);
    tally.step(passes(docker.arg(programs)));
}

fn passes(command: &mut Command) -> bool {
    match run_visible(command) {
        Ok(()) => true,
        Err(why) => {
            say(&format!("FAILED: {why}"));
            false
        }
    }
}

/// A Compose, and the tool that makes a base image where no image registry is reached.
fn docker_needs() -> Result<()> {
    if !succeeds("docker", &["compose", "version"]) && !succeeds("docker-compose", &["version"]) {
        setup::packages(&["docker-compose"])?;
    }
    let base = ["debian:bookworm-slim", "ferrite-base:bookworm"];
    let here = base
        .iter()
        .any(|image| succeeds("docker", &["image", "inspect", image]));
    if !here && !succeeds("debootstrap", &["--version"]) {
        setup::packages(&["debootstrap"])?;
    }
    Ok(())
}
