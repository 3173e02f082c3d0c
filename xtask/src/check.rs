//! Formatting, lints and docs. [`check`] never writes to the source; [`fix`] may.

use std::process::Command;

use clap::ValueEnum;

use crate::error::{Error, Result};
use crate::run::{cargo, on_path, run_visible, say};
use crate::{
    FEATURES, PROFILE, clients, in_ci, manifests, node_tools, root, setup, target_dir, tools,
};

const SCRIPTS: [&str; 3] = [
    node_tools::SCRIPT,
    "scripts/docker-image.sh",
    "scripts/walkthrough.sh",
];

/// One of the checks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Check {
    /// rustfmt
    Formatting,
    /// clippy, without warnings
    Lints,
    /// rustdoc, without warnings
    Docs,
    /// The tests of the source itself: layers, banned calls, wording, and the contract with etcd
    HouseRules,
    /// gofmt and go vet
    Go,
    /// ruff and mypy, on the examples
    Python,
    /// oxlint and tsc, on the page of the console
    Javascript,
    /// The chart, and the Kubernetes manifests
    Manifests,
    /// shellcheck
    Shell,
    /// actionlint
    Workflows,
}

impl Check {
    fn run(self) -> Result<()> {
        // In the profile of the tests, so that the compiler's plugins and the build scripts are built once for both.
        let workspace = |verb: &str| {
            let mut command = cargo();
            command.args([verb, "--locked", "--workspace"]);
            command.args(["--features", FEATURES, "--profile", PROFILE]);
            command
        };
        match self {
            Self::Formatting => run_visible(cargo().args(["fmt", "--all", "--check"])),
            Self::Lints => {
                // Only the long runs build the simulator with its injected bugs.
                run_visible(workspace("clippy").args(["--features", "mutations"]).args([
                    "--all-targets",
                    "--",
                    "-D",
                    "warnings",
                ]))
            }
            Self::Docs => run_visible(
                workspace("doc")
                    .arg("--no-deps")
                    .env("RUSTDOCFLAGS", "-D warnings"),
            ),
            Self::HouseRules => run_visible(
                workspace("test").args(["--quiet", "--test", "tidy", "--test", "contract"]),
            ),
            Self::Go => go(),
            Self::Python => python(),
            Self::Javascript => javascript(),
            Self::Shell => match tools::SHELLCHECK.for_check()? {
                Some(shellcheck) => {
                    run_visible(Command::new(shellcheck).args(SCRIPTS).current_dir(root()))
                }
                None => Ok(()),
            },
            Self::Workflows => match tools::ACTIONLINT.for_check()? {
                Some(actionlint) => run_visible(Command::new(actionlint).current_dir(root())),
                None => Ok(()),
            },
            Self::Manifests => manifests::validate(),
        }
    }
}

/// Runs these checks, or all if none is given. Names all that failed, not only the first.
///
/// # Errors
/// One of them failed; each has shown why.
pub fn check(only: &[Check]) -> Result<()> {
    setup::lints()?;
    let mut checks = only.to_vec();
    if only.is_empty() {
        checks.extend(Check::value_variants());
        // CI runs the house rules with the other tests.
        checks.retain(|check| *check != Check::HouseRules || !in_ci());
    }
    let mut failed = Vec::new();
    for check in checks {
        if let Err(why) = check.run() {
            say(&why.to_string());
            failed.extend(
                check
                    .to_possible_value()
                    .map(|name| name.get_name().to_owned()),
            );
        }
    }
    match failed.is_empty() {
        true => Ok(()),
        false => Err(Error::msg(format!(
            "failed: {}. `cargo xtask fix` mends what a program can mend",
            failed.join(", ")
        ))),
    }
}

/// Formatting and lints of the examples in Go, and of the programs that tests use. Without Go they are skipped; CI installs it.
fn go() -> Result<()> {
    let go = match setup::go() {
        Ok(go) => go,
        Err(why) if !in_ci() => {
            say(&format!("the Go programs are not checked: {why}"));
            return Ok(());
        }
        Err(why) => return Err(why),
    };

    // `gofmt` prints the names of files that it would change, and succeeds.
    let gofmt = go.with_file_name("gofmt");
    let output = Command::new(&gofmt)
        .args(["-l", "testing/testkit/foreign", "examples/go"])
        .current_dir(root())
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
    for module in ["testing/testkit/foreign/go", "examples/go"] {
        run_visible(
            setup::go_command(&go, "vet")
                .arg("./...")
                .current_dir(root().join(module)),
        )?;
    }
    Ok(())
}

/// Formatting, lints and types of the examples in Python.
fn python() -> Result<()> {
    let (Some(ruff), Some(mypy)) = (tools::RUFF.for_check()?, tools::MYPY.for_check()?) else {
        return Ok(());
    };
    let examples = root().join("examples/python");
    for words in [["check", "."], ["format", "--check"]] {
        run_visible(
            Command::new(&ruff)
                .args(words)
                .arg("--no-cache")
                .current_dir(&examples),
        )?;
    }
    let libraries = target_dir().join(clients::DIR);
    clients::python("aetcd", &libraries)?;
    run_visible(
        Command::new(mypy)
            .args(["--cache-dir=/dev/null", "."])
            .env("PYTHONPATH", libraries.join("aetcd"))
            .current_dir(examples),
    )
}

/// Lints and types of the console's page.
fn javascript() -> Result<()> {
    if on_path("npx").is_none() && !in_ci() {
        say("a check is skipped: install Node.js 26");
        return Ok(());
    }
    // Keys are bytes, so the page matches control characters on purpose.
    let lints = "oxlint@1.101.0 --deny-warnings --allow=no-control-regex src/page";
    for line in [lints, "--package=typescript@7.1.2 tsc --project ."] {
        run_visible(
            Command::new("npx")
                .arg("--yes")
                .args(line.split(' '))
                .current_dir(root().join("crates/tools/console")),
        )?;
    }
    Ok(())
}

/// Formats the source and applies the lints' own suggestions.
///
/// # Errors
/// One of the tools fails.
pub fn fix() -> Result<()> {
    setup::lints()?;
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
