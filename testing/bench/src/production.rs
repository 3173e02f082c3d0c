//! The load of Kubernetes under the conditions of production, on etcd, on Ferrite and on the floor in turn.

use std::fmt::Write as _;
use std::time::Duration;

use crate::background_load::BackgroundLoad;
use crate::error::Result;
use crate::floor::Floor;
use crate::kubernetes::{ApiServers, Figures, POD_WRITES, Size};
use crate::report::say;
use crate::servers::{Cluster, Conditions, Program};
use crate::table::median;

/// Requests before the first measured run.
pub(crate) const WARM_UP: Duration = Duration::from_secs(1);

/// The length of a measurement.
#[derive(Debug, Clone, Copy, clap::Args)]
pub struct Length {
    /// Seconds of each run.
    #[arg(long, default_value_t = 20)]
    seconds: u64,
    /// Runs of each row on each program.
    #[arg(long, default_value_t = 3)]
    pub runs: usize,
}

/// One measurement.
#[derive(Debug, Clone, Copy, clap::Args)]
pub struct Row {
    #[command(flatten)]
    size: Size,
    /// Members of the cluster.
    #[arg(long, default_value_t = 3)]
    members: usize,
    /// Other work at the same time.
    #[arg(long)]
    beside: Option<BackgroundLoad>,
}

const LOCAL: Conditions = Conditions::NONE;
const TLS: Conditions = Conditions { tls: true, ..LOCAL };
const REGION: Conditions = Conditions {
    sync_ms: Some(5),
    peer_delay_ms: Some(1),
    ..TLS
};

const STEADY: [(u64, &str, Conditions); 3] = [
    (1_000, "plain HTTP, local disk", LOCAL),
    (1_000, "TLS, 5 ms sync, 2 ms round trip", REGION),
    (5_000, "TLS, 5 ms sync, 2 ms round trip", REGION),
];

fn three_members(nodes: u64) -> Row {
    let size = Size {
        nodes,
        pods_per_node: 2,
        pod_writes: POD_WRITES,
    };
    Row {
        size,
        members: 3,
        beside: None,
    }
}

/// Returns the Markdown table of the steady load under each set of conditions.
///
/// # Errors
/// A cluster does not start, or a member ends.
pub async fn steady(programs: &[Program; 2], length: Length) -> Result<String> {
    let mut table = String::from(
        "| nodes | conditions | cores, etcd | Ferrite | floor | **CPU ×** | p99 ms, etcd | Ferrite | floor | **p99 ×** | MiB, etcd | Ferrite |\n|---|---|---|---|---|---|---|---|---|---|---|---|\n",
    );
    let mut failures = String::new();
    for (nodes, name, conditions) in STEADY {
        let programs = programs.clone().map(|p| Program { conditions, ..p });
        let all = measure(&programs, true, three_members(nodes), length).await?;
        let (etcd, ferrite, floor) = (&all[0], &all[1], &all[2]);
        // Writing to a String cannot fail.
        let _ = writeln!(
            table,
            "| {nodes} | {name} | {:.2} | {:.2} | {:.2} | **{:.2}** | {:.1} | {:.1} | {:.1} | **{:.2}** | {:.0} | {:.0} |",
            etcd.cores,
            ferrite.cores,
            floor.cores,
            ferrite.cores / etcd.cores,
            etcd.p99_ms,
            ferrite.p99_ms,
            floor.p99_ms,
            ferrite.p99_ms / etcd.p99_ms,
            etcd.rss_mib,
            ferrite.rss_mib,
        );
        failures.push_str(&failed_calls(name, etcd, ferrite));
    }
    Ok(table + &failures)
}

fn failed_calls(row: &str, etcd: &Figures, ferrite: &Figures) -> String {
    match (etcd.errors, ferrite.errors) {
        (0, 0) => String::new(),
        (etcd, ferrite) => format!("\n{row}: {etcd} calls failed on etcd, {ferrite} on Ferrite.\n"),
    }
}

/// Measures one row on each program in turn, and then on the floor if asked to. Prints and returns the medians of each.
///
/// # Errors
/// A cluster does not start, or a member ends.
pub(crate) async fn measure(
    programs: &[Program],
    with_floor: bool,
    row: Row,
    length: Length,
) -> Result<Vec<Figures>> {
    let duration = Duration::from_secs(length.seconds);
    let mut stores = Vec::new();
    for program in programs {
        let cluster = Cluster::start(program, row.members).await?;
        let servers = ApiServers::start(&cluster.endpoints(), row.size).await?;
        servers.run(WARM_UP).await;
        stores.push((servers, cluster, Vec::new()));
    }
    let mut floor = match programs.first().filter(|_| with_floor) {
        Some(program) => Some((Floor::start(program.conditions).await?, Vec::new())),
        None => None,
    };
    for _ in 0..length.runs {
        for (servers, cluster, runs) in &mut stores {
            let _other_work = match row.beside {
                Some(load) => Some(
                    load.start(&cluster.endpoints()[cluster.leader().await?])
                        .await?,
                ),
                None => None,
            };
            runs.push(Figures::of(&cluster.pids(), servers.run(duration)).await?);
        }
        if let Some((floor, runs)) = &mut floor {
            runs.push(Figures::of(&floor.pids(), floor.run(row.size, duration)).await?);
        }
    }
    let runs = stores
        .iter()
        .map(|(_, cluster, runs)| (cluster.name(), runs));
    let runs = runs.chain(floor.iter().map(|(_, runs)| ("floor", runs)));
    Ok(runs.map(|(name, runs)| summarize(name, runs)).collect())
}

fn summarize(name: &str, runs: &[Figures]) -> Figures {
    let of = |figure: fn(&Figures) -> f64| median(&runs.iter().map(figure).collect::<Vec<_>>());
    let all = Figures {
        cores: of(|run| run.cores),
        own_cores: of(|run| run.own_cores),
        p50_ms: of(|run| run.p50_ms),
        p99_ms: of(|run| run.p99_ms),
        rss_mib: of(|run| run.rss_mib),
        written_mib: of(|run| run.written_mib),
        errors: runs.iter().map(|run| run.errors).sum(),
    };
    for (number, run) in (1..).zip(runs).filter(|_| runs.len() > 1) {
        say(&format!("  run {number} of {name}: {run}"));
    }
    say(&format!("{name}: {all}"));
    all
}
