//! Builds the container image from programs of this tree. The base image is pulled from a registry or, if that is
//! not possible, created with debootstrap.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use serde_json::json;

use crate::binaries::PROGRAMS;
use crate::error::{Error, Result};
use crate::report::say;
use crate::{docker, run, sys};

/// The base image from a registry; the default of the Dockerfile.
const PULLED_BASE: &str = "debian:bookworm-slim";
/// The base image that debootstrap creates.
const OWN_BASE: &str = "ferrite-base:bookworm";
const SUITE: &str = "bookworm";
const PATH: &str = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// The CAs of Debian's package `ca-certificates`. The bundle in `/etc/ssl` also has the private CAs of this machine, which an
/// image must not trust.
const PUBLIC_CAS: &str = "/usr/share/ca-certificates/mozilla";

/// Time limit for a step of the build, including downloads.
const STEP_LIMIT: Duration = Duration::from_secs(1800);

/// Options of `ferrite-dev image`.
#[derive(Debug)]
pub struct Options {
    /// The root of the source tree.
    pub root: PathBuf,
    /// The directory with the programs.
    pub programs: PathBuf,
    /// The name of the image.
    pub tag: String,
    /// The base image, if the user has chosen one.
    pub base: Option<String>,
    /// The Debian mirror for debootstrap, if the user has chosen one.
    pub mirror: Option<String>,
    /// Debian's name of the programs' processor, if it is not this machine's.
    pub architecture: Option<String>,
}

/// Builds the image.
///
/// # Errors
/// No Docker engine responds, there is no base image, or the build fails.
pub fn build(options: &Options) -> Result<()> {
    docker::engine()?;
    let (root, mirror) = (&options.root, options.mirror.as_deref());
    // The builder runs commands, so it has this machine's processor. Nothing runs in the base.
    let (builder, base) = match (options.base.clone(), &options.architecture) {
        (Some(given), None) => (given.clone(), given),
        (Some(given), Some(_)) => (base(root, mirror)?, given),
        (None, None) => (base(root, mirror)?, base(root, mirror)?),
        (None, Some(other)) => (base(root, mirror)?, foreign_base(root, mirror, other)?),
    };
    let context = options.root.join("target/image");
    std::fs::create_dir_all(&context).map_err(Error::io(context.display()))?;
    for program in PROGRAMS {
        let from = options.programs.join(program);
        let to = context.join(program);
        // A running program cannot be overwritten, but its file can be replaced.
        let _ = std::fs::remove_file(&to);
        std::fs::copy(&from, &to).map_err(Error::io(format!("copying {}", from.display())))?;
    }
    let cas = context.join("ca-certificates.crt");
    std::fs::write(&cas, public_cas()?).map_err(Error::io(cas.display()))?;
    say(&format!(
        "building {} on {base} with the programs of {}",
        options.tag,
        options.programs.display()
    ));
    let mut command = Command::new("docker");
    command
        .args(["build", "--force-rm"])
        .args(["--build-arg", &format!("BUILDER={builder}")])
        .args(["--build-arg", &format!("BASE={base}")])
        .args(["--build-arg", "BINARIES=prebuilt"])
        .args(["--tag", &options.tag])
        .arg(&options.root);
    if let Some(architecture) = &options.architecture {
        select_platform(&mut command, architecture)?;
    }
    run::run_visibly(&mut command, STEP_LIMIT)
}

/// Makes `docker build` use a base for another processor. BuildKit needs `--platform` for that. The older builder takes the
/// platform from the base, and with `--platform` it refuses the stage that runs on this machine.
fn select_platform(build: &mut Command, architecture: &str) -> Result<()> {
    if !run::succeeds("docker", &["buildx", "version"]) {
        build.env("DOCKER_BUILDKIT", "0");
        return Ok(());
    }
    let mut version = Command::new("docker");
    version.args(["version", "--format", "{{.Server.Arch}}"]);
    let own = run::run_checked(&mut version, STEP_LIMIT)?;
    build
        .env("DOCKER_BUILDKIT", "1")
        .arg(format!("--platform=linux/{architecture}"))
        .arg(format!("--build-arg=BUILDER_PLATFORM=linux/{}", own.trim()));
    Ok(())
}

