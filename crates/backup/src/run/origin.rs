//! Keeps the data of another cluster out of a series. An endpoint may be wrong, and a name or a load balancer may lead to two clusters.

use std::ops::ControlFlow;
use std::time::Duration;

use ferrite_bolt::ReadTx;
use ferrite_client::{Client, Status};
use ferrite_mvcc::schema::{Bucket, Revision};
use tokio::task::JoinSet;

use super::follow::Position;
use super::query::{self, Current};
use crate::database;
use crate::error::Error;
use crate::state::Sums;

/// Time after which the next endpoint is asked too.
const NEXT_ENDPOINT_DELAY: Duration = Duration::from_millis(200);

/// Returns a client with one connection to this cluster. The first endpoint is chosen at
/// random, so that a member that cannot send a snapshot is not asked each time.
pub async fn connect_to_member(client: &Client, cluster_id: u64) -> Result<Client, Status> {
    let mut endpoints = client.channel().config().endpoints.clone();
    let first = getrandom::u32().unwrap_or(0) as usize % endpoints.len().max(1);
    endpoints.rotate_left(first);
    let mut questions = JoinSet::new();
    for (position, client) in (0..).zip(endpoints.iter().flat_map(|it| client.at(it))) {
        questions.spawn(async move {
            tokio::time::sleep(NEXT_ENDPOINT_DELAY * position).await;
            current_of(&client, cluster_id).await.map(|_| client)
        });
    }
    let mut outcome = Err(Status::unavailable("there is no endpoint"));
    while outcome.is_err()
        && let Some(Ok(answer)) = questions.join_next().await
    {
        outcome = answer;
    }
    outcome
}

/// Like [`query::current`], but fails if another cluster answers.
pub async fn current_of(client: &Client, cluster_id: u64) -> Result<Current, Status> {
    let now = query::current(client).await?;
    match now.cluster_id {
        id if id == cluster_id => Ok(now),
        id => Err(Status::failed_precondition(format!(
            "an endpoint belongs to another cluster, {id:x}"
        ))),
    }
}

/// Whether a snapshot, which names no cluster, continues a position. It must have the same changes at that revision, where these are
/// known and not compacted. That tells a copy with the same cluster ID apart.
pub fn continues(snapshot: &ReadTx, at: Position) -> Result<bool, Error> {
    let compacted = database::compacted(snapshot)?;
    match at.sums {
        Some(expected) if compacted < at.revision && expected != Sums::default() => {
            let found = sums_of(snapshot, at.revision)?;
            Ok(found == expected)
        }
        Some(expected) if compacted == at.revision && expected.puts != 0 => {
            Ok(sums_of(snapshot, at.revision)?.puts == expected.puts)
        }
        _ => Ok(true),
    }
}

fn sums_of(snapshot: &ReadTx, revision: i64) -> Result<Sums, Error> {
    let mut sums = Sums::default();
    let [from, to] = [revision, revision + 1].map(|main| Revision::new(main, 0).encode());
    if let Some(keys) = snapshot.bucket(Bucket::Key.name().as_bytes())? {
        keys.scan(&from, Some(&to), &mut |key, value| {
            // An invalid record leaves other sums.
            if let Ok(event) = ferrite_mvcc::stored_event(key, value) {
                sums.add(&event.into());
            }
            ControlFlow::Continue(())
        })?;
    }
    Ok(sums)
}
