//! All benchmarks against etcd, whose tables go into `BENCHMARKS.md`.

use std::process::Command;

use crate::error::Result;
use crate::run::{cargo, run_visible};
use crate::{oracle, root, target_dir};

/// The commands of `ferrite-bench` in the order in which they run, each with the options that shorten it.
const TABLES: [(&[&str], &[&str]); 8] = [
    (&["capacity"], &[]),
    (&["production"], &["--seconds=6"]),
    (&["beside"], &["--seconds=5"]),
    (&["compare", "--restart-keys=1000000"], &["--quick"]),
    (&["budget"], &["--quick"]),
    (&["failover"], &["--kills=10"]),
    (&["idle"], &["--seconds=30"]),
    (&["proxies"], &["--quick"]),
];

/// Builds Ferrite for release, gets etcd, and measures both. With `quick`, each measurement is shorter.
///
/// # Errors
/// A program cannot be built, or a server does not run.
pub fn run(quick: bool) -> Result<()> {
    let etcd = oracle::current()?;
    let packages = ["-p", "ferrite-server", "-p", "ferrite-bench"];
    run_visible(
        cargo()
            .args(["build", "--release", "--locked"])
            .args(packages),
    )?;
    let programs = target_dir().join("release");
    let document = root().join("BENCHMARKS.md");
    for (words, shorter) in TABLES {
        // The system would write the files of the build to the disk during the measurement.
        run_visible(&mut Command::new("sync"))?;
        let mut command = Command::new(programs.join("ferrite-bench"));
        command.args(words).arg("--ferrite").arg(&programs);
        let compares = words[0] == "compare";
        command
            .arg(if compares { "--out" } else { "--write" })
            .arg(&document);
        if words[0] != "budget" {
            command.arg("--oracle").arg(&etcd);
        }
        if quick {
            command.args(shorter);
        }
        run_visible(&mut command)?;
    }
    Ok(())
}