/// Returns the public CAs of this machine, so that the build needs no network. If there are none, the Dockerfile installs them.
fn public_cas() -> Result<Vec<u8>> {
    let entries = std::fs::read_dir(PUBLIC_CAS).into_iter().flatten();
    let mut files: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
    files.sort();
    let mut bundle = Vec::new();
    for file in files {
        bundle.extend(std::fs::read(&file).map_err(Error::io(file.display()))?);
        bundle.push(b'\n');
    }
    Ok(bundle)
}

/// Whether the Docker engine has this image.
pub fn exists(image: &str) -> bool {
    run::succeeds("docker", &["image", "inspect", image])
}

/// Returns the name of a Debian base image. Uses an existing one, pulls it, or creates it.
///
/// # Errors
/// No registry can be reached, and debootstrap is not installed or not permitted.
pub fn base(root: &Path, mirror: Option<&str>) -> Result<String> {
    for image in [PULLED_BASE, OWN_BASE] {
        if exists(image) {
            return Ok(image.to_owned());
        }
    }
    say(&format!("pulling {PULLED_BASE} …"));
    let pulled = run::run(
        Command::new("docker").args(["pull", PULLED_BASE]),
        Duration::from_secs(180),
    )?;
    if pulled.ok {
        return Ok(PULLED_BASE.to_owned());
    }
    say("no image registry is reached; making a base image with debootstrap");
    make_base(root, mirror, None, OWN_BASE)?;
    Ok(OWN_BASE.to_owned())
}

/// Returns the name of a Debian base image for another processor. Uses an existing one, pulls it, or creates it.
fn foreign_base(root: &Path, mirror: Option<&str>, architecture: &str) -> Result<String> {
    let name = format!("{OWN_BASE}-{architecture}");
    if exists(&name) {
        return Ok(name);
    }
    // Docker Hub has each processor under a name of its own, so the pull does not replace this machine's base.
    let pulled = format!("{}/{PULLED_BASE}", architecture.replace("arm64", "arm64v8"));
    let mut pull = Command::new("docker");
    pull.args(["pull", &format!("--platform=linux/{architecture}"), &pulled]);
    if exists(PULLED_BASE) && run::run(&mut pull, Duration::from_secs(180))?.ok {
        return Ok(pulled);
    }
    make_base(root, mirror, Some(architecture), &name)?;
    Ok(name)
}

fn make_base(root: &Path, mirror: Option<&str>, foreign: Option<&str>, name: &str) -> Result<()> {
    let suffix = foreign
        .map(|architecture| format!("-{architecture}"))
        .unwrap_or_default();
    let dir = root.join("target/image-base");
    let tar = dir.join(format!("{SUITE}{suffix}.tar"));
    if !tar.is_file() {
        std::fs::create_dir_all(&dir).map_err(Error::io(dir.display()))?;
        debootstrap(&dir.join(SUITE), &tar, mirror, foreign)?;
    }
    if let Some(architecture) = foreign {
        return load(&tar, architecture, name);
    }
    let mut import = Command::new("docker");
    import
        .args(["import", "--change", "CMD [\"/bin/sh\"]", "--change"])
        .arg(format!("ENV {PATH}"))
        .arg(&tar)
        .arg(name);
    run::run_checked(&mut import, STEP_LIMIT)?;
    say(&format!("imported {name}"));
    Ok(())
}

/// Makes an image of a file system for another processor. `docker import` of older engines would record this machine's.
///
/// # Errors
/// A file cannot be written beside `layer`, or the engine refuses the image.
pub fn load(layer: &Path, architecture: &str, name: &str) -> Result<()> {
    let sum = run::run_checked(Command::new("sha256sum").arg(layer), STEP_LIMIT)?;
    let config = json!({
        "os": "linux",
        "architecture": architecture,
        "config": {"Env": [PATH], "Cmd": ["/bin/sh"]},
        "rootfs": {"type": "layers", "diff_ids": [format!("sha256:{}", sum.split(' ').next().unwrap_or_default())]},
    });
    let manifest = json!([{"Config": "config.json", "RepoTags": [name], "Layers": ["layer.tar"]}]);
    let dir = layer.with_extension("image");
    let fill = || {
        std::fs::create_dir_all(&dir)?;
        std::fs::copy(layer, dir.join("layer.tar"))?;
        std::fs::write(dir.join("config.json"), config.to_string())?;
        std::fs::write(dir.join("manifest.json"), manifest.to_string())
    };
    fill().map_err(Error::io(dir.display()))?;
    let mut load = Command::new("sh");
    load.args(["-c", "tar -c . | docker load"])
        .current_dir(&dir);
    run::run_checked(&mut load, STEP_LIMIT)?;
    std::fs::remove_dir_all(&dir).map_err(Error::io(dir.display()))
}

