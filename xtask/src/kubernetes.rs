//! Provides the API server and the controller manager of Kubernetes, for the test of `backup undo`.

use std::path::PathBuf;
use std::process::Command;

use crate::error::{Error, Result};
use crate::run::{run_visible, say, succeeds};
use crate::target_dir;

/// The variable that names the directory of the programs.
pub const VARIABLE: &str = "FERRITE_KUBERNETES_DIR";
/// The package of conda-forge. Building the programs from source would take longer than the whole suite.
const PACKAGE: &str = "kubernetes-server=1.34.3";
const PROGRAMS: [&str; 2] = ["kube-apiserver", "kube-controller-manager"];

/// Returns the directory in the variable or, without it, one into which the programs are installed.
///
/// # Errors
/// `micromamba` is not installed, or the package is not available.
pub fn programs() -> Result<PathBuf> {
    if let Some(given) = std::env::var_os(VARIABLE).filter(|given| !given.is_empty()) {
        return Ok(given.into());
    }
    let prefix = target_dir().join("kubernetes");
    let dir = prefix.join("bin");
    if PROGRAMS.iter().all(|name| dir.join(name).is_file()) {
        return Ok(dir);
    }
    if !succeeds("micromamba", &["--version"]) {
        return Err(Error::msg(format!(
            "install micromamba, or name their directory in {VARIABLE}"
        )));
    }
    say("installing the programs of Kubernetes into the build folder");
    // An interrupted installation may have left a part of them.
    let _ = std::fs::remove_dir_all(&prefix);
    run_visible(
        Command::new("micromamba")
            .args(["create", "--yes", "--quiet", "--channel", "conda-forge"])
            .arg("--prefix")
            .arg(&prefix)
            .arg(PACKAGE),
    )?;
    Ok(dir)
}
