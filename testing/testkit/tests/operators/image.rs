//! The container image: programs that start in it, and an image for another processor.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use ferrite_dev::binaries::PROGRAMS;
use ferrite_dev::{image, sysroot};

use crate::container::{Debian, base_image, output};

fn write(path: &Path, text: &str) {
    std::fs::create_dir_all(path.parent().expect("a parent")).expect("a directory");
    std::fs::write(path, text).expect("a file");
}

/// Builds an image with this script in place of each program. Returns the image's architecture, and removes the image.
fn build(script: &str, base: &str, architecture: Option<&str>) -> Option<String> {
    let dir = tempfile::tempdir().expect("a directory");
    let (root, programs) = (dir.path().join("root"), dir.path().join("programs"));
    let dockerfile = std::fs::read_to_string(xtask::root().join("Dockerfile"));
    write(&root.join("Dockerfile"), &dockerfile.expect("a file"));
    for program in PROGRAMS.map(|name| programs.join(name)) {
        write(&program, &format!("#!/bin/sh\n{script}\n"));
        std::fs::set_permissions(program, PermissionsExt::from_mode(0o755)).expect("a mode");
    }
    let name = architecture.unwrap_or("native");
    let tag = format!("ferrite-etcd:test-{name}-{}", std::process::id());
    let built = image::build(&image::Options {
        root,
        programs,
        tag: tag.clone(),
        base: Some(base.to_owned()),
        mirror: None,
        architecture: architecture.map(str::to_owned),
    });
    assert_eq!(image::exists(&tag), built.is_ok());
    built.ok()?;
    let format = "--format={{.Architecture}}";
    let named = output(Command::new("docker").args(["image", "inspect", format, &tag]));
    output(Command::new("docker").args(["rmi", "--no-prune", &tag]));
    Some(named.trim().to_owned())
}

#[test]
#[ignore = "needs docker"]
fn no_image_is_made_of_programs_that_do_not_start_in_it() {
    assert!(build("exit 0", &base_image(), None).is_some());
    assert_eq!(build("exit 1", &base_image(), None), None);
}

#[test]
#[ignore = "needs docker"]
fn an_image_for_another_processor_is_made_without_an_emulator() {
    let foreign = match cfg!(target_arch = "aarch64") {
        true => "amd64",
        false => "arm64",
    };
    // The builder is this machine's base image.
    base_image();
    let dir = tempfile::tempdir().expect("a directory");
    let (layer, base) = (dir.path().join("layer.tar"), "ferrite-base:test-foreign");
    write(&dir.path().join("empty"), "");
    let mut tar = Command::new("tar");
    output(tar.args(["-cf", "layer.tar", "empty"]).current_dir(&dir));
    image::load(&layer, foreign, base).unwrap_or_else(|why| panic!("{why}"));
    let made = build("exit 1", base, Some(foreign));
    output(Command::new("docker").args(["rmi", base]));
    assert_eq!(made.as_deref(), Some(foreign));
}

/// Compiles C as the crate `cc` does. With the headers of glibc 2.38, `strtol` needs that version.
const BUILD_SCRIPT: &str = r#"
fn main() {
    let compiler = std::env::var(format!("CC_{}", std::env::var("TARGET").unwrap().replace('-', "_")));
    let mut compile = std::process::Command::new(compiler.unwrap());
    assert!(compile.args(["-c", "-fPIC", "-MD", "-D_GNU_SOURCE", "parse.c"]).status().unwrap().success());
    println!("cargo::rustc-link-arg=parse.o\ncargo::rustc-link-arg=-lc\ncargo::rustc-link-arg=-Wl,--dependency-file=link.d");
}
"#;
const C_SOURCE: &str = r#"
#include <stdlib.h>
__attribute__((constructor)) static void check(void) { if (strtol("42", 0, 10) != 42) abort(); }
"#;
/// With the library of glibc 2.39, a program that starts another needs that version.
const RUST_SOURCE: &str = r#"
fn main() {
    std::process::Command::new("echo").arg("started").status().unwrap();
}
"#;

#[test]
#[ignore = "long run, needs docker, network"]
fn a_build_with_the_sysroot_uses_the_glibc_of_the_image() {
    let dir = tempfile::tempdir().expect("a directory");
    let root = dir.path();
    let settings = std::fs::read_to_string(xtask::root().join(".cargo/config.toml"));
    let manifest = "[package]\nname = \"tiny\"\nedition = \"2024\"\n[workspace]\n";
    write(&root.join(".cargo/config.toml"), &settings.expect("a file"));
    write(&root.join("Cargo.toml"), manifest);
    write(&root.join("build.rs"), BUILD_SCRIPT);
    write(&root.join("parse.c"), C_SOURCE);
    write(&root.join("src/main.rs"), RUST_SOURCE);
    sysroot::make(root, &base_image(), None).unwrap_or_else(|why| panic!("{why}"));
    let mut cargo = xtask::run::cargo();
    cargo
        .args(["build", "--target-dir=target"])
        .current_dir(root);
    // The settings of the source tree may have set these variables for this test.
    cargo.env_remove("CC_x86_64_unknown_linux_gnu");
    output(cargo.env_remove("CC_aarch64_unknown_linux_gnu"));

    for (list, file) in [("parse.d", "/stdlib.h"), ("link.d", "/libc.so.6")] {
        let read = std::fs::read_to_string(root.join(list)).expect("a list of files");
        let path = read.split_whitespace().find(|path| path.ends_with(file));
        assert!(path.expect(file).contains("/target/sysroot/"), "{read}");
    }
    let volume = format!("--volume={}/target/debug/tiny:/tiny:ro", root.display());
    let debian = Debian::start(&["--network=none", &volume], &["sleep", "600"]);
    assert_eq!(debian.sh("/tiny"), "started\n");
}
