//! `ferrite-difftest`: sends random requests to etcd and to Ferrite and compares the answers.

use std::io::Write as _;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, ValueEnum};
use ferrite_difftest::{Areas, Fault, Route, Session, Settings};
use ferrite_testkit::ServerKind;

/// Sends the same random requests to etcd and to Ferrite, and compares all results.
///
/// `ETCD_ORACLE_DIR` names the directory of etcd's programs, `FERRITE_BIN_DIR` that of Ferrite's.
#[derive(Parser)]
#[command(version)]
struct Cli {
    /// The seed of all sequences.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Number of sequences to run.
    #[arg(long, default_value_t = 1_000)]
    sequences: u64,
    /// Number of the first sequence.
    #[arg(long, default_value_t = 0)]
    from: u64,
    /// Start no new sequence after this many seconds.
    #[arg(long)]
    seconds: Option<u64>,
    /// The version of etcd to compare with.
    #[arg(long, value_enum, default_value = "3.7")]
    against: Against,
    /// How the clients reach Ferrite.
    #[arg(long, value_enum, default_value = "direct")]
    route: Route,
    /// The kind of sequences to run.
    #[arg(long, value_enum, default_value = "all")]
    areas: Areas,
    /// Stop after this many differences.
    #[arg(long, default_value_t = 5)]
    failures: usize,
    /// Number of pairs of servers that run at the same time.
    #[arg(long, default_value_t = 4)]
    workers: usize,
    /// Time limit in seconds for reducing a failing sequence.
    #[arg(long, default_value_t = 90)]
    shrink: u64,
    /// Inject this error into Ferrite's results, to check that it is found.
    #[arg(long, value_enum)]
    fault: Option<Fault>,
    /// Print the sequences instead of running them.
    #[arg(long)]
    print: bool,
}

#[derive(Clone, Copy, ValueEnum)]
enum Against {
    #[value(name = "3.7")]
    V37,
    /// `ETCD_35_DIR` names the directory of its programs.
    #[value(name = "3.5")]
    V35,
    /// `ETCD_34` names the program; the default is `/usr/bin/etcd`.
    #[value(name = "3.4")]
    V34,
}

fn main() -> ExitCode {
    let cli = Cli::parse();
    let mut out = std::io::stdout().lock();
    if cli.print {
        for sequence in cli.from..cli.from.saturating_add(cli.sequences) {
            let _ = writeln!(out, "sequence {sequence}:");
            for step in ferrite_difftest::generate(cli.seed, sequence, cli.areas) {
                let _ = writeln!(out, "  {step}");
            }
        }
        return ExitCode::SUCCESS;
    }
    let session = Session::new(Settings {
        seed: cli.seed,
        from: cli.from,
        sequences: cli.sequences,
        until: cli.seconds.map(Duration::from_secs),
        against: match cli.against {
            Against::V37 => ServerKind::Etcd,
            Against::V35 => ServerKind::Etcd35,
            Against::V34 => ServerKind::Etcd34,
        },
        route: cli.route,
        areas: cli.areas,
        shrink: Duration::from_secs(cli.shrink),
        failures: cli.failures,
        workers: cli.workers,
        fault: cli.fault,
    });
    let summary = session.run(|failure| {
        let _ = writeln!(out, "{failure}\n");
    });
    for (row, times) in &summary.excused {
        let _ = writeln!(out, "{row}: needed {times} times");
    }
    let _ = writeln!(
        out,
        "seed {}: {} sequences, {} requests to each server, {} answered differently",
        cli.seed,
        summary.sequences,
        summary.asked,
        summary.failures.len()
    );
    match summary.failures.is_empty() {
        true => ExitCode::SUCCESS,
        false => ExitCode::FAILURE,
    }
}
