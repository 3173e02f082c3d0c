//! Writes the container image to a file in OCI format, for registries and other engines.
//!
//! Docker builds and exports the image in its own format. This module names the parts by their hashes.

use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};

use super::release::Release;
use crate::architecture::Architecture;
use crate::error::{Error, Result};
use crate::run::{cargo, output, run_visible};

const IMAGE: &str = "ferrite-etcd";

/// The version of glibc in the base image, Debian 12.
const GLIBC: (u32, u32) = (2, 36);

/// Builds the image and writes it to a file.
///
/// # Errors
/// No Docker engine responds, or the image cannot be built or written.
pub fn make(release: &Release, out: &Path, tag: Option<&str>) -> Result<PathBuf> {
    // The Dockerfile starts the programs, but not those of another processor.
    if let Some((major, minor)) = release.glibc.filter(|needed| *needed > GLIBC) {
        return Err(Error::msg(format!(
            "the programs need glibc {major}.{minor}, which the image lacks: build them without --bin-dir"
        )));
    }
    let architecture = release.architecture;
    let suffix = match architecture {
        Architecture::Amd64 => "",
        Architecture::Arm64 => "-arm64",
    };
    let tags = tags(release)?;
    let default = format!("{IMAGE}:latest{suffix}");
    let name = tag.unwrap_or(&default);
    let mut build = dev_command("image", architecture);
    run_visible(build.args(["--tag", name, "--bin-dir"]).arg(&release.dir))?;
    // With a wrong name, a registry would hand the image to machines that cannot run it.
    let named = output(Command::new("docker").args([
        "image",
        "inspect",
        "--format={{.Architecture}}",
        name,
    ]))?;
    if named.trim() != architecture.name() {
        return Err(Error::msg(format!(
            "the programs are for {}, but the image {name} is for {named}",
            architecture.name()
        )));
    }
    for other in tags.iter().filter(|_| tag.is_none()) {
        output(Command::new("docker").args(["tag", name, &format!("{IMAGE}:{other}{suffix}")]))?;
    }
    let file = out.join(format!("{IMAGE}-{}{suffix}-oci.tar", release.version));
    export(name, &tags, &out.join("oci"), &file)?;
    Ok(file)
}

/// Makes later builds link against the glibc of the image, if this machine has a newer one.
///
/// # Errors
/// No Docker engine responds, or that glibc cannot be downloaded.
pub fn provide_sysroot(architecture: Architecture) -> Result<()> {
    run_visible(&mut dev_command("sysroot", architecture))
}

/// Returns a command of `ferrite-dev` for an architecture.
fn dev_command(name: &str, architecture: Architecture) -> Command {
    let mut command = cargo();
    command.args(["run", "--quiet", "--locked", "-pferrite-dev", "--", name]);
    if architecture.is_foreign() {
        command.args(["--arch", architecture.name()]);
    }
    command
}

/// Returns the tags of the image: Ferrite's version, etcd's as etcd-operator (`v3.7.5`) and kubeadm (`3.7.5-0`) construct it,
/// and one with both versions.
fn tags(release: &Release) -> Result<Vec<String>> {
    let printed = release.output_of("etcd", &["--version"])?;
    let etcd = printed
        .lines()
        .find_map(|line| line.strip_prefix("etcd Version: "));
    let etcd = etcd.ok_or_else(|| Error::msg(format!("etcd --version prints {printed:?}")))?;
    Ok(vec![
        release.version.clone(),
        format!("v{etcd}"),
        format!("{etcd}-0"),
        kubeadm_tag(etcd, &release.version),
    ])
}

/// Returns the tag for kubeadm's `imageTag`.
///
/// kubeadm compares tags as semantic versions, and skips a lower one. This one is above etcd's own tag, `3.7.5-0`, and rises
/// with each version of Ferrite.
#[must_use]
pub fn kubeadm_tag(etcd_version: &str, ferrite_version: &str) -> String {
    format!("{etcd_version}-ferrite.{ferrite_version}")
}

/// Exports an image from the engine to a file, in which it has these tags. `work` is a directory for temporary files.
///
/// # Errors
/// The engine does not have the image, or a file cannot be written.
pub fn export(image: &str, tags: &[String], work: &Path, file: &Path) -> Result<()> {
    if work.exists() {
        std::fs::remove_dir_all(work).map_err(Error::io(work.display()))?;
    }
    let (saved, layout) = (work.join("saved"), work.join("layout"));
    for dir in [&saved, &layout.join("blobs/sha256")] {
        std::fs::create_dir_all(dir).map_err(Error::io(dir.display()))?;
    }
    let tar = work.join("saved.tar");
    output(
        Command::new("docker")
            .args(["save", "--output"])
            .arg(&tar)
            .arg(image),
    )?;
    output(
        Command::new("tar")
            .arg("-xf")
            .arg(&tar)
            .arg("-C")
            .arg(&saved),
    )?;
    lay_out(&saved, &layout, tags)?;
    let mut pack = Command::new("tar");
    pack.args(["--create", "--format=gnu", "--sort=name", "--numeric-owner"])
        .args(["--owner=0", "--group=0", "--mtime=@0", "--file"])
        .arg(file)
        .arg("--directory")
        .arg(&layout)
        .arg(".");
    output(&mut pack)?;
    std::fs::remove_dir_all(work).map_err(Error::io(work.display()))
}

