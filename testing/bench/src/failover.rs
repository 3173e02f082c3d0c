//! How long writes wait after `kill -9` of the leader, for Ferrite and for etcd.

use std::fmt::Write as _;
use std::time::{Duration, Instant};

use ferrite_proto::etcdserverpb as pb;
use tokio::time::timeout;

use crate::client::Client;
use crate::error::{Error, Result};
use crate::servers::{Cluster, Program};

/// Members of each cluster.
const MEMBERS: usize = 3;
/// A member that returned must be followed by the others before the next kill.
const SETTLE: Duration = Duration::from_secs(1);
/// Deadline of each put. Without one, a put that went to the dead leader would measure the server's timeout of seven seconds.
const DEADLINE: Duration = Duration::from_millis(250);
/// No put may wait longer than this.
const PUT_MAX: Duration = Duration::from_secs(60);

/// Kills the leader of each cluster `rounds` times, and repeats a put at a follower from each kill until it succeeds.
/// Returns these times as a Markdown table.
///
/// # Errors
/// A cluster does not start, or accepts no put.
pub async fn run(programs: &[Program], rounds: usize) -> Result<String> {
    let mut table = String::from(
        "| first successful put after `kill -9` of the leader | median, ms | slowest, ms |\n|---|---|---|\n",
    );
    for program in programs {
        let mut cluster = Cluster::start(program, MEMBERS).await?;
        let mut latencies = Vec::new();
        for round in 0..rounds {
            tokio::time::sleep(SETTLE).await;
            let leader = cluster.leader().await?;
            let follower = (leader + 1 + round % (MEMBERS - 1)) % MEMBERS;
            let mut client = Client::connect(&cluster.endpoints()[follower]).await?;
            let killed = Instant::now();
            cluster.kill(leader)?;
            while !matches!(timeout(DEADLINE, client.put(put(round))).await, Ok(Ok(_))) {
                if killed.elapsed() > PUT_MAX {
                    return Err(Error::msg(format!("{} accepts no put", cluster.name())));
                }
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            latencies.push(killed.elapsed().as_secs_f64() * 1000.0);
            cluster.start_again(leader).await?;
        }
        latencies.sort_by(f64::total_cmp);
        // Writing to a String cannot fail.
        let _ = writeln!(
            table,
            "| {} | {:.0} | {:.0} |",
            cluster.name(),
            latencies[latencies.len() / 2],
            latencies[latencies.len() - 1]
        );
    }
    Ok(table)
}

fn put(round: usize) -> pb::PutRequest {
    pb::PutRequest {
        key: "failover".into(),
        value: round.to_string().into(),
        ..Default::default()
    }
}
