//! Finds or builds the programs.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use crate::error::{Error, Result};
use crate::report::say;
use crate::run;

/// The three programs of the project.
pub const PROGRAMS: [&str; 3] = ["etcd", "etcdctl", "etcdutl"];

/// Time limit for a complete build on a slow machine.
const BUILD_LIMIT: Duration = Duration::from_secs(3600);

/// Returns the root of the workspace that contains this crate.
///
/// # Errors
/// Neither cargo's variables nor the current directory lead to the source tree.
pub fn root() -> Result<PathBuf> {
    let from_cargo = std::env::var_os("CARGO_MANIFEST_DIR").map(PathBuf::from);
    let here = std::env::current_dir().ok();
    for start in from_cargo.into_iter().chain(here) {
        for dir in start.ancestors() {
            if dir.join("xtask/dev/Cargo.toml").is_file()
                && dir.join("docker-compose.yml").is_file()
            {
                return Ok(dir.to_owned());
            }
        }
    }
    Err(Error::msg(
        "this command works inside the source tree: change to the clone's folder and try again",
    ))
}

/// Returns cargo's output directory for the tree at `root`.
pub fn target_dir(root: &Path) -> PathBuf {
    match std::env::var_os("CARGO_TARGET_DIR") {
        Some(dir) => root.join(dir),
        None => root.join("target"),
    }
}

/// The profile for building the programs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Profile {
    /// The profile of the packages.
    Release,
    /// A faster build, for `cargo cluster`.
    Cluster,
}

impl Profile {
    fn name(self) -> &'static str {
        match self {
            Profile::Release => "release",
            Profile::Cluster => "cluster",
        }
    }
}

/// Returns the directory with the programs: `given`, or else the build of this tree, which cargo brings up to date.
///
/// # Errors
/// A program is missing in the given directory, or the build fails.
pub fn locate(given: Option<&Path>, profile: Profile) -> Result<PathBuf> {
    let dir = match given {
        Some(dir) => std::path::absolute(dir).map_err(Error::io(dir.display()))?,
        None => {
            let root = root()?;
            build(&root, profile)?;
            target_dir(&root).join(profile.name())
        }
    };
    for program in PROGRAMS {
        if !dir.join(program).is_file() {
            return Err(Error::msg(format!(
                "no program {program} in {}: name the directory with the three programs with --bin-dir",
                dir.display()
            )));
        }
    }
    Ok(dir)
}

/// Builds the three programs.
fn build(root: &Path, profile: Profile) -> Result<()> {
    let program = target_dir(root).join(profile.name()).join(PROGRAMS[0]);
    if !program.exists() {
        let first = match profile {
            Profile::Release => "several minutes",
            Profile::Cluster => "a few minutes on two cores",
        };
        say(&format!(
            "building etcd, etcdctl and etcdutl: the first build takes {first}, later ones seconds …"
        ));
    }
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut command = Command::new(cargo);
    command
        .current_dir(root)
        .args(["build", "--locked", "--bins", "--profile", profile.name()]);
    for package in ["ferrite-server", "ferrite-ctl", "ferrite-utl"] {
        command.args(["--package", package]);
    }
    if profile == Profile::Cluster {
        // Omit backups to buckets, because they need half as many crates as everything else.
        command.arg("--no-default-features");
    }
    run::run_visibly(&mut command, BUILD_LIMIT)
}
