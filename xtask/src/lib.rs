//! The commands of `cargo xtask`, for CI and contributors. See `CONTRIBUTING.md`.
//!
//! - [`check`]: formatting, lints and docs; [`check::fix`] applies the corrections.
//! - [`manifests`]: renders the Kubernetes manifests from the chart, and validates them.
//! - [`dependencies`]: licences, bans, sources and advisories of the dependencies.
//! - [`suite`]: runs tests. [`quick_tier`] lists the quick ones, and [`walkthroughs`] runs the walkthrough.
//! - [`needs`]: what tests need. [`oracle`] provides etcd's programs, [`previous`] the previous release, and [`clients`]
//!   and [`kubernetes`] those of other projects.
//! - [`engine`]: the Docker engine, which CI installs and starts if it is missing.
//! - [`known_bugs`]: bugs injected into a copy of the source. A test must find each.
//! - [`package`]: the Debian package, the tar file and the container image, for an [`architecture`]. [`release`] makes all.
//! - [`cross`]: checks arm64 and macOS.
//! - Used by these: [`run`] (child processes), [`setup`] (installing packages), [`tools`] (downloaded programs).
//!
//! `tests/tidy.rs` checks the house rules. Nothing here ships, and this crate does not know how a member works.

pub mod architecture;
pub mod bench;
pub mod check;
pub mod clients;
pub mod cross;
pub mod dependencies;
pub mod engine;
pub mod error;
pub mod known_bugs;
pub mod kubernetes;
pub mod manifests;
pub mod needs;
pub mod node_tools;
pub mod oracle;
pub mod package;
pub mod previous;
pub mod quick_tier;
pub mod release;
pub mod run;
pub mod setup;
pub mod suite;
pub mod tools;
pub mod walkthroughs;

use std::path::{Path, PathBuf};

/// The options of cargo that select all packages but the one for `cargo install`, which repeats the programs of others.
pub const WORKSPACE: [&str; 3] = ["--workspace", "--exclude", "ferrite"];

/// The profile of everything that the suite builds, except for the quick tier and the simulator with injected bugs.
pub const PROFILE: &str = "suite";

/// The features of everything that the suite builds. Tests stop members at exact points; packages are built without this.
pub const FEATURES: &str = "ferrite-server/failpoints";

/// Returns the root of the source tree. The tests of these commands name a small workspace in `XTASK_ROOT`.
#[must_use]
pub fn root() -> PathBuf {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    variable("XTASK_ROOT").unwrap_or_else(|| here.parent().unwrap_or(here).to_owned())
}

/// Returns the value of an environment variable. An empty one counts as unset.
#[must_use]
pub fn variable(name: &str) -> Option<PathBuf> {
    let value = std::env::var_os(name).filter(|value| !value.is_empty());
    value.map(PathBuf::from)
}

/// Returns cargo's output directory.
#[must_use]
pub fn target_dir() -> PathBuf {
    match std::env::var_os("CARGO_TARGET_DIR") {
        Some(dir) => root().join(dir),
        None => root().join("target"),
    }
}

/// Whether this run is in CI, which installs what tests need.
#[must_use]
pub fn in_ci() -> bool {
    std::env::var_os("CI").is_some_and(|value| !value.is_empty() && value != "false")
}
