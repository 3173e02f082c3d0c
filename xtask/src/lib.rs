//! The commands of `cargo xtask`, for CI and contributors. See `CONTRIBUTING.md`.
//!
//! - [`check`]: formatting, lints and docs; [`check::fix`] applies the corrections.
//! - [`manifests`]: validates the Kubernetes manifests against the schemas of Kubernetes.
//! - [`deny`]: licences, bans and sources of the dependencies.
//! - [`suite`]: the whole test suite. [`test_programs`] builds it, [`oracle`] provides etcd's programs,
//!   [`clients`] and [`kubernetes`] those of other projects, [`walkthroughs`] runs the walkthrough, and [`rerun`] repeats
//!   a failed test.
//! - [`engine`]: the Docker engine, which CI installs and starts if it is missing.
//! - [`known_bugs`]: bugs injected into a copy of the source. A test must find each.
//! - [`package`]: the Debian package, the tar file and the container image.
//! - Used by these: [`run`] (child processes), [`setup`] (installing packages), [`tally`].
//!
//! `tests/tidy.rs` checks the house rules. Nothing here ships, and this crate does not know how a member works.

pub mod bench;
pub mod check;
pub mod clients;
pub mod deny;
pub mod engine;
pub mod error;
pub mod known_bugs;
pub mod kubernetes;
pub mod manifests;
pub mod oracle;
pub mod package;
pub mod quick_tier;
pub mod rerun;
pub mod run;
pub mod setup;
pub mod suite;
pub mod tally;
pub mod test_programs;
pub mod walkthroughs;

use std::path::{Path, PathBuf};

/// Returns the root of the source tree.
#[must_use]
pub fn root() -> PathBuf {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    here.parent().unwrap_or(here).to_owned()
}

/// Returns cargo's output directory.
#[must_use]
pub fn target_dir() -> PathBuf {
    match std::env::var_os("CARGO_TARGET_DIR") {
        Some(dir) => root().join(dir),
        None => root().join("target"),
    }
}

/// Whether this run is in CI, where skipped tests count as failures.
#[must_use]
pub fn in_ci() -> bool {
    std::env::var_os("CI").is_some_and(|value| !value.is_empty() && value != "false")
}
