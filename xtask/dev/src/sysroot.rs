//! Makes cargo link against the glibc of Debian 12, so that the programs start in the image whichever glibc this machine has.
//!
//! A program needs the glibc that it was linked against. This module unpacks Debian's packages into `target/sysroot`,
//! beside a C compiler that uses only them, and settings for cargo that name this compiler. `.cargo/config.toml` includes
//! these settings, so they hold for all later builds in the tree, until `cargo clean`.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use crate::error::{Error, Result};
use crate::report::say;
use crate::{docker, image, run};

/// The version of glibc in Debian 12.
const IMAGE_GLIBC: [u32; 2] = [2, 36];

/// Time limit for the download.
const LIMIT: Duration = Duration::from_secs(600);

/// Runs in the base image, and writes a tar file with the packages for the architecture `$1` to its output. Absolute links
/// would lead to the libraries of this machine, so they are made relative.
const DOWNLOAD: &str = r#"
cd "$(mktemp -d)"
apt="apt-get -qq -o APT::Architecture=$1 -o APT::Architectures=$1 -o APT::Sandbox::User=root"
$apt update >&2
$apt download libc6 libc6-dev libgcc-s1 linux-libc-dev >&2
for package in *.deb; do dpkg-deb --extract "$package" root; done
find root -lname '/*' | while read -r link; do ln -sfnr "root$(readlink "$link")" "$link"; done
tar -c root
"#;

/// Makes the sysroot for `foreign`, or else for this machine's processor, unless it exists or this machine's glibc is old
/// enough. `foreign` is Debian's name of a processor.
///
/// # Errors
/// The same as for [`make`].
pub fn provide(root: &Path, foreign: Option<&str>, mirror: Option<&str>) -> Result<()> {
    let mut getconf = Command::new("getconf");
    let printed = run::run(getconf.arg("GNU_LIBC_VERSION"), LIMIT)?.out;
    let dir = root.join("target/sysroot").join(name(foreign));
    if !is_newer_than_the_image(&printed) || dir.exists() {
        return Ok(());
    }
    say(&format!(
        "this machine has {}: downloading that of Debian 12 into {}",
        printed.trim(),
        dir.display()
    ));
    docker::engine()?;
    make(root, &image::base(root, mirror)?, foreign)
}

/// Makes the sysroot in the tree at `root`, with apt of the image `base`. Its directory is complete or does not exist.
///
/// # Errors
/// The packages cannot be downloaded, or a file cannot be written.
pub fn make(root: &Path, base: &str, foreign: Option<&str>) -> Result<()> {
    let name = name(foreign);
    let processor = match name {
        "arm64" => "aarch64",
        _ => "x86_64",
    };
    let dir = root.join("target/sysroot").join(name);
    let part = dir.with_extension("part");
    let _of_an_interrupted_run = std::fs::remove_dir_all(&part);
    std::fs::create_dir_all(&part).map_err(Error::io(part.display()))?;
    let unpack = r#"docker run --rm --network=host "$@" > root.tar; tar -xf root.tar; rm root.tar"#;
    let mut download = Command::new("sh");
    download
        .args(["-ec", unpack, "sh", base, "sh", "-ec", DOWNLOAD, "sh", name])
        .current_dir(&part);
    run::run_checked(&mut download, LIMIT)?;
    let write = || {
        let compiler = part.join("cc");
        std::fs::write(&compiler, compiler_script(processor, foreign.is_some()))?;
        std::fs::set_permissions(&compiler, PermissionsExt::from_mode(0o755))?;
        std::fs::write(part.join("cargo.toml"), cargo_settings(name, processor))?;
        std::fs::rename(&part, &dir)
    };
    write().map_err(Error::io(dir.display()))
}

/// Returns Debian's name of the processor.
fn name(foreign: Option<&str>) -> &str {
    foreign.unwrap_or(match cfg!(target_arch = "aarch64") {
        true => "arm64",
        false => "amd64",
    })
}

/// Whether a text such as `glibc 2.39` names a glibc that the image lacks.
fn is_newer_than_the_image(printed: &str) -> bool {
    let version = printed.trim().strip_prefix("glibc ").unwrap_or_default();
    let numbers = version.split('.').map_while(|part| part.parse().ok());
    numbers.collect::<Vec<u32>>().as_slice() > IMAGE_GLIBC.as_slice()
}

/// A cross compiler prefers its own glibc to that of `--sysroot`, so the script also names the directories.
fn compiler_script(processor: &str, is_foreign: bool) -> String {
    let system = format!("{processor}-linux-gnu");
    let compiler = match is_foreign {
        true => format!("{system}-gcc"),
        false => "cc".to_owned(),
    };
    format!(
        r#"#!/bin/sh
root=$(cd "$(dirname "$0")/root" && pwd)
exec {compiler} --sysroot="$root" -B "$root/usr/lib/{system}" -B "$root/lib/{system}" \
    -nostdinc -isystem "$({compiler} -print-file-name=include)" \
    -isystem "$root/usr/include/{system}" -isystem "$root/usr/include" "$@"
"#
    )
}

/// Cargo resolves the paths from the parent of the directory that has this file.
fn cargo_settings(name: &str, processor: &str) -> String {
    format!(
        r#"[target.{processor}-unknown-linux-gnu]
linker = "{name}/cc"

[env]
CC_{processor}_unknown_linux_gnu = {{ value = "{name}/cc", relative = true }}
"#
    )
}

#[cfg(test)]
mod tests {
    use super::is_newer_than_the_image;

    #[test]
    fn only_a_glibc_above_that_of_debian_12_needs_a_sysroot() {
        for newer in ["glibc 2.39\n", "glibc 2.100\n", "glibc 3.0\n"] {
            assert!(is_newer_than_the_image(newer), "{newer}");
        }
        for other in ["glibc 2.36\n", "glibc 2.4\n", ""] {
            assert!(!is_newer_than_the_image(other), "{other}");
        }
    }
}
