//! The latency of puts while a member defragments its database by itself.

use std::fmt::Write as _;
use std::time::{Duration, Instant};

use ferrite_proto::etcdserverpb as pb;

use crate::client::Client;
use crate::closed_loop::{prefix_end, put_request, value};
use crate::compare::put_all;
use crate::error::{Error, Result};
use crate::report::Latency;
use crate::servers::{Cluster, Program};
use crate::workload::Keys;

/// Keys that stay in the database, and keys that are deleted: more than half of the file becomes free.
const KEPT_KEYS: u64 = 250_000;
const DELETED_KEYS: u64 = 350_000;
/// Size of their values, in bytes.
const VALUE_BYTES: usize = 1024;
const DELETED_PREFIX: &str = "deleted/";
/// The file that exists during a defragmentation. Asking the member's metrics instead would delay some puts.
const COPY: &str = "member/snap/db.tmp.rewrite";
/// Puts before the defragmentation.
const QUIET_PUTS: usize = 10_000;
/// The member must have begun its defragmentation after this time.
const LIMIT: Duration = Duration::from_secs(120);

/// Fills a member, deletes most of the data, and returns a Markdown table with the latencies of a client's puts before
/// and during the defragmentation that follows.
///
/// # Errors
/// The member does not start, or does not defragment.
pub async fn run(program: &Program) -> Result<String> {
    let cluster = Cluster::start(program, 1).await?;
    put_all(&cluster, Keys::in_order(KEPT_KEYS), VALUE_BYTES).await?;
    let deleted = Keys {
        prefix: DELETED_PREFIX.to_owned(),
        ..Keys::in_order(DELETED_KEYS)
    };
    put_all(&cluster, deleted, VALUE_BYTES).await?;
    let endpoint = cluster.endpoints()[0].clone();
    let mut client = Client::connect(&endpoint).await?;
    let quiet = puts(&mut client, |done| done < QUIET_PUTS).await?;
    delete(&mut client).await?;

    let copy = cluster.data_dir(0).join(COPY);
    let deadline = Instant::now() + LIMIT;
    puts(&mut client, |_| !copy.exists() && Instant::now() < deadline).await?;
    let begun = Instant::now();
    let during = puts(&mut client, |_| copy.exists()).await?;
    let seconds = begun.elapsed().as_secs_f64();
    let mut table = String::from("| puts of one client | p50, ms | p99, ms |\n|---|---|---|\n");
    for (name, nanos) in [("before", quiet), ("during the defragmentation", during)] {
        let latency = Latency::of(nanos)
            .ok_or_else(|| Error::msg("the member did not defragment its database"))?;
        let (p50, p99) = (latency.p50_us / 1e3, latency.p99_us / 1e3);
        // Writing to a String cannot fail.
        let _ = writeln!(table, "| {name} | {p50:.2} | {p99:.2} |");
    }
    Ok(format!(
        "{table}\nThe defragmentation takes {seconds:.0} s.\n"
    ))
}

/// Puts one key after another while `more` returns true for the number of puts; returns the latencies in nanoseconds.
async fn puts(client: &mut Client, more: impl Fn(usize) -> bool) -> Result<Vec<u64>> {
    let value = value(256);
    let mut latencies = Vec::new();
    while more(latencies.len()) {
        let key = format!("put/{:03}", latencies.len() % 1000);
        let begun = Instant::now();
        let put = client.put(put_request(key.into(), &value)).await;
        put.map_err(Error::call("putting a key"))?;
        latencies.push(begun.elapsed().as_nanos() as u64);
    }
    Ok(latencies)
}

/// Deletes the keys with the prefix, and their history.
async fn delete(client: &mut Client) -> Result<()> {
    let request = pb::DeleteRangeRequest {
        key: DELETED_PREFIX.into(),
        range_end: prefix_end(DELETED_PREFIX),
        ..Default::default()
    };
    let deleted = client.delete_range(request).await;
    let deleted = deleted.map_err(Error::call("deleting a prefix"))?;
    let request = pb::CompactionRequest {
        revision: deleted.header.map_or(0, |header| header.revision),
        physical: true,
    };
    let compacted = client.compact(request).await;
    compacted.map(drop).map_err(Error::call("compacting"))
}
