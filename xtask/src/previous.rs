//! Builds `etcd` of the previous release of Ferrite from this repository's history, for the long tests of upgrades.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::error::{Error, Result};
use crate::run::{cargo, output, run_visible};
use crate::{FEATURES, PROFILE, root, target_dir};

/// The variable that names the program.
pub const VARIABLE: &str = "FERRITE_PREVIOUS";
/// The commit of Ferrite 0.4.0, from which a running cluster must be able to upgrade.
pub const COMMIT: &str = "7d34ac74";
/// Where the program is kept, in cargo's output directory.
pub const PROGRAM: &str = "previous/7d34ac74/etcd";

/// The name of the program while it is built. With its own name, it would replace the program under test.
const BUILT_NAME: &str = "etcd-previous";

/// Builds the program if it is missing, and returns its path.
///
/// # Errors
/// The clone lacks the commit, or the build fails.
pub fn program() -> Result<PathBuf> {
    let program = target_dir().join(PROGRAM);
    if program.is_file() {
        return Ok(program);
    }
    let source = program.with_file_name("source");
    check_out(COMMIT, &source)?;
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
            .args(["--features", FEATURES, "--test", "tidy"])
            .args(["--bin", BUILT_NAME, "--target-dir"])
            .arg(target_dir())
            .env("CARGO_INCREMENTAL", "0")
            // A wrapper gives the crates of this source other file names. With the same version, they would replace the current ones.
            .env("RUSTC_WORKSPACE_WRAPPER", "env")
            .env("FERRITE_GIT_SHA", COMMIT),
    )?;
    let built = target_dir().join(PROFILE).join(BUILT_NAME);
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
