//! One member with a large database: what its start, its compactions and a new member cost.

use std::fmt::Write as _;
use std::time::Instant;

use bytes::Bytes;
use ferrite_proto::etcdserverpb as pb;

use crate::client::Client;
use crate::error::{Error, Result};
use crate::procstat;
use crate::report::say;
use crate::servers::{Cluster, Program};

/// Puts in one transaction. That makes the fill short, and stays below the limit of operations.
const PUTS_PER_TXN: u64 = 100;
/// Connections that fill the database.
const WRITERS: u64 = 8;
/// Events that share a lease, as in Kubernetes.
const EVENTS_PER_LEASE: u64 = 1000;
const NODES: u64 = 100_000;

/// The content of the database.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct Size {
    /// Pods of 6 KB.
    #[arg(long, default_value_t = 900_000)]
    pods: u64,
    /// Events of 1 KB, with leases.
    #[arg(long, default_value_t = 100_000)]
    events: u64,
    /// Updates of the Leases of 100,000 nodes, of 0.9 KB, that the large compaction deletes.
    #[arg(long, default_value_t = 500_000)]
    updates: u64,
}

/// The figures of one program, each with its name.
type Figures = Vec<(&'static str, f64)>;

/// Returns a table with the figures of both programs, and their ratios.
pub async fn table([etcd, ferrite]: &[Program; 2], size: Size) -> Result<String> {
    let of_etcd = measure(etcd, size).await?;
    let of_ferrite = measure(ferrite, size).await?;
    let mut table = format!(
        "| {} Pods, {} Events, {} updates | etcd | Ferrite | **×** |\n|---|---:|---:|---:|\n",
        size.pods, size.events, size.updates
    );
    for ((name, etcd), (_, ferrite)) in of_etcd.into_iter().zip(of_ferrite) {
        let ratio = ferrite / etcd;
        let _infallible = writeln!(
            table,
            "| {name} | {etcd:.2} | {ferrite:.2} | **{ratio:.2}** |"
        );
    }
    Ok(table)
}

async fn measure(program: &Program, size: Size) -> Result<Figures> {
    let mut figures = Figures::new();
    let mut note = |name, value| {
        say(&format!("{}: {name}: {value:.2}", program.name));
        figures.push((name, value));
    };
    let mut cluster = Cluster::start_with_quota(program, 1, u64::MAX / 2).await?;
    let endpoint = cluster.endpoints().remove(0);
    let mut client = Client::connect(&endpoint).await?;
    let leases = 1..=size.events.div_ceil(EVENTS_PER_LEASE).cast_signed();
    for id in leases.clone() {
        client
            .grant(pb::LeaseGrantRequest { ttl: 3660, id })
            .await
            .map_err(Error::call("granting a lease"))?;
    }
    let started = Instant::now();
    fill(&endpoint, size.pods, 6000, |n| (object_key("pods", n), 0)).await?;
    fill(&endpoint, size.events, 1000, |n| {
        (
            object_key("events", n),
            (n / EVENTS_PER_LEASE + 1).cast_signed(),
        )
    })
    .await?;
    note("fill, s", started.elapsed().as_secs_f64());
    note("restart, s", cluster.restart().await?.as_secs_f64());
    let mut client = Client::connect(&endpoint).await?;
    note(
        "database file, MiB",
        status(&mut client).await?.db_size as f64 / f64::from(1 << 20),
    );
    note(
        "memory without mapped files after the restart, MiB",
        procstat::sample(cluster.pids()[0])?.rss_kib as f64 / 1024.0,
    );
    fill(&endpoint, 4, 900, |_| (object_key("leases", 0), 0)).await?;
    note(
        "compaction of three revisions, s",
        compact(&mut client).await?,
    );
    note(
        "a new learner serves, s",
        cluster.time_learner().await?.as_secs_f64(),
    );
    fill(&endpoint, size.updates, 900, |n| {
        (object_key("leases", n % NODES), 0)
    })
    .await?;
    note("compaction of the updates, s", compact(&mut client).await?);
    let started = Instant::now();
    for id in leases {
        client
            .lease_revoke(pb::LeaseRevokeRequest { id })
            .await
            .map_err(Error::call("revoking a lease"))?;
    }
    note(
        "Events that end with their leases, thousands a second",
        size.events as f64 / 1000.0 / started.elapsed().as_secs_f64(),
    );
    note(
        "memory without mapped files at the end, MiB",
        procstat::sample(cluster.pids()[0])?.rss_kib as f64 / 1024.0,
    );
    Ok(figures)
}

/// The key of an object. Consecutive objects lie far apart in the order of the keys.
pub fn object_key(resource: &str, n: u64) -> String {
    let mixed = n.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    format!(
        "/registry/{resource}/namespace-{:03}/object-{mixed:016x}",
        (mixed >> 40) % 1000
    )
}

/// Writes `count` values of this length. `key_and_lease` maps their numbers.
pub async fn fill(
    endpoint: &str,
    count: u64,
    value_bytes: usize,
    key_and_lease: fn(u64) -> (String, i64),
) -> Result<()> {
    // A transaction must not put a key twice.
    let batch = if count < PUTS_PER_TXN {
        1
    } else {
        PUTS_PER_TXN
    };
    let mut writers = tokio::task::JoinSet::new();
    for writer in 0..WRITERS {
        let mut client = Client::connect(endpoint).await?;
        writers.spawn(async move {
            let value = Bytes::from(vec![b'v'; value_bytes]);
            for first in (writer * batch..count).step_by((WRITERS * batch) as usize) {
                let put = |n| {
                    let (key, lease) = key_and_lease(n);
                    let put = pb::PutRequest {
                        key: key.into(),
                        value: value.clone(),
                        lease,
                        ..Default::default()
                    };
                    pb::RequestOp {
                        request: Some(pb::request_op::Request::RequestPut(put)),
                    }
                };
                let success = (first..count.min(first + batch)).map(put).collect();
                client
                    .txn(pb::TxnRequest {
                        success,
                        ..Default::default()
                    })
                    .await
                    .map_err(Error::call("filling"))?;
            }
            Ok(())
        });
    }
    writers.join_all().await.into_iter().collect()
}

pub async fn status(client: &mut Client) -> Result<pb::StatusResponse> {
    client
        .status(pb::StatusRequest {})
        .await
        .map_err(Error::call("asking for the status"))
}

/// Compacts up to the current revision, and returns the seconds until the old revisions have left the file.
async fn compact(client: &mut Client) -> Result<f64> {
    let revision = status(client).await?.header.unwrap_or_default().revision;
    let started = Instant::now();
    client
        .compact(pb::CompactionRequest {
            revision,
            physical: true,
        })
        .await
        .map_err(Error::call("compacting"))?;
    Ok(started.elapsed().as_secs_f64())
}
