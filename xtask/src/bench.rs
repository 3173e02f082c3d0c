//! All benchmarks against etcd, whose tables go into `BENCHMARKS.md`.

use std::process::Command;

use crate::error::Result;
use crate::package::build;
use crate::run::{cargo, run_visible};
use crate::{oracle, root, target_dir};

/// The commands of `ferrite-bench`, in the order in which they run.
const TABLES: [&[&str]; 8] = [
    &["compare", "--runs", "5", "--restart-keys", "1000000"],
    &["interference"],
    &["separate-cores"],
    &["budget"],
    &["auto-defrag"],
    &["failover"],
    &["idle"],
    &["proxies"],
];

/// Builds Ferrite as for the packages, gets etcd, and measures both. With `quick`, each workload has a third of its operations.
///
/// # Errors
/// A program cannot be built, or a server does not run.
pub fn run(quick: bool) -> Result<()> {
    let etcd = oracle::current()?;
    let programs = build::server()?;
    run_visible(cargo().args(["build", "--release", "--locked", "-p", "ferrite-bench"]))?;
    let bench = target_dir().join("release/ferrite-bench");
    let document = root().join("BENCHMARKS.md");
    for words in TABLES {
        // The system would write the files of the builds to the disk during the measurement.
        run_visible(&mut Command::new("sync"))?;
        let mut command = Command::new(&bench);
        command.args(words).arg("--ours").arg(&programs);
        let compares = words[0] == "compare";
        command
            .arg(if compares { "--out" } else { "--write" })
            .arg(&document);
        if !["interference", "budget", "auto-defrag"].contains(&words[0]) {
            command.arg("--oracle").arg(&etcd);
        }
        if quick && ["compare", "separate-cores", "budget", "proxies"].contains(&words[0]) {
            command.arg("--quick");
        }
        run_visible(&mut command)?;
    }
    Ok(())
}