fn debootstrap(tree: &Path, tar: &Path, mirror: Option<&str>, foreign: Option<&str>) -> Result<()> {
    if !sys::is_root() {
        return Err(Error::msg(
            "debootstrap needs root: run this as root once, or name a base image that is here with --base",
        ));
    }
    if !run::succeeds("debootstrap", &["--version"]) {
        say("installing debootstrap (apt-get install debootstrap) …");
        let mut install = Command::new("apt-get");
        install
            .args(["install", "--yes", "--no-install-recommends", "debootstrap"])
            .stdout(Stdio::null());
        run::run_visibly(&mut install, STEP_LIMIT).map_err(|why| {
            Error::msg(format!(
                "{why}. Install debootstrap by hand, or name a base image with --base"
            ))
        })?;
    }
    // An interrupted run may have left an incomplete tree.
    if tree.exists() {
        std::fs::remove_dir_all(tree).map_err(Error::io(tree.display()))?;
    }
    let mirror = mirror.map(str::to_owned).or_else(apt_mirror);
    let mut command = Command::new("debootstrap");
    if let Some(architecture) = foreign {
        // Only unpacks the essential packages, because their scripts cannot run on this machine.
        command.args(["--foreign", "--arch", architecture]);
    }
    command
        .args(["--variant=minbase", SUITE])
        .arg(tree)
        .args(&mirror);
    command.stdout(Stdio::null());
    run::run_visibly(&mut command, STEP_LIMIT)?;
    let part = tar.with_extension("tar.part");
    let mut pack = Command::new("tar");
    pack.arg("--directory")
        .arg(tree)
        .args([
            "--exclude=./var/cache/apt/archives/*.deb",
            "--exclude=./var/lib/apt/lists/*",
        ])
        .args([
            "--exclude=./dev/*",
            "--exclude=./proc/*",
            "--exclude=./sys/*",
        ])
        .arg("--create")
        .arg("--file")
        .arg(&part)
        .arg(".");
    run::run_visibly(&mut pack, STEP_LIMIT)?;
    std::fs::rename(&part, tar).map_err(Error::io(tar.display()))?;
    std::fs::remove_dir_all(tree).map_err(Error::io(tree.display()))
}

/// Returns the Debian mirror in this machine's apt configuration.
fn apt_mirror() -> Option<String> {
    let mut files = vec![PathBuf::from("/etc/apt/sources.list")];
    if let Ok(entries) = std::fs::read_dir("/etc/apt/sources.list.d") {
        files.extend(entries.flatten().map(|entry| entry.path()));
    }
    files.sort();
    files
        .iter()
        .filter_map(|file| std::fs::read_to_string(file).ok())
        .find_map(|text| debian_mirror(&text))
}

/// Returns the first Debian mirror in an apt source file, in either format.
fn debian_mirror(text: &str) -> Option<String> {
    text.lines()
        .filter(|line| line.starts_with("URIs:") || line.starts_with("deb "))
        .flat_map(str::split_whitespace)
        .find(|word| {
            let path = word.trim_end_matches('/');
            path.contains("://") && path.ends_with("/debian")
        })
        .map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_debian_mirror_is_read_from_both_source_formats() {
        let new = "Types: deb\n# URIs: http://old.example/debian\nURIs: http://a.example/debian\nSuites: bookworm\n";
        assert_eq!(
            debian_mirror(new).as_deref(),
            Some("http://a.example/debian")
        );
        let old = "# deb http://no.example/debian x\ndeb [arch=amd64] http://b.example/debian/ bookworm main\n";
        assert_eq!(
            debian_mirror(old).as_deref(),
            Some("http://b.example/debian/")
        );
        assert_eq!(
            debian_mirror("deb http://c.example/ubuntu jammy main\n"),
            None
        );
        assert_eq!(
            debian_mirror("URIs: http://d.example/debian-security\n"),
            None
        );
    }
}
