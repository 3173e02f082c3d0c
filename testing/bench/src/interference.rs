//! How much other work delays small puts. Runs without and with that work alternate, so that both see a machine of the same speed.

use std::fmt::Write as _;

use crate::background_load::BackgroundLoad;
use crate::closed_loop::Measurement;
use crate::compare::{KEY_SPACE, SETTLE, fill};
use crate::error::{Error, Result};
use crate::report::say;
use crate::servers::{Cluster, Program};
use crate::table::median;
use crate::workload::{Keys, Run, Workload};

/// The loads and their rows. Compactions come last, because followers continue them after the run.
const LOADS: [(BackgroundLoad, &str); 6] = [
    (BackgroundLoad::Watchers, "10,000 watchers"),
    (BackgroundLoad::Range, "ranges of all keys"),
    (BackgroundLoad::Defragmentation, "defragmentations"),
    (BackgroundLoad::Txn, "txns of 1.5 MiB"),
    (BackgroundLoad::Value, "values of 1.5 MiB"),
    (BackgroundLoad::Compaction, "compactions"),
];
/// Cluster sizes, each with the number of puts in a run.
const CLUSTERS: [(usize, u64); 2] = [(1, 40_000), (3, 20_000)];
/// Number of runs with each load. Each has a new cluster.
const RUNS: usize = 5;

/// Returns a Markdown table with the p99 of puts, without and with each load.
///
/// # Errors
/// A cluster does not start, or a put fails.
pub async fn run(program: &Program) -> Result<String> {
    let mut table = String::from(
        "| puts beside | members | p99 ms alone | beside | **×** |\n|---|---|---|---|---|\n",
    );
    for (members, total) in CLUSTERS {
        let mut rows = LOADS.map(|(load, name)| (load, name, Vec::new(), Vec::new()));
        for run in 1..=RUNS {
            say(&format!("{members} member(s): run {run} of {RUNS}"));
            let cluster = Cluster::start(program, members).await?;
            fill(&cluster, KEY_SPACE).await?;
            for (load, _, alone, beside) in &mut rows {
                alone.push(p99_ms(&cluster, None, total).await?);
                beside.push(p99_ms(&cluster, Some(*load), total).await?);
            }
        }
        for (_, name, alone, beside) in rows {
            let (alone, beside) = (median(&alone), median(&beside));
            let ratio = beside / alone;
            // Writing to a String cannot fail.
            let _ = writeln!(
                table,
                "| {name} | {members} | {alone:.1} | {beside:.1} | **{ratio:.1}** |"
            );
        }
    }
    Ok(table)
}

async fn p99_ms(cluster: &Cluster, load: Option<BackgroundLoad>, total: u64) -> Result<f64> {
    tokio::time::sleep(SETTLE).await;
    let (keys, val_size) = (Keys::random(KEY_SPACE), 256);
    let workload = match load {
        Some(load) => Workload::Beside {
            load,
            keys,
            val_size,
        },
        None => Workload::Put { keys, val_size },
    };
    let run = Run {
        workload,
        endpoints: cluster.endpoints(),
        clients: 64,
        connections: 8,
        measurement: Measurement {
            pids: Vec::new(),
            total,
            warmup: total / 10,
        },
        label: String::new(),
    };
    let report = run.measure().await?;
    match report.first_error {
        Some(error) => Err(Error::msg(format!("a put failed: {error}"))),
        None => Ok(report.latency.map_or(0.0, |latency| latency.p99_us / 1e3)),
    }
}
