//! `cargo xtask`: the project's commands. The library describes them.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Parser, Subcommand, ValueEnum};
use xtask::architecture::Architecture;
use xtask::package::build::Profile;
use xtask::run::{cargo, run_visible, say};
use xtask::suite::{Part, Selection, Tier};
use xtask::{
    PROFILE, bench, check, clients, cross, dependencies, known_bugs, manifests, node_tools, oracle,
    package, previous, release, root, suite,
};

#[derive(Parser)]
#[command(
    name = "xtask",
    bin_name = "cargo xtask",
    version,
    about = "Tests, checks and packages of Ferrite"
)]
struct Cli {
    #[command(subcommand)]
    command: What,
}

#[derive(Subcommand)]
enum What {
    /// Run the quick tests, or all; the last line summarizes the results
    Test {
        /// Run the tests whose name has this word, also those that are not quick
        word: Option<String>,
        /// Run all tests, with etcd, foreign clients, containers and a browser; downloads them into target/
        #[arg(long, group = "tier")]
        all: bool,
        /// Run soaks, large databases and many seeds, for hours; downloads the same as --all
        #[arg(long, group = "tier")]
        long: bool,
        /// Install missing system packages with apt-get; the default if the variable CI is set
        #[arg(long, requires = "tier")]
        install: bool,
        /// Run only this part of the tests, such as 2/6; the word "simulator" runs what is in no part
        #[arg(long, value_name = "K/N", default_value = "1/1", requires = "long")]
        part: Part,
        /// Number of failures in earlier steps, which the last line includes
        #[arg(long, value_name = "N", default_value_t = 0)]
        failed_before: usize,
        /// Also run `check`, in the processor time that the tests leave
        #[arg(long)]
        with_check: bool,
    },
    /// Check formatting, lints, docs and house rules; never changes the source
    Check {
        /// Checks to run [default: all]
        only: Vec<check::Check>,
    },
    /// Format the source and apply the lints' suggestions
    Fix,
    /// Inject known bugs into a copy of the source; a test must find each
    Broken {
        /// Rows of xtask/tests/known-bugs.md [default: all]
        rows: Vec<String>,
    },
    /// Check licences, bans, sources and advisories of the dependencies
    Deny,
    /// Build etcd 3.7.5 and 3.6.8, and download 3.5.1 for the tests; print the variables with their directories
    Oracle,
    /// Measure Ferrite and etcd side by side, and write the tables of BENCHMARKS.md
    Bench {
        /// Shorten the longest measurements, as for the tables of BENCHMARKS.md
        #[arg(long)]
        quick: bool,
        /// Measure only the table of all features, or only its rows whose name has this text
        #[arg(long, value_name = "ROW", conflicts_with = "quick")]
        wide: Option<Option<String>>,
    },
    /// Make packages of the programs
    Package {
        /// Kind of package
        kind: Packed,
        /// The processor; another one than this machine's is built without a profile [default: this machine's]
        #[arg(long)]
        arch: Option<Architecture>,
        /// Directory with etcd, etcdctl and etcdutl [default: a release build]
        #[arg(long, value_name = "DIR")]
        bin_dir: Option<PathBuf>,
        /// Link the system's libraries statically, so that the programs run on every Linux
        #[arg(long = "static", conflicts_with = "bin_dir")]
        is_static: bool,
        /// Build etcd without a profile: in a third of the time, but it needs more CPU time for each request
        #[arg(long, conflicts_with = "bin_dir")]
        quick: bool,
        /// Build etcd with this profile of an earlier build, to get the same packages
        #[arg(long, value_name = "FILE", conflicts_with_all = ["bin_dir", "quick"])]
        profile: Option<PathBuf>,
        /// Directory for the packages [default: target/package]
        #[arg(long, value_name = "DIR")]
        out: Option<PathBuf>,
        /// Name of the image [default: ferrite-etcd:latest]
        #[arg(long)]
        tag: Option<String>,
    },
    /// Make all files of a release, with their checksums, in target/release-files
    Release(release::Options),
    /// Check another system than this machine's
    Cross { system: cross::System },
    /// Write deploy/kubernetes from the chart
    Manifests,
    /// Build etcd of the previous release, for the long tests of upgrades, and print its path
    Previous,
    /// Download the programs with which tests run a real Kubernetes on one node
    NodeTools,
    /// Download and build the etcd clients of other projects, and print their directory
    Clients,
    /// Make the pictures in docs/images; needs Chromium
    Screenshots,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Packed {
    /// A Debian package
    Deb,
    /// A tar file with one directory
    Tar,
    /// A container image, in the Docker engine and as a file in OCI format
    Image,
    /// All of them
    All,
}

impl Packed {
    fn kinds(self) -> &'static [package::Kind] {
        use package::Kind;
        match self {
            Self::Deb => &[Kind::Deb],
            Self::Tar => &[Kind::Tar],
            Self::Image => &[Kind::Image],
            Self::All => &[Kind::Deb, Kind::Tar, Kind::Image],
        }
    }
}

