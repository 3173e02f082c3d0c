//! Provides the servers of Kubernetes and kubeadm, for the tests of `backup undo` and those on a kubelet.

use std::path::PathBuf;

use crate::error::Result;
use crate::{setup, target_dir};

/// The variable that names the directory of the programs.
pub const VARIABLE: &str = "FERRITE_KUBERNETES_DIR";
/// The package of conda-forge. Building the programs from source would take longer than the whole suite.
const PACKAGE: &str = "kubernetes-server=1.34.3";
const PROGRAMS: [&str; 2] = ["kube-apiserver", "kube-controller-manager"];

/// Where the programs are installed, in cargo's output directory.
pub const DIR: &str = "kubernetes/bin";

/// Installs the programs if they are missing, and returns their directory.
///
/// # Errors
/// `micromamba` is not installed, or the package is not available.
pub fn programs() -> Result<PathBuf> {
    let dir = target_dir().join(DIR);
    if !PROGRAMS.iter().all(|name| dir.join(name).is_file()) {
        setup::conda(PACKAGE, &target_dir().join("kubernetes"))?;
    }
    Ok(dir)
}
