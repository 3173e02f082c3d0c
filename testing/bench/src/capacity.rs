//! Searches the most nodes of Kubernetes that three members carry.

use std::fmt::Write as _;
use std::time::Duration;

use crate::error::Result;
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
/// The searches for each program. Two can differ by a third.
const SEARCHES: usize = 3;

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

/// Doubles the nodes until a run fails, and then halves the interval. Returns the most nodes that were carried.
pub(crate) async fn search(mut run: impl AsyncFnMut(u64) -> Result<Figures>) -> Result<u64> {
    let (mut carried, mut failed) = (0, None);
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
    }
    Ok(carried)
}

/// Searches the capacity of each program in turn, several times. Returns a Markdown table that compares them with the first.
///
/// # Errors
/// A cluster does not start, or a member ends.
pub async fn table(programs: &[Program], duration: Duration) -> Result<String> {
    let mut capacities = vec![[0; SEARCHES]; programs.len()];
    for round in 0..SEARCHES {
        for (program, found) in programs.iter().zip(&mut capacities) {
            let program = Program {
                conditions: CONDITIONS,
                ..program.clone()
            };
            say(&format!("search {} for {}", round + 1, program.name));
            found[round] = search(async |nodes| {
                let cluster = Cluster::start(&program, 3).await?;
                let servers = ApiServers::start(&cluster.endpoints(), size(nodes)).await?;
                servers.run(WARM_UP).await;
                Figures::of(&cluster.pids(), servers.run(duration)).await
            })
            .await?;
        }
    }
    let mut table = String::from(
        "| program | nodes in each search | **×, median** | range |\n|---|---|---:|---|\n",
    );
    for (program, found) in programs.iter().zip(&capacities) {
        let mut ratios: [f64; SEARCHES] =
            std::array::from_fn(|at| found[at] as f64 / capacities[0][at] as f64);
        ratios.sort_by(f64::total_cmp);
        let ([lowest, median, highest], nodes) =
            (ratios, found.map(|it| it.to_string()).join(", "));
        // Writing to a String cannot fail.
        let _ = writeln!(
            table,
            "| {} | {nodes} | **{median:.1}** | {lowest:.1} to {highest:.1} |",
            program.name
        );
    }
    Ok(table)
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
            assert_eq!(search(run).await.expect("no error"), expected);
        }
    }
}
