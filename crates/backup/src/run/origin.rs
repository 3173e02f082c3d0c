//! Keeps the data of another cluster out of a series. An endpoint may be wrong, and a name or a load balancer may lead to two clusters.

use std::ops::ControlFlow;
use std::time::Duration;

use ferrite_bolt::ReadTx;
use ferrite_client::{Client, Status};
use ferrite_mvcc::schema::{Bucket, Revision};
use tokio::task::JoinSet;

use super::follow::{self, Current, Position};
use crate::database;
use crate::error::Error;
use crate::state::Sums;

/// Time in which an endpoint must answer to be compared with the others. One that is down must not hold up the backup.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// Fails if two endpoints serve different clusters. A new series could follow either, and a restore takes the newest series.
pub async fn compare_endpoints(client: &Client) -> Result<(), Error> {
    let mut questions = JoinSet::new();
    for endpoint in client.channel().config().endpoints.clone() {
        let client = client.at(&endpoint).ok();
        questions.spawn(async move {
            let answer = tokio::time::timeout(ANSWER_TIMEOUT, follow::current(&client?)).await;
            Some((answer.ok()?.ok()?.cluster_id, endpoint))
        });
    }
    let mut answers = Vec::from_iter(questions.join_all().await.into_iter().flatten());
    answers.sort();
    match &answers[..] {
        [(first_id, first), .., (last_id, last)] if first_id != last_id => {
            Err(Error::TwoClusters(first.clone(), last.clone()))
        }
        _ => Ok(()),
    }
}

/// Like [`follow::current`], but fails if another cluster answers.
pub async fn current_of(client: &Client, cluster_id: u64) -> Result<Current, Status> {
    let now = follow::current(client).await?;
    match now.cluster_id {
        id if id == cluster_id => Ok(now),
        id => Err(Status::failed_precondition(format!(
            "an endpoint belongs to another cluster, {id:x}"
        ))),
    }
}

/// Whether a snapshot, which names no cluster, continues a position. It must have the same changes at that revision. Where these are
/// unknown or compacted, it must list a member of the cluster.
pub fn continues(snapshot: &ReadTx, at: Position, member_id: u64) -> Result<bool, Error> {
    let compacted = database::compacted(snapshot)?;
    match at.sums {
        Some(expected) if compacted < at.revision && expected != Sums::default() => {
            let found = sums_of(snapshot, at.revision)?;
            Ok(found == expected)
        }
        Some(expected) if compacted == at.revision && expected.puts != 0 => {
            Ok(sums_of(snapshot, at.revision)?.puts == expected.puts)
        }
        _ => match snapshot.bucket(Bucket::Members.name().as_bytes())? {
            Some(members) => Ok(members.get(format!("{member_id:x}").as_bytes())?.is_some()),
            None => Ok(false),
        },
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
