//! Installs published etcd clients, which tests run against Ferrite: `clientv3` and grpc-go for Go, `jetcd` for
//! Java, `etcd3`, `aetcd` and `etcd3gw` for Python, `etcd-client` for Rust, Patroni, and the `etcdctl` of the distribution.
//!
//! All of them are in one directory below cargo's output directory. Nothing that ships depends on them. A client
//! that cannot be built is reported and omitted; its tests are skipped, or fail in CI.

use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::error::{Error, Result};
use crate::run::{cargo, on_path, run_visible, say, succeeds};
use crate::{in_ci, root, setup, target_dir};

/// The environment variable with this directory, for the tests.
pub const VARIABLE: &str = "FERRITE_CLIENTS_DIR";

/// The name of this directory in cargo's output directory.
pub const DIR: &str = "clients";

/// The Python libraries. Each has its own directory, because their dependencies conflict.
const PYTHON: [&str; 4] = ["etcd3", "aetcd", "etcd3gw", "patroni"];

/// Returns the directory with all clients that could be built: `etcd3`, `aetcd`, `etcd3gw` and `patroni` (directories for
/// `PYTHONPATH`), `go-client`, `jetcd-client`, `with-etcd-client` and `etcdctl` (programs).
///
/// # Errors
/// The directory cannot be created.
pub fn ensure() -> Result<PathBuf> {
    let dir = target_dir().join(DIR);
    std::fs::create_dir_all(&dir).map_err(Error::io(dir.display()))?;
    for library in PYTHON {
        warn_if_missing(library, python(library, &dir));
    }
    warn_if_missing("clientv3", go(&dir));
    warn_if_missing("of the examples", go_examples(&dir));
    warn_if_missing("jetcd", java(&dir));
    warn_if_missing("etcd-client", rust(&dir));
    warn_if_missing("etcdctl", etcdctl(&dir));
    Ok(dir)
}

fn warn_if_missing(name: &str, outcome: Result<()>) {
    if let Err(why) = outcome {
        say(&format!("the client {name} is not available: {why}"));
    }
}

fn sources() -> PathBuf {
    root().join("testing/testkit/foreign")
}

/// Installs a library and its dependencies, pinned by hashes, unless that was done for this list and Python
/// version.
pub(crate) fn python(library: &str, dir: &Path) -> Result<()> {
    let list = sources().join("python").join(format!("{library}.txt"));
    let wanted = std::fs::read_to_string(&list).map_err(Error::io(list.display()))?;
    let target = dir.join(library);
    let installed = target.join("installed.txt");
    let imports = |target: &Path| {
        let text = format!("import sys; sys.path.insert(0, sys.argv[1]); import {library}");
        succeeds("python3", &["-c", &text, &target.to_string_lossy()])
    };
    if std::fs::read_to_string(&installed).is_ok_and(|text| text == wanted) && imports(&target) {
        return Ok(());
    }
    setup::python()?;
    setup::pip()?;
    if target.exists() {
        std::fs::remove_dir_all(&target).map_err(Error::io(target.display()))?;
    }
    run_visible(
        Command::new("python3")
            .args(["-m", "pip", "install", "--quiet", "--no-deps"])
            .args(["--disable-pip-version-check", "--root-user-action=ignore"])
            .args(["--require-hashes", "--requirement"])
            .arg(&list)
            .arg("--target")
            .arg(&target),
    )?;
    if !imports(&target) {
        return Err(Error::msg(format!("python3 cannot import {library}")));
    }
    std::fs::write(&installed, wanted).map_err(Error::io(installed.display()))
}

/// Builds the Go program for `clientv3` and grpc-go.
fn go(dir: &Path) -> Result<()> {
    run_visible(
        setup::go_command(&setup::go()?, "build")
            .arg("-o")
            .arg(dir.join("go-client"))
            .arg("./client")
            .current_dir(sources().join("go")),
    )
}

/// Builds the examples in Go into `examples`.
fn go_examples(dir: &Path) -> Result<()> {
    run_visible(
        setup::go_command(&setup::go()?, "build")
            .arg("-o")
            .arg(dir.join("examples/"))
            .arg("./...")
            .current_dir(root().join("examples/go")),
    )
}

/// Builds the Java program for `jetcd`, and a script that starts it.
fn java(dir: &Path) -> Result<()> {
    for (program, words) in [("java", "-version"), ("mvn", "--version")] {
        if !succeeds(program, &[words]) {
            return Err(Error::msg(format!("{program} is not installed")));
        }
    }
    let built = target_dir().join("jetcd");
    run_visible(
        Command::new("mvn")
            .args(["--quiet", "--batch-mode"])
            .arg(format!("-Doutput={}", built.display()))
            .arg("package")
            .current_dir(sources().join("java")),
    )?;
    let script = dir.join("jetcd-client");
    // In such short runs, Java's optimising compiler takes more time than it saves.
    let text = format!(
        "#!/bin/sh\nexec java -XX:TieredStopAtLevel=1 -cp '{0}/classes:{0}/lib/*' JetcdClient \"$@\"\n",
        built.display()
    );
    std::fs::write(&script, text).map_err(Error::io(script.display()))?;
    std::fs::set_permissions(&script, std::fs::Permissions::from_mode(0o755))
        .map_err(Error::io(script.display()))
}

/// Builds the Rust program for `etcd-client`.
fn rust(dir: &Path) -> Result<()> {
    let built = target_dir().join("clients-rust");
    run_visible(
        cargo()
            .args(["build", "--locked", "--manifest-path"])
            .arg(sources().join("rust/Cargo.toml"))
            .arg("--target-dir")
            .arg(&built)
            .env("PROTOC", protoc()?),
    )?;
    link(&built.join("debug/with-etcd-client"), dir)
}

/// Returns the `protoc` that the build script of `etcd-client` requires: the installed one, in CI that of Debian, or else
/// `ferrite-codegen`'s, which takes a minute to build.
fn protoc() -> Result<PathBuf> {
    if let Some(installed) = installed_protoc() {
        return Ok(installed);
    }
    if in_ci()
        && setup::packages(&["protobuf-compiler", "libprotobuf-dev"]).is_ok()
        && let Some(installed) = installed_protoc()
    {
        return Ok(installed);
    }
    run_visible(cargo().args([
        "build",
        "--locked",
        "-p",
        "ferrite-codegen",
        "--bin",
        "protoc",
    ]))?;
    Ok(target_dir().join("debug/protoc"))
}

/// Returns the `protoc` in `PATH` if it finds Google's standard schemas. Debian has them in a separate package.
fn installed_protoc() -> Option<PathBuf> {
    let compile = ["-o/dev/null", "google/protobuf/descriptor.proto"];
    on_path("protoc").filter(|_| succeeds("protoc", &compile))
}

/// Finds the `etcdctl` of the distribution or installs it.
fn etcdctl(dir: &Path) -> Result<()> {
    if on_path("etcdctl").is_none() {
        setup::packages(&["etcd-client"])?;
    }
    let found = on_path("etcdctl").ok_or_else(|| Error::msg("no etcdctl in PATH"))?;
    link(&found, dir)
}

/// Links a program into the directory.
fn link(program: &Path, dir: &Path) -> Result<()> {
    let name = program.file_name().unwrap_or(program.as_os_str());
    let here = dir.join(name);
    // An earlier run may have left a link, possibly a broken one.
    let _ = std::fs::remove_file(&here);
    symlink(program, &here).map_err(Error::io(here.display()))
}
