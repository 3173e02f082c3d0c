//! Formatting, lints and docs. [`check`] never writes to the source; [`fix`] may.

use std::process::Command;

use crate::error::{Error, Result};
use crate::run::{cargo, run_visible, say};
use crate::test_programs::{FEATURES, PROFILE};
use crate::{in_ci, manifests, root, setup};

/// The tests of the source itself: layers, banned calls, wording, and the contract with etcd.
const HOUSE_RULES: &[&str] = &[
    "test",
    "--quiet",
    "--locked",
    "--profile",
    PROFILE,
    "-p",
    "xtask",
    "--test",
    "tidy",
    "--test",
    "contract",
];

/// Runs every check and names all that failed, not only the first.
///
/// # Errors
/// One of them failed; each has shown why.
pub fn check() -> Result<()> {
    setup::toolchain_part("fmt", "rustfmt")?;
    setup::toolchain_part("clippy", "clippy")?;
    // In the profile of the tests, so that the compiler's plugins and the build scripts are built once for both.
    let steps: [(&str, &[&str]); 3] = [
        ("formatting", &["fmt", "--all", "--check"]),
        (
            "lints",
            &[
                "clippy",
                "--locked",
                "--workspace",
                "--all-targets",
                "--features",
                FEATURES,
                "--profile",
                PROFILE,
                "--",
                "-D",
                "warnings",
            ],
        ),
        (
            "docs",
            &[
                "doc",
                "--locked",
                "--workspace",
                "--features",
                FEATURES,
                "--no-deps",
                "--profile",
                PROFILE,
            ],
        ),
    ];
    // The test suite, which CI runs too, contains these tests.
    let house_rules = (!in_ci()).then_some(("house rules", HOUSE_RULES));
    let mut failed = Vec::new();
    for (name, words) in steps.into_iter().chain(house_rules) {
        if let Err(why) = run_visible(cargo().args(words).env("RUSTDOCFLAGS", "-D warnings")) {
            say(&format!("{name}: {why}"));
            failed.push(name);
        }
    }
    if let Err(why) = go() {
        say(&format!("Go: {why}"));
        failed.push("Go");
    }
    if let Err(why) = manifests::validate() {
        say(&format!("Kubernetes manifests: {why}"));
        failed.push("Kubernetes manifests");
    }
    match failed.is_empty() {
        true => Ok(()),
        false => Err(Error::msg(format!(
            "failed: {}. `cargo xtask fix` mends what a program can mend",
            failed.join(", ")
        ))),
    }
}

/// Formatting and lints of the Go programs that tests use. Without Go they are skipped; CI installs it.
fn go() -> Result<()> {
    let go = match setup::go() {
        Ok(go) => go,
        Err(why) if !in_ci() => {
            say(&format!("the Go programs are not checked: {why}"));
            return Ok(());
        }
        Err(why) => return Err(why),
    };
    let programs = root().join("testing/testkit/foreign");
    // `gofmt` prints the names of files that it would change, and succeeds.
    let gofmt = go.with_file_name("gofmt");
    let output = Command::new(&gofmt)
        .args(["-l", "."])
        .current_dir(&programs)
        .output()
        .map_err(Error::io(gofmt.display()))?;
    let unformatted = String::from_utf8_lossy(&output.stdout);
    if !output.status.success() || !unformatted.is_empty() {
        return Err(Error::msg(format!(
            "gofmt would change {}{}",
            unformatted.trim_end(),
            String::from_utf8_lossy(&output.stderr)
        )));
    }
    // Not in `kubernetes`: `go vet` would compile all of Kubernetes.
    run_visible(
        setup::go_command(&go, "vet")
            .arg("./...")
            .current_dir(programs.join("go")),
    )
}

/// Formats the source and applies the lints' own suggestions.
///
/// # Errors
/// One of the tools fails.
pub fn fix() -> Result<()> {
    setup::toolchain_part("fmt", "rustfmt")?;
    setup::toolchain_part("clippy", "clippy")?;
    run_visible(cargo().args([
        "clippy",
        "--fix",
        "--allow-dirty",
        "--allow-staged",
        "--workspace",
        "--all-targets",
    ]))?;
    run_visible(cargo().args(["fmt", "--all"]))
}
