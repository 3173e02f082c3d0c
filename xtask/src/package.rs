//! Makes packages of the three programs: a Debian package, a tar file, and a container image.
//!
//! All packages contain the same build of the programs, so that the tested one is the one that ships. Their
//! contents depend only on the source and the programs, and contain no path, user or time of the build machine.
//! Nothing here installs a package.

pub mod build;
pub mod deb;
pub mod man;
pub mod notices;
pub mod oci;
pub mod release;
pub mod stage;
pub mod tarball;

use std::path::PathBuf;

use crate::architecture::Architecture;
use crate::error::{Error, Result};
use crate::run::say;
use crate::target_dir;
use release::Release;

/// The kinds of packages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// `ferrite-etcd_<version>_<architecture>.deb`.
    Deb,
    /// `ferrite-<version>-linux-<architecture>.tar.gz`.
    Tar,
    /// `ferrite-etcd-<version>-oci.tar` or `…-arm64-oci.tar`, and the image in this machine's Docker engine.
    Image,
}

/// Options for making packages.
#[derive(Debug, Clone, Default)]
pub struct Options {
    /// The processor of the programs.
    pub architecture: Architecture,
    /// Directory with `etcd`, `etcdctl` and `etcdutl`; `None` makes a release build.
    pub bin_dir: Option<PathBuf>,
    /// Link the system's libraries statically, so that the programs run on every Linux.
    pub static_linking: bool,
    /// Optimise `etcd` with a profile.
    pub profile: build::Profile,
    /// Directory for the packages; `target/package` by default.
    pub out: Option<PathBuf>,
    /// Name of the image; `ferrite-etcd:latest` by default.
    pub tag: Option<String>,
}

impl Options {
    fn out(&self) -> PathBuf {
        self.out
            .clone()
            .unwrap_or_else(|| target_dir().join("package"))
    }
}

/// Makes these packages and returns their files in the same order, and then that of the profile if there is one.
///
/// # Errors
/// The programs cannot be built, a tool is missing, or a file cannot be written.
pub fn make(kinds: &[Kind], options: &Options) -> Result<Vec<PathBuf>> {
    let out = options.out();
    // Cargo runs in another directory.
    let out = std::path::absolute(&out).map_err(Error::io(out.display()))?;
    std::fs::create_dir_all(&out).map_err(Error::io(out.display()))?;
    if kinds.contains(&Kind::Image) && options.bin_dir.is_none() {
        oci::provide_sysroot(options.architecture)?;
    }
    let release = Release::of(options, &out)?;
    let mut made = Vec::new();
    for kind in kinds {
        let file = match kind {
            Kind::Deb => deb::make(&release, &out)?,
            Kind::Tar => tarball::make(&release, &out)?,
            Kind::Image => oci::make(&release, &out, options.tag.as_deref())?,
        };
        say(&format!("made {}", file.display()));
        made.push(file);
    }
    if let Some(profile) = &release.profile {
        let file = out.join(format!(
            "ferrite-{}-{}.profdata",
            release.version,
            release.architecture.name()
        ));
        std::fs::copy(profile, &file).map_err(Error::io(file.display()))?;
        made.push(file);
    }
    Ok(made)
}