fn read(path: &Path) -> Result<Value> {
    let bytes = std::fs::read(path).map_err(Error::io(path.display()))?;
    serde_json::from_slice(&bytes).map_err(|why| Error::msg(format!("{}: {why}", path.display())))
}

fn lay_out(saved: &Path, layout: &Path, tags: &[String]) -> Result<()> {
    let list = read(&saved.join("manifest.json"))?;
    let image = &list[0];
    let told = |what: &str| Error::msg(format!("docker save: no {what} in manifest.json"));
    let config_path = saved.join(image["Config"].as_str().ok_or_else(|| told("Config"))?);
    let config = read(&config_path)?;
    let mut layers = Vec::new();
    for layer in image["Layers"].as_array().ok_or_else(|| told("Layers"))? {
        let path = saved.join(layer.as_str().ok_or_else(|| told("path of a layer"))?);
        layers.push(layer_blob(&path, &saved.join("layer"), layout)?);
    }
    let write = |path: PathBuf, value: &Value| {
        std::fs::write(&path, value.to_string()).map_err(Error::io(path.display()))
    };
    let manifest = json!({
        "schemaVersion": 2,
        "mediaType": "application/vnd.oci.image.manifest.v1+json",
        "config": blob(&config_path, layout, "application/vnd.oci.image.config.v1+json")?,
        "layers": layers,
    });
    let path = saved.join("oci-manifest.json");
    write(path.clone(), &manifest)?;
    let mut entry = blob(&path, layout, "application/vnd.oci.image.manifest.v1+json")?;

    entry["platform"] = json!({ "os": config["os"], "architecture": config["architecture"] });
    let entries = tags.iter().map(|tag| {
        entry["annotations"] = json!({ "org.opencontainers.image.ref.name": tag });
        entry.clone()
    });
    let index = json!({
        "schemaVersion": 2,
        "mediaType": "application/vnd.oci.image.index.v1+json",
        "manifests": entries.collect::<Vec<_>>(),
    });
    write(layout.join("index.json"), &index)?;
    write(
        layout.join("oci-layout"),
        &json!({ "imageLayoutVersion": "1.0.0" }),
    )
}

/// Adds a layer to the blobs, and returns its descriptor. An image may list a file twice, so a `copy` of it is moved.
///
/// Docker's older image store exports plain layers. That of containerd exports them as it keeps them, usually compressed.
///
/// # Errors
/// A file cannot be read or written.
pub fn layer_blob(layer: &Path, copy: &Path, layout: &Path) -> Result<Value> {
    let mut start = Vec::new();
    std::fs::copy(layer, copy)
        .and_then(|_| File::open(copy)?.take(4).read_to_end(&mut start))
        .map_err(Error::io(layer.display()))?;
    let (file, compression) = match start.as_slice() {
        [0x1f, 0x8b, ..] => (copy.to_owned(), "gzip"),
        [0x28, 0xb5, 0x2f, 0xfd] => (copy.to_owned(), "zstd"),
        _ => {
            let mut gzip = Command::new("gzip");
            output(gzip.args(["--fast", "--no-name"]).arg(copy))?;
            (copy.with_extension("gz"), "gzip")
        }
    };
    let kind = format!("application/vnd.oci.image.layer.v1.tar+{compression}");
    blob(&file, layout, &kind)
}

/// Moves a file to the blobs, under its hash. Returns its descriptor.
fn blob(file: &Path, layout: &Path, kind: &str) -> Result<Value> {
    let sum = output(Command::new("sha256sum").arg(file))?;
    // `sha256sum` adds a backslash before the hash if the file name contains special characters.
    let sum = sum.trim_start_matches('\\');
    let sum = sum.split(' ').next().unwrap_or_default();
    let size = std::fs::metadata(file)
        .map_err(Error::io(file.display()))?
        .len();
    let to = layout.join("blobs/sha256").join(sum);
    std::fs::rename(file, &to).map_err(Error::io(to.display()))?;
    Ok(json!({ "mediaType": kind, "digest": format!("sha256:{sum}"), "size": size }))
}
