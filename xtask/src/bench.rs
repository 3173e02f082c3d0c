//! All measurements of `BENCHMARKS.md`, in one run.

use std::path::Path;
use std::process::Command;

use crate::architecture::Architecture;
use crate::error::Result;
use crate::package::build::{self, Profile};
use crate::run::{cargo, run_visible};
use crate::{oracle, root, setup, target_dir};

/// The commands of `ferrite-bench`, in their order. The options after `|` shorten a command. `ETCD` stands for etcd's programs,
/// and `PACKAGED` for those of the packages. A command that does not name the document prints its figures.
const COMMANDS: &str = "\
capacity --oracle ETCD --packaged PACKAGED --write BENCHMARKS.md | --seconds=5
kubernetes --oracle ETCD --packaged PACKAGED --nodes=1000 --floor --runs=5 --seconds=4
overload
overload
overload --members=3 --cases=pause,list,double,kill
production --oracle ETCD --write BENCHMARKS.md | --seconds=6
beside --oracle ETCD --write BENCHMARKS.md | --seconds=5
compare --oracle ETCD --restart-keys=1000000 --out BENCHMARKS.md | --quick
large --oracle ETCD
repair
kubernetes --members=1 --nodes=100000 --pod-writes=10 --seconds=15 --floor
kubernetes --members=3 --nodes=50000 --pod-writes=10 --seconds=15 --floor
kubernetes --oracle ETCD --members=1 --nodes=5000 --pods-per-node=6 --beside=compaction --seconds=10
counts --write BENCHMARKS.md
budget --write BENCHMARKS.md | --quick
failover --oracle ETCD --write BENCHMARKS.md | --kills=10
flood --oracle ETCD --seconds=6 --pause-ms=200 --peer-delay-ms=100
flood --oracle ETCD --seconds=6 --pause-ms=200 --peer-delay-ms=100 --writers=512 --bytes=4000
flood --oracle ETCD --seconds=6 --pause-ms=200 --sync-ms=5 --writers=32 --bytes=1000000
flood --oracle ETCD --seconds=6 --pause-ms=200 --sync-ms=5 --writers=128 --bytes=1000000
idle --oracle ETCD --write BENCHMARKS.md | --seconds=30
backup
proxies --oracle ETCD --write BENCHMARKS.md | --quick
large --pods=180000 --events=900000 --updates=500000
large --pods=1800000 --events=9000000 --updates=5000000";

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
    let packaged = build::programs(Architecture::default(), false, &Profile::Measured)?;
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
                "PACKAGED" => command.arg(&packaged),
                word => command.arg(word),
            };
        }
        command.arg("--ferrite").arg(&programs).current_dir(root());
        result = result.and(run_visible(&mut command));
    }
    result
}
