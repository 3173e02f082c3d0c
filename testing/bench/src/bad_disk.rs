//! What clients see while the syncs of one member, or of all, are slow or hang.

use std::fmt::Write as _;
use std::time::Duration;

use ferrite_conditions::SlowDisk;
use ferrite_proto::etcdserverpb as pb;
use tokio::task::JoinSet;
use tokio::time::{Instant, interval, timeout};

use crate::client::Client;
use crate::closed_loop::{put_request, value};
use crate::error::{Error, Result};
use crate::servers::{Cluster, Program};

const MEMBERS: usize = 3;
/// The members get a put each in turn.
const PUT_INTERVAL: Duration = Duration::from_millis(10);
const DEADLINE: Duration = Duration::from_secs(5);
/// For how long all disks hang together.
const COMMON_HANG: Duration = Duration::from_secs(8);

/// The name of each row, the members with bad disks as counted from the leader, and the time of their syncs.
const ROWS: [(&str, &[usize], Duration); 4] = [
    (
        "of a follower take 300 ms",
        &[1],
        Duration::from_millis(300),
    ),
    ("of a follower hang", &[1], Duration::MAX),
    ("of the leader hang", &[0], Duration::MAX),
    ("of all members hang for 8 s", &[0, 1, 2], Duration::MAX),
];

/// Measures each row for this time, and returns a Markdown table.
///
/// # Errors
/// A cluster does not start.
pub async fn run(programs: &[Program], long: Duration) -> Result<String> {
    let mut table = String::from(
        "| syncs | server | failed puts there | median, ms | p99, ms | failed puts elsewhere | median, ms | p99, ms | elections |\n|---|---|---:|---:|---:|---:|---:|---:|---:|\n",
    );
    for (name, bad, sync_time) in ROWS {
        for program in programs {
            let long = if bad.len() == MEMBERS {
                COMMON_HANG
            } else {
                long
            };
            let cells = measure(program, bad, sync_time, long).await?;
            // Writing to a String cannot fail.
            let _ = writeln!(table, "| {name} | {} | {cells} |", program.name);
        }
    }
    Ok(table)
}

async fn measure(
    program: &Program,
    bad: &[usize],
    sync_time: Duration,
    long: Duration,
) -> Result<String> {
    let mut cluster = Cluster::start(program, MEMBERS).await?;
    let disks =
        (0..MEMBERS).map(|_| SlowDisk::new(Duration::ZERO).map_err(Error::io("delaying syncs")));
    cluster.own_disks = disks.collect::<Result<_>>()?;
    cluster.restart().await?;
    let (leader, mut clients) = (cluster.leader().await?, Vec::new());
    for step in 0..MEMBERS {
        clients.push(Client::connect(&cluster.endpoints()[(leader + step) % MEMBERS]).await?);
    }
    let set_sync_time = |time| {
        bad.iter()
            .for_each(|step| cluster.own_disks[(leader + step) % MEMBERS].set_sync_time(time))
    };
    let term_before = term(&mut clients[2]).await?;
    set_sync_time(sync_time);
    let (mut calls, mut turns, end) = (
        JoinSet::new(),
        interval(PUT_INTERVAL),
        Instant::now() + long,
    );
    for (at, client) in clients.iter().enumerate().cycle() {
        let (due, mut client, is_bad) = (turns.tick().await, client.clone(), bad.contains(&at));
        if due >= end {
            break;
        }
        calls.spawn(async move {
            let answer =
                timeout(DEADLINE, client.put(put_request("key".into(), &value(256)))).await;
            (is_bad, matches!(answer, Ok(Ok(_))).then(|| due.elapsed()))
        });
    }
    set_sync_time(Duration::ZERO);
    let calls = calls.join_all().await;
    // An election that the return of the disks causes has ended by then.
    tokio::time::sleep(DEADLINE / 2).await;
    let elections = term(&mut clients[2]).await? - term_before;
    let [there, elsewhere] = [true, false].map(|is_bad| {
        cells(&Vec::from_iter(
            calls.iter().filter(|it| it.0 == is_bad).map(|it| it.1),
        ))
    });
    Ok(format!("{there} | {elsewhere} | {elections}"))
}

async fn term(client: &mut Client) -> Result<u64> {
    let status = client.status(pb::StatusRequest {}).await;
    Ok(status
        .map_err(Error::call("asking for the term"))?
        .raft_term)
}

/// The failures among these calls, and the median and the p99 of the others.
fn cells(calls: &[Option<Duration>]) -> String {
    let mut times = Vec::from_iter(calls.iter().flatten());
    times.sort_unstable();
    let [median, p99] = [50, 99].map(|percent| {
        let time = times.get(times.len() * percent / 100);
        time.map_or_else(String::new, |it| format!("{:.1}", it.as_secs_f64() * 1e3))
    });
    format!(
        "{} of {} | {median} | {p99}",
        calls.len() - times.len(),
        calls.len()
    )
}
