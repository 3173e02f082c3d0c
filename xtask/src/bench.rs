//! All measurements of `BENCHMARKS.md`, in one run.

use std::path::Path;
use std::process::Command;

use crate::error::Result;
use crate::run::{cargo, run_visible};
use crate::{oracle, root, setup, target_dir};

/// The commands of `ferrite-bench`, in their order. The options after `|` shorten a command. `ETCD` and `ETCD36` stand for the
/// directories of etcd's programs.
const COMMANDS: &str = "\
capacity --oracle ETCD | --seconds=4
production --oracle ETCD | --seconds=4
production --oracle ETCD36 --table=production-3.6 | --seconds=4
compare --oracle ETCD --members=3 --restart-keys=1000000 | --quick
compare --oracle ETCD36 --members=3 --restart-keys=0 --rows=x64 --table=compare-3.6 | --quick
large --oracle ETCD
bad-disk --oracle ETCD --seconds=30
device-writes --oracle ETCD | --seconds=40
failover --oracle ETCD | --kills=10
counts";

/// Measures only the wide table. With a `row`, prints the rows whose name has this text, and leaves the document unchanged.
///
/// # Errors
/// A program cannot be built, or a row fails.
pub fn wide(row: Option<&str>) -> Result<()> {
    let etcd = oracle::current()?;
    run_visible(cargo().args(["build", "--release", "--locked", "--bins"]))?;
    wide_table(&etcd, &target_dir().join("release"), row)
}

fn wide_table(etcd: &Path, ferrite: &Path, row: Option<&str>) -> Result<()> {
    let mut command = setup::go_command(&setup::go()?, "run");
    command.current_dir(root().join("testing/testkit/foreign/go"));
    command
        .args(["./wide", "-oracle"])
        .arg(etcd)
        .arg("-ferrite")
        .arg(ferrite);
    match row {
        Some(row) => command.args(["-only", row]),
        None => command.arg("-write").arg(root().join("BENCHMARKS.md")),
    };
    run_visible(&mut command)
}

/// Builds Ferrite for release, gets etcd, and measures both. With `quick`, the longest measurements are shorter.
///
/// # Errors
/// A program cannot be built, or a measurement fails. The other measurements still run.
pub fn run(quick: bool) -> Result<()> {
    let etcd = oracle::current()?;
    // With all shipped packages, the libraries get the features that they have in a release.
    let packages = ["server", "ctl", "utl", "bench"].map(|it| format!("--package=ferrite-{it}"));
    run_visible(
        cargo()
            .args(["build", "--release", "--locked"])
            .args([
                "--bin=etcd",
                "--bin=etcdctl",
                "--bin=etcdutl",
                "--bin=ferrite-bench",
            ])
            .args(packages),
    )?;
    let programs = target_dir().join("release");
    let older = oracle::v3_6()?;
    let mut result = wide_table(&etcd, &programs, None);
    for line in COMMANDS.lines() {
        // The system would write earlier files to the disk during the measurement.
        run_visible(&mut Command::new("sync"))?;
        let mut command = Command::new(programs.join("ferrite-bench"));
        for word in line.split(' ') {
            match word {
                "|" if quick => continue,
                "|" => break,
                "ETCD" => command.arg(&etcd),
                "ETCD36" => command.arg(&older),
                word => command.arg(word),
            };
        }
        command.arg("--ferrite").arg(&programs).current_dir(root());
        command.arg("--write=BENCHMARKS.md");
        result = result.and(run_visible(&mut command));
    }
    result
}
