//! Searches the most nodes of Kubernetes that three members carry.

use std::fmt::Write as _;
use std::time::Duration;

use crate::error::Result;
use crate::floor::Floor;
use crate::kubernetes::{ApiServers, Figures, Size};
use crate::production::WARM_UP;
use crate::report::say;
use crate::servers::{Cluster, Conditions, Program};

/// A store carries a load if the median latency is below this, and no call fails.
const P50_MAX_MS: f64 = 50.0;
/// A search begins with this many nodes.
const FIRST_NODES: u64 = 8_000;
/// It ends when its bounds differ by at most this part of the lower one.
const PRECISION: u64 = 8;

pub(crate) const CONDITIONS: Conditions = Conditions {
    tls: true,
    sync_ms: Some(1),
    ..Conditions::NONE
};

pub(crate) fn size(nodes: u64) -> Size {
    Size {
        nodes,
        pods_per_node: 1,
        pod_writes: 10,
    }
}

fn is_carried(run: &Figures) -> bool {
    run.p50_ms < P50_MAX_MS && run.errors == 0
}

/// Doubles the nodes until a run fails, and then halves the interval. Returns the most nodes that were carried, and all runs.
pub(crate) async fn search(
    mut run: impl AsyncFnMut(u64) -> Result<Figures>,
) -> Result<(u64, Vec<(u64, Figures)>)> {
    let (mut carried, mut failed, mut runs) = (0, None, Vec::new());
    while failed.is_none_or(|failed| failed - carried > carried.max(FIRST_NODES / 2) / PRECISION) {
        let nodes = failed.map_or(FIRST_NODES.max(2 * carried), |failed| {
            u64::midpoint(carried, failed)
        });
        let figures = run(nodes).await?;
        say(&format!("{nodes} nodes: {figures}"));
        match is_carried(&figures) {
            true => carried = nodes,
            false => failed = Some(nodes),
        }
        runs.push((nodes, figures));
    }
    runs.sort_by_key(|(nodes, _)| *nodes);
    Ok((carried, runs))
}

/// Returns the Markdown table of all runs of the search on each program, and of the floor at each capacity.
///
/// # Errors
/// A cluster does not start, or a member ends.
pub async fn table(programs: &[Program; 2], duration: Duration) -> Result<String> {
    let mut table = String::from(
        "| program | nodes | cores | cores of the generator | p50 ms | p99 ms | failed |\n|---|---:|---:|---:|---:|---:|---:|\n",
    );
    let mut capacities = Vec::new();
    for program in programs {
        let program = Program {
            conditions: CONDITIONS,
            ..program.clone()
        };
        let (capacity, runs) = search(async |nodes| {
            let cluster = Cluster::start(&program, 3).await?;
            let servers = ApiServers::start(&cluster.endpoints(), size(nodes)).await?;
            servers.run(WARM_UP).await;
            Figures::of(&cluster.pids(), servers.run(duration)).await
        })
        .await?;
        let floor = Floor::start(CONDITIONS).await?;
        let least = Figures::of(&floor.pids(), floor.run(size(capacity), duration)).await?;
        let rows = runs.iter().map(|(nodes, run)| (program.name, *nodes, run));
        for (name, nodes, run) in rows.chain([("floor", capacity, &least)]) {
            let mark = if nodes == capacity { "**" } else { "" };
            // Writing to a String cannot fail.
            let _ = writeln!(
                table,
                "| {name} | {mark}{nodes}{mark} | {:.2} | {:.2} | {:.1} | {:.1} | {} |",
                run.cores, run.own_cores, run.p50_ms, run.p99_ms, run.errors
            );
        }
        capacities.push(capacity as f64);
    }
    Ok(format!(
        "{table}\nFerrite carries **{:.1} times** as many nodes.\n",
        capacities[1] / capacities[0]
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_search_ends_just_below_the_capacity() {
        for (capacity, expected) in [(0, 0), (5_200, 5_000), (15_500, 15_000), (75_000, 72_000)] {
            let run = async |nodes| {
                Ok(Figures {
                    errors: u64::from(nodes > capacity),
                    ..Figures::default()
                })
            };
            assert_eq!(search(run).await.expect("no error").0, expected);
        }
    }
}
