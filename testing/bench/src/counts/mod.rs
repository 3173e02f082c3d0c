//! Counts the work of single requests on the leader and on a follower. Only the wake-ups need an idle machine.

mod callgrind;
mod clock;
#[cfg(test)]
mod recorded;
mod requests;

use std::fmt::Write as _;
use std::path::Path;

use self::callgrind::Counts;
use self::clock::Clock;
use self::requests::{REQUESTS, Request, Sender};
use crate::error::{Error, Result};
use crate::procstat;
use crate::servers::{Cluster, Program};

const ROLES: [&str; 2] = ["leader", "follower"];
const VALUE_BYTES: usize = 900;
/// Requests between two readings of the counters. Each such batch has one commit of the database.
const BATCH: u64 = 20;
/// The median of this many batches counts, because a race can move work from one into the next.
const BATCHES: usize = 7;

/// Starts members that do little by timers. `wrapper` has the variables and the command that run them.
async fn start(program: &Program, wrapper: Vec<String>) -> Result<Cluster> {
    let mut program = program.clone();
    let path = std::mem::replace(&mut program.path, "env".into());
    program.arguments = [wrapper, vec![path.display().to_string()]].concat();
    let flags = format!(
        "--heartbeat-interval=1000 --election-timeout=10000 --backend-batch-interval=1h --backend-batch-limit={BATCH}"
    );
    program.arguments.extend(flags.split(' ').map(String::from));
    program.conditions.processors = Some(2);
    Cluster::start(&program, 3).await
}

/// The counts of one batch, for each request and each role.
async fn count_work(program: &Program, profiles: &Path) -> Result<Vec<[Counts; 2]>> {
    let clock = Clock::build()?;
    let cluster = start(
        program,
        [clock.variables(), callgrind::command(profiles)].concat(),
    )
    .await?;
    callgrind::order(&cluster.pids(), "instrumentation on")?;
    let mut sender = Sender::connect(&cluster, VALUE_BYTES).await?;
    // The members need their timers until all their streams are open.
    sender.repeat(Request::Update, BATCH).await?;
    clock.freeze()?;
    // On a busy machine, the members may have held an election by then.
    sender.find_leader(&cluster).await?;
    let pids = sender.members.map(|it| cluster.pids()[it]);
    let (mut all, mut dumps) = (Vec::new(), 0);
    for request in REQUESTS {
        let mut batches = [Vec::new(), Vec::new()];
        sender.repeat(request, BATCH).await?;
        callgrind::order(&pids, "zero")?;
        for _ in 0..BATCHES {
            sender.repeat(request, BATCH).await?;
            callgrind::order(&pids, "dump")?;
            dumps += 1;
            for (batches, pid) in batches.iter_mut().zip(pids) {
                batches.push(callgrind::read(profiles, pid, dumps)?);
            }
        }
        all.push(batches.map(|mut it| {
            std::array::from_fn(|at| {
                it.select_nth_unstable_by_key(BATCHES / 2, |counts| counts[at])
                    .1[at]
            })
        }));
    }
    Ok(all)
}

/// The wake-ups for one request. Valgrind would add its own.
async fn count_wake_ups(program: &Program, request: Request) -> Result<[f64; 2]> {
    const TIMES: u64 = 1_000;
    let cluster = start(program, Vec::new()).await?;
    let mut sender = Sender::connect(&cluster, VALUE_BYTES).await?;
    let [leader, follower] = sender.members.map(|it| cluster.pids()[it]);
    let read = || Ok::<_, Error>([procstat::sleeps(leader)?, procstat::sleeps(follower)?]);
    let before = read()?;
    sender.repeat(request, TIMES).await?;
    let after = read()?;
    Ok([0, 1].map(|at| after[at].saturating_sub(before[at]) as f64 / TIMES as f64))
}

/// The copies of a value outside the kernel: by how much the copied bytes grow with the value.
async fn count_copies(program: &Program, request: Request) -> Result<[f64; 2]> {
    const TIMES: u64 = 500;
    const SIZES: [usize; 2] = [VALUE_BYTES, 10_000];
    let mut copies = [0.0; 2];
    for (bytes, sign) in SIZES.into_iter().zip([-1.0, 1.0]) {
        let command = [
            "valgrind",
            "--tool=dhat",
            "--mode=copy",
            "--dhat-out-file=/dev/null",
            "--soname-synonyms=somalloc=none",
        ];
        let mut cluster = start(program, command.map(String::from).into()).await?;
        let mut sender = Sender::connect(&cluster, bytes).await?;
        sender.repeat(request, TIMES).await?;
        cluster.stop().await?;
        for (copies, member) in copies.iter_mut().zip(sender.members) {
            let log = std::fs::read_to_string(cluster.data_dir(member).with_extension("log"))
                .map_err(Error::io("reading a log"))?;
            let (_, total) = log
                .split_once("== Total:")
                .ok_or_else(|| Error::msg("valgrind has logged no total"))?;
            let total = procstat::field(&total.replace(',', ""), "");
            *copies += sign * total as f64 / (TIMES as f64 * (SIZES[1] - SIZES[0]) as f64);
        }
    }
    Ok(copies)
}

/// Returns the Markdown table of all counts. The profiles of callgrind stay in `profiles`.
///
/// # Errors
/// Valgrind is missing, or a cluster does not serve.
pub async fn table(program: &Program, profiles: &Path) -> Result<String> {
    let mut table = String::from(
        "| request | member | instructions | allocations | system calls | copies of the value | wake-ups |\n|---|---|---:|---:|---:|---:|---:|\n",
    );
    for (request, work) in REQUESTS
        .into_iter()
        .zip(count_work(program, profiles).await?)
    {
        let (copies, wake_ups) = (
            count_copies(program, request).await?,
            count_wake_ups(program, request).await?,
        );
        for (at, role) in ROLES.into_iter().enumerate() {
            let [instructions, allocations, calls] = work[at].map(|it| it as f64 / BATCH as f64);
            // Writing to a String cannot fail.
            let _ = writeln!(
                table,
                "| {request:?} | {role} | {instructions:.0} | {allocations:.0} | {calls:.1} | {:.0} | {:.1} |",
                copies[at].max(0.0),
                wake_ups[at]
            );
        }
    }
    Ok(table)
}
