//! The budget of a request: the CPU time that each thread of a member takes for one put or one get.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use crate::closed_loop::Measurement;
use crate::compare::{KEY_SPACE, fill};
use crate::error::{Error, Result};
use crate::procstat::thread_times;
use crate::servers::{Cluster, Program};
use crate::workload::{Keys, Run, Workload};

/// Threads that take less than this, in microseconds per operation, are not listed.
const LISTED_FROM_US: f64 = 0.05;

/// CPU seconds by the name of the thread.
type Times = BTreeMap<String, f64>;

/// Measures puts and linearizable gets of one and of 64 clients on a cluster of `members`, and returns a Markdown table
/// with the CPU time of each thread of the leader, and of all threads of a follower.
///
/// # Errors
/// The cluster does not start, or a member ends.
pub async fn run(program: &Program, members: usize, quick: bool) -> Result<String> {
    let cluster = Cluster::start(program, members).await?;
    fill(&cluster, KEY_SPACE).await?;
    let leader = cluster.leader().await?;
    let scale = if quick { 3 } else { 1 };
    let mut columns = Vec::new();
    for (name, put, clients, total) in [
        ("put, 1 client", true, 1, 12_000),
        ("put, 64 clients", true, 64, 120_000),
        ("get, 1 client", false, 1, 24_000),
        ("get, 64 clients", false, 64, 180_000),
    ] {
        let run = workload(&cluster, leader, put, clients, total / scale);
        let before = times(&cluster)?;
        let report = run.measure().await?;
        if let Some(error) = report.first_error {
            return Err(Error::msg(format!("{name}: {error}")));
        }
        let after = times(&cluster)?;
        let used: Vec<Times> = (before.iter().zip(&after))
            .map(|(before, after)| per_operation(before, after, report.ops))
            .collect();
        columns.push((name, used));
    }
    Ok(table(&columns, leader))
}

/// Measures puts and linearizable gets of 64 clients on one member with 1, 2 and 4 serving threads, and returns a
/// Markdown table with the server's CPU time for an operation.
///
/// # Errors
/// The member does not start, or ends.
pub async fn threads(program: &Program, quick: bool) -> Result<String> {
    let scale = if quick { 3 } else { 1 };
    let mut rows = String::from("| serving threads | put, µs | get, µs |\n|---|---|---|\n");
    for threads in [1, 2, 4] {
        let mut program = program.clone();
        // A member serves clients on half of its processors.
        program.conditions.processors = Some(2 * threads);
        let cluster = Cluster::start(&program, 1).await?;
        fill(&cluster, KEY_SPACE).await?;
        let mut costs = Vec::new();
        for put in [true, false] {
            let mut run = workload(&cluster, 0, put, 64, 180_000 / scale);
            run.measurement.pids = cluster.pids();
            let mut turns = Vec::new();
            for _ in 0..3 {
                let report = run.measure().await?;
                if let Some(error) = report.first_error {
                    return Err(Error::msg(format!("{threads} threads: {error}")));
                }
                turns.push(report.server_cpu_us_per_op.unwrap_or_default());
            }
            turns.sort_by(f64::total_cmp);
            costs.push(turns[1]);
        }
        // Writing to a String cannot fail.
        let _ = writeln!(rows, "| {threads} | {:.1} | {:.1} |", costs[0], costs[1]);
    }
    Ok(rows)
}

/// Returns a run of `total` operations against one member.
fn workload(cluster: &Cluster, member: usize, put: bool, clients: usize, total: u64) -> Run {
    let keys = Keys::random(KEY_SPACE);
    Run {
        workload: match put {
            true => Workload::Put {
                keys,
                val_size: 256,
            },
            false => Workload::Get {
                keys,
                serializable: false,
            },
        },
        endpoints: vec![cluster.endpoints()[member].clone()],
        clients,
        connections: clients.min(8),
        measurement: Measurement {
            pids: Vec::new(),
            total,
            warmup: 0,
        },
        label: String::new(),
    }
}

fn times(cluster: &Cluster) -> Result<Vec<Times>> {
    cluster.pids().into_iter().map(thread_times).collect()
}

/// Microseconds per operation.
fn per_operation(before: &Times, after: &Times, operations: u64) -> Times {
    let used = |(thread, seconds): (&String, &f64)| {
        let seconds = seconds - before.get(thread).unwrap_or(&0.0);
        (thread.clone(), seconds * 1e6 / operations.max(1) as f64)
    };
    after.iter().map(used).collect()
}

fn table(columns: &[(&str, Vec<Times>)], leader: usize) -> String {
    let mut out = String::from("| thread, CPU µs per operation |");
    // Writing to a String cannot fail.
    for (name, _) in columns {
        let _ = write!(out, " {name} |");
    }
    let _ = write!(out, "\n|---|{}\n", "---|".repeat(columns.len()));
    let mut threads: Vec<&String> = (columns.iter())
        .flat_map(|(_, members)| members[leader].iter())
        .filter(|(_, used)| **used >= LISTED_FROM_US)
        .map(|(thread, _)| thread)
        .collect();
    threads.sort();
    threads.dedup();
    let mut row = |name: &str, figure: &dyn Fn(&[Times]) -> f64| {
        let _ = write!(out, "| {name} |");
        for (_, members) in columns {
            let _ = write!(out, " {:.1} |", figure(members));
        }
        out.push('\n');
    };
    for thread in threads {
        row(&format!("`{thread}`"), &|members| {
            members[leader].get(thread).copied().unwrap_or(0.0)
        });
    }
    row("all of the leader", &|members| {
        members[leader].values().sum()
    });
    let followers = columns.first().map_or(0, |(_, members)| members.len()) - 1;
    if followers > 0 {
        row("all of a follower", &|members| {
            let all = members.iter().enumerate().filter(|(at, _)| *at != leader);
            let sum: f64 = all.flat_map(|(_, member)| member.values()).sum();
            sum / followers as f64
        });
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_has_the_leaders_threads_and_the_mean_follower() {
        let member =
            |raft, idle| Times::from([("raft".to_owned(), raft), ("idle".to_owned(), idle)]);
        let columns = [(
            "put",
            vec![member(1.0, 0.0), member(5.0, 0.01), member(3.0, 0.0)],
        )];
        let text = table(&columns, 1);
        assert_eq!(
            text,
            "| thread, CPU µs per operation | put |\n|---|---|\n| `raft` | 5.0 |\n| all of the leader | 5.0 |\n| all of a follower | 2.0 |\n"
        );
        let used = per_operation(&member(1.0, 0.0), &member(1.5, 0.0), 1000);
        assert_eq!(used["raft"], 500.0);
    }
}
