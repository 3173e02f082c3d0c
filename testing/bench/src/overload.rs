//! What members do beyond their capacity, and after a disturbance below it.
//!
//! The members have one processor and the load generator has another, so that neither takes time from the other.

use std::fmt::Write as _;
use std::time::Duration;

use futures_util::future::join_all;
use rustix::process::{Pid, Signal, kill_process};
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};
use tokio::time::sleep;

use crate::capacity::{self, CONDITIONS};
use crate::closed_loop::Outcome;
use crate::error::{Error, Result};
use crate::kubernetes::{ApiServers, Figures};
use crate::production::WARM_UP;
use crate::report::{Latency, say};
use crate::servers::{Cluster, Program};

/// Stored objects of each kind. No object is written twice within the deadline of a call, up to as many nodes as there are Leases.
const OBJECTS: [u64; 4] = [300_000, 10_000, 30_000, 0];
const API_SERVERS: usize = 3;
const SECOND: Duration = Duration::from_secs(1);
/// Length of a run in the search for the capacity.
const SEARCH_RUN: Duration = Duration::from_secs(4);
/// A disturbance begins after this time.
const QUIET: Duration = Duration::from_secs(3);
const PAUSE: Duration = Duration::from_secs(2);

/// What happens to the members.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Case {
    /// They stand still for two seconds, at two thirds of their capacity.
    Pause,
    /// An API server lists all Pods and compacts, at the same load.
    List,
    /// They get twice their capacity.
    Double,
    /// The leader is killed at two thirds of their capacity. It needs three members, and must be the last case.
    Kill,
}

/// The flags of the measurement.
#[derive(Debug, Clone, clap::Args)]
pub struct Options {
    /// Members of the cluster. Of several, only the followers have clients.
    #[arg(long, default_value_t = 1)]
    members: usize,
    /// Their capacity in nodes. Without it, it is searched first.
    #[arg(long)]
    capacity: Option<u64>,
    /// What happens to them, in this order.
    #[arg(long, value_delimiter = ',', default_value = "pause,list,double")]
    cases: Vec<Case>,
}

/// Starts the members on one processor, and moves this thread to another.
async fn start_apart(program: &Program, members: usize) -> Result<Cluster> {
    let allowed = sched_getaffinity(None).map_err(Error::msg)?;
    let mut processors = (0..CpuSet::MAX_CPU).filter(|it| allowed.is_set(*it));
    let mut take_next = || {
        let mut one = CpuSet::new();
        one.set(
            processors
                .next()
                .ok_or_else(|| Error::msg("this needs two processors"))?,
        );
        sched_setaffinity(None, &one).map_err(Error::msg)
    };
    take_next()?;
    let cluster = Cluster::start(
        &Program {
            conditions: CONDITIONS,
            ..program.clone()
        },
        members,
    )
    .await?;
    take_next().map(|()| cluster)
}

fn signal_all(cluster: &Cluster, signal: Signal) -> Result<()> {
    let mut pids = cluster
        .pids()
        .into_iter()
        .filter_map(|it| Pid::from_raw(it.cast_signed()));
    pids.try_for_each(|pid| kill_process(pid, signal))
        .map_err(Error::msg)
}

/// Prints a Markdown table for each case, with a row for the calls that were due in each second.
///
/// # Errors
/// The cluster does not start, or a member ends.
pub async fn run(program: &Program, options: &Options) -> Result<()> {
    let mut cluster = start_apart(program, options.members).await?;
    let (leader, mut endpoints) = (cluster.leader().await?, cluster.endpoints());
    if endpoints.len() > 1 {
        endpoints.remove(leader);
    }
    let endpoints: Vec<_> = endpoints.into_iter().cycle().take(API_SERVERS).collect();
    let servers = ApiServers::start_with(&endpoints, capacity::size(1_000), OBJECTS).await?;
    servers.run(WARM_UP).await;
    let trial = async |nodes| Figures::of(&cluster.pids(), servers.run_as(nodes, SEARCH_RUN)).await;
    let capacity = match options.capacity {
        Some(nodes) => nodes,
        None => capacity::search(trial).await?,
    };
    for case in &options.cases {
        let (nodes, seconds) = match case {
            Case::Double => (capacity * 2, 25),
            _ => (capacity * 2 / 3, 12),
        };
        let load = join_all((0..seconds).map(async |second| {
            sleep(SECOND * second).await;
            servers.run_as(nodes, SECOND).await
        }));
        let disturbance = async {
            sleep(QUIET).await;
            match case {
                Case::Pause => {
                    signal_all(&cluster, Signal::STOP)?;
                    sleep(PAUSE).await;
                    signal_all(&cluster, Signal::CONT)
                }
                Case::List => servers
                    .list_and_compact()
                    .await
                    .map_err(Error::call("listing Pods")),
                Case::Double => Ok(()),
                Case::Kill => cluster.kill(leader),
            }
        };
        let (outcomes, disturbed) = tokio::join!(load, disturbance);
        say(&format!(
            "\n{case:?}, {nodes} nodes:\n\n{}",
            table(outcomes)
        ));
        disturbed?;
    }
    Ok(())
}

fn table(seconds: Vec<Vec<Outcome>>) -> String {
    let mut table = String::from(
        "| second | answered | failed | p50 ms | p99 ms | delay of watchers, ms |\n|---:|---:|---:|---:|---:|---:|\n",
    );
    let mut all = Outcome::default();
    let of = |outcome: &Outcome, figure: fn(Latency) -> f64| {
        Latency::of(outcome.latencies.clone()).map_or(f64::INFINITY, figure) / 1e3
    };
    for (second, mut outcomes) in seconds.into_iter().enumerate() {
        let delays = outcomes
            .pop()
            .filter(|it| it.errors == 0)
            .unwrap_or_default();
        let mut calls = Outcome::default();
        outcomes.into_iter().for_each(|it| calls.absorb(it));
        // Writing to a String cannot fail.
        let _ = writeln!(
            table,
            "| {second} | {} | {} | {:.0} | {:.0} | {:.0} |",
            calls.latencies.len(),
            calls.errors,
            of(&calls, |it| it.p50_us),
            of(&calls, |it| it.p99_us),
            of(&delays, |it| it.max_us)
        );
        all.absorb(calls);
    }
    let first_error = all.first_error.as_deref().unwrap_or("none");
    format!(
        "{table}\nAll seconds: {} answers, p90 {:.0} ms, p99 {:.0} ms. First error: {first_error}",
        all.latencies.len(),
        of(&all, |it| it.p90_us),
        of(&all, |it| it.p99_us)
    )
}
