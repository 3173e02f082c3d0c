//! Builds `etcd` of earlier versions of Ferrite from this repository's history, for the tests of upgrades.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::error::{Error, Result};
use crate::run::{cargo, output, run_visible};
use crate::{FEATURES, PROFILE, root, target_dir};

/// An earlier version of Ferrite.
#[derive(Debug, Clone, Copy)]
pub struct Version {
    /// The variable that names its program.
    pub variable: &'static str,
    /// Where the program is kept, in cargo's output directory.
    pub program: &'static str,
    /// Its commit in this repository.
    pub commit: &'static str,
}

/// The oldest commit from which a running cluster must be able to upgrade. It calls itself 0.1.0.
pub const V0_1: Version = Version {
    variable: "FERRITE_PREVIOUS",
    program: "previous/230fe64/etcd",
    commit: "230fe64",
};

/// Version 0.2.0, whose members must be able to heal during an upgrade.
pub const V0_2: Version = Version {
    variable: "FERRITE_0_2",
    program: "previous/bd517cd0/etcd",
    commit: "bd517cd0",
};

/// Version 0.3.0, the first with a witness. The driver of faults must find the writes that it withholds from a member of etcd.
pub const V0_3: Version = Version {
    variable: "FERRITE_0_3",
    program: "previous/398f8428/etcd",
    commit: "398f8428",
};

/// The name of the program while it is built. With its own name, it would replace the program under test.
const BUILT_NAME: &str = "etcd-previous";

/// Builds the program if it is missing, and returns its path.
///
/// # Errors
/// The clone lacks the commit, or the build fails.
pub fn program(version: Version) -> Result<PathBuf> {
    let program = target_dir().join(version.program);
    if program.is_file() {
        return Ok(program);
    }
    let source = program.with_file_name("source");
    check_out(version.commit, &source)?;
    edit(&source.join("crates/server/Cargo.toml"), |text| {
        text.replace("name = \"etcd\"", &format!("name = \"{BUILT_NAME}\""))
    })?;
    edit(&source.join("Cargo.toml"), without_own_optimisation)?;
    // The same profile and features as the suite, so that cargo reuses the libraries that both versions have. Selecting a
    // test adds the features of the development dependencies.
    run_visible(
        cargo()
            .current_dir(&source)
            .args(["build", "--locked", "--workspace", "--profile", PROFILE])
            .args(["--features", FEATURES, "--test", "rules"])
            .args(["--bin", BUILT_NAME, "--target-dir"])
            .arg(target_dir())
            .env("CARGO_INCREMENTAL", "0")
            // A wrapper gives the crates of this source other file names. With the same version, they would replace the current ones.
            .env("RUSTC_WORKSPACE_WRAPPER", "env")
            .env("FERRITE_GIT_SHA", version.commit),
    )?;
    let built = target_dir().join(PROFILE).join(BUILT_NAME);
    // Its manifest lies beside it.
    let manifest = program.with_extension("yaml");
    std::fs::rename(source.join("deploy/kubernetes/etcd.yaml"), &manifest)
        .map_err(Error::io(manifest.display()))?;
    std::fs::rename(built, &program).map_err(Error::io(program.display()))?;
    std::fs::remove_dir_all(&source).map_err(Error::io(source.display()))?;
    Ok(program)
}

/// Whether this clone has the commit. A shallow one may lack it.
#[must_use]
pub fn is_in_clone(commit: &str) -> bool {
    let mut git = Command::new("git");
    output(git.args(["cat-file", "-e", commit]).current_dir(root())).is_ok()
}

fn check_out(commit: &str, dir: &Path) -> Result<()> {
    // An interrupted build leaves its source.
    let _ = std::fs::remove_dir_all(dir);
    std::fs::create_dir_all(dir).map_err(Error::io(dir.display()))?;
    let tar = dir.join("source.tar");
    let mut archive = Command::new("git");
    archive.args(["archive", commit, "--output"]).arg(&tar);
    output(archive.current_dir(root())).map_err(|why| {
        Error::msg(format!(
            "{why}; a shallow clone needs `git fetch --unshallow`"
        ))
    })?;
    // Cargo compares times. With those of the commit, it would take the crates of another version for up to date.
    output(Command::new("tar").arg("-xmf").arg(&tar).arg("-C").arg(dir)).map(drop)
}

fn edit(file: &Path, change: impl FnOnce(&str) -> String) -> Result<()> {
    let text = std::fs::read_to_string(file).map_err(Error::io(file.display()))?;
    std::fs::write(file, change(&text)).map_err(Error::io(file.display()))
}

/// Removes the settings that optimise Ferrite's crates: that would take longer than the tests run.
fn without_own_optimisation(manifest: &str) -> String {
    let optimises = |line: &str| line.starts_with("ferrite-") && line.contains("opt-level");
    let kept: Vec<&str> = manifest.lines().filter(|line| !optimises(line)).collect();
    kept.join("\n")
}