fn main() -> ExitCode {
    let answer = match Cli::parse().command {
        What::Test {
            word,
            all,
            long,
            install,
            part,
            failed_before,
            with_check,
        } => {
            let tier = match (all, long) {
                (true, _) => Tier::All,
                (_, true) => Tier::Long,
                _ => Tier::Quick,
            };
            let options = suite::Options {
                selection: Selection { tier, word, part },
                install,
                with_check,
                failed_before,
            };
            return match suite::test(&options) {
                true => ExitCode::SUCCESS,
                false => ExitCode::FAILURE,
            };
        }
        What::Check { only } => check::check(&only),
        What::NodeTools => node_tools::provide(),
        What::Fix => check::fix(),
        What::Broken { rows } => known_bugs::all(&rows),
        What::Previous => previous::program().map(|path| say(&path.display().to_string())),
        What::Deny => dependencies::check(),
        What::Clients => clients::ensure().map(|dir| say(&format!("{}", dir.display()))),
        What::Release(options) => release::make(&options),
        What::Cross { system } => cross::check(system),
        What::Manifests => manifests::write(),
        What::Package {
            kind,
            arch,
            bin_dir,
            is_static,
            quick,
            profile,
            out,
            tag,
        } => {
            let options = package::Options {
                architecture: arch.unwrap_or_default(),
                bin_dir,
                static_linking: is_static,
                profile: if quick {
                    Profile::None
                } else {
                    profile.map_or(Profile::Measured, Profile::Given)
                },
                out,
                tag,
            };
            package::make(kind.kinds(), &options).map(drop)
        }
        What::Bench { quick, wide: None } => bench::run(quick),
        What::Bench {
            wide: Some(row), ..
        } => bench::wide(row.as_deref()),
        What::Oracle => oracles(),
        What::Screenshots => screenshots(),
    };
    match answer {
        Ok(()) => ExitCode::SUCCESS,
        Err(why) => {
            eprintln!("xtask: {why}");
            ExitCode::FAILURE
        }
    }
}

/// Runs the console's test of all views, which saves pictures if the variable is set.
fn screenshots() -> xtask::error::Result<()> {
    let programs = ["-p", "ferrite-server", "-p", "ferrite-ctl"];
    run_visible(cargo().args(["build", "--profile", PROFILE]).args(programs))?;
    let test = ["-p", "ferrite-console", "--test", "browser"];
    run_visible(
        cargo()
            .args(["test", "--profile", PROFILE])
            .args(test)
            .args(["every_view_fits_its_window", "--", "--include-ignored"])
            .env("FERRITE_SCREENSHOTS", root().join("docs/images")),
    )
}

/// Prints the variables in the syntax of a shell, one on each line.
fn oracles() -> xtask::error::Result<()> {
    let show = |name: &str, path: PathBuf| say(&format!("{name}={}", path.display()));
    show(oracle::V3_5, oracle::v3_5()?);
    show(oracle::CURRENT, oracle::current()?);
    show(oracle::V3_6, oracle::v3_6()?);
    Ok(())
}
