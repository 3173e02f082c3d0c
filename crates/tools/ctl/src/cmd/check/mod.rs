//! `check …`: judges a cluster, or puts a known load on it and evaluates the result.

mod bar;
mod cluster;
mod datascale;
mod load;
mod memory;
mod perf;
mod stats;

pub use cluster::cluster;
pub use datascale::datascale;
pub use perf::perf;

use std::time::Duration;

use ferrite_client::{Client, Status, pb, prefix_end};

use crate::console;
use crate::exit::{self, Failure};
use crate::go_text::quote;
use crate::session::Session;

/// Time limit for deleting the load's keys.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(30);

/// Parses the name of a load size.
fn size(name: &str) -> Result<usize, Failure> {
    Ok(match name {
        "s" | "small" => 0,
        "m" | "medium" => 1,
        "l" | "large" => 2,
        "xl" | "xLarge" => 3,
        other => {
            return Err(Failure::new(
                exit::BAD_FEATURE,
                format!("unknown load option {other}"),
            ));
        }
    })
}

/// Opens one connection for each client of the load.
async fn clients(session: &Session, count: usize) -> Result<Vec<Client>, Failure> {
    let mut clients = Vec::with_capacity(count);
    for _ in 0..count {
        clients.push(session.client().await?);
    }
    Ok(clients)
}

/// Fails if keys already exist under the load's prefix, because the load would mix with them.
async fn require_empty(client: &Client, prefix: &str, command: &str) -> Result<(), Failure> {
    let request = pb::RangeRequest {
        key: prefix.to_owned().into(),
        range_end: prefix_end(prefix.as_bytes()),
        limit: 1,
        ..Default::default()
    };
    let found = client.kv().range(request).await?;
    if found.get_ref().kvs.is_empty() {
        return Ok(());
    }
    Err(Failure::new(
        exit::INVALID_INPUT,
        format!(
            "prefix {} has keys. Delete with {command} first",
            quote(prefix.as_bytes())
        ),
    ))
}

fn timed<T>(message: T) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    request.set_timeout(CLEANUP_TIMEOUT);
    request
}

/// Deletes the load's keys and returns the revision of the deletion.
async fn delete(client: &Client, prefix: &str) -> Result<i64, Status> {
    let request = pb::DeleteRangeRequest {
        key: prefix.to_owned().into(),
        range_end: prefix_end(prefix.as_bytes()),
        ..Default::default()
    };
    let response = client.kv().delete_range(timed(request)).await?;
    Ok(response.into_inner().header.map_or(0, |h| h.revision))
}

async fn compact(client: &Client, revision: i64) -> Result<(), Failure> {
    console::line(&format!("Compacting with revision {revision}"));
    let request = pb::CompactionRequest {
        revision,
        physical: true,
    };
    client.kv().compact(timed(request)).await?;
    console::line(&format!("Compacted with revision {revision}"));
    Ok(())
}

async fn defrag(session: &Session) -> Result<(), Failure> {
    for endpoint in &session.members().await? {
        let name = quote(endpoint.as_bytes());
        console::line(&format!("Defragmenting {name}"));
        let client = session.client_at(endpoint).await?;
        let request = timed(pb::DefragmentRequest {});
        client.maintenance().defragment(request).await?;
        console::line(&format!("Defragmented {name}"));
    }
    Ok(())
}

/// Prints each error and how often it occurred.
fn print_errors(stats: &stats::Stats) {
    console::line("FAIL: too many errors");
    for (error, count) in &stats.errors {
        console::line(&format!("FAIL: ERROR({error}) -> {count}"));
    }
}
