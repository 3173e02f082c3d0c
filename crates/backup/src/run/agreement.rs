//! Compares the endpoints with each other. If two lead to different clusters, nothing shows which of them the user wants to keep: a copy
//! has the same ID and the same past. So the run follows no new watch, takes no snapshot and begins no series until those two agree.

use std::time::Duration;

use ferrite_client::{Client, Status};
use tokio::task::JoinSet;

use super::{Context, owner, query};
use crate::error::Error;
use crate::state::State;

/// Time in which an endpoint must answer to be compared with the others. One that is down must not hold up the backup.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// Takes over the conflict that an earlier run has stored, unless the user has removed one of its endpoints.
pub fn recall(context: &Context, stored: Option<&[String; 2]>) {
    let endpoints = &context.client.channel().config().endpoints;
    if let Some(pair) = stored.filter(|pair| pair.iter().all(|it| endpoints.contains(it))) {
        *context.status.conflict.lock() = Some(pair.clone());
    }
}

/// Stores a conflict that keeps a session from beginning. A session stores it with each save.
pub async fn store(context: &Context, state: &mut State) -> Result<(), Error> {
    let conflict = context.status.conflict.lock().clone();
    if conflict.is_some()
        && conflict != state.conflict
        && owner::is_owner(context, state, None).await?
    {
        let next = State {
            counter: state.counter + 1,
            conflict,
            ..state.clone()
        };
        next.write(&context.storage).await?;
        *state = next;
    }
    Ok(())
}

/// Fails if two endpoints disagree, or have done so and have not both answered since. The silent one may be the right one.
pub async fn check(context: &Context) -> Result<(), Error> {
    let endpoints = &context.client.channel().config().endpoints;
    if endpoints.len() < 2 {
        return Ok(());
    }
    // A kept connection could still wait for its next attempt when a watch reaches that endpoint.
    let clients = Vec::from_iter(endpoints.iter().flat_map(|it| context.client.at(it)));
    let compared = compare(&clients).await;
    let mut conflict = context.status.conflict.lock();
    match compared {
        Ok(agreeing) => {
            let agrees = |endpoint: &String| agreeing.iter().any(|at| endpoints[*at] == *endpoint);
            conflict.take_if(|pair| pair.iter().all(agrees));
        }
        Err([one, other]) => {
            *conflict = Some([one.min(other), one.max(other)].map(|at| endpoints[at].clone()))
        }
    }
    conflict
        .clone()
        .map_or(Ok(()), |[one, other]| Err(Error::TwoClusters(one, other)))
}

/// Returns the endpoints that agree, or two that do not. In one cluster, a linearizable read has every revision that an earlier
/// one had, with the same changes.
async fn compare(clients: &[Client]) -> Result<Vec<usize>, [usize; 2]> {
    let current = |client| async move { query::current(&client).await };
    let first = ask(clients, 0..clients.len(), current).await;
    let Some(&(newest_at, newest)) = first.iter().max_by_key(|it| it.1.revision) else {
        return Ok(Vec::new());
    };
    let second = ask(clients, positions(&first), current).await;
    for (at, now) in second.iter().filter(|it| it.0 != newest_at) {
        if now.cluster_id != newest.cluster_id || now.revision < newest.revision {
            return Err([newest_at, *at]);
        }
    }
    let changes = |client| async move { query::sums_of(&client, newest.revision).await };
    let third = ask(clients, positions(&second), changes).await;
    // A compaction can remove the deletions of a revision, or all of it.
    let mut known = third
        .iter()
        .filter_map(|(at, sums)| Some((*at, sums.as_ref()?.puts)));
    if let Some((one, puts)) = known.next()
        && let Some((other, _)) = known.find(|it| it.1 != puts)
    {
        return Err([one, other]);
    }
    Ok(positions(&third))
}

async fn ask<T: Send + 'static, F: Future<Output = Result<T, Status>> + Send + 'static>(
    clients: &[Client],
    endpoints: impl IntoIterator<Item = usize>,
    question: impl Fn(Client) -> F,
) -> Vec<(usize, T)> {
    let mut questions = JoinSet::new();
    for at in endpoints {
        let answer = tokio::time::timeout(ANSWER_TIMEOUT, question(clients[at].clone()));
        questions.spawn(async move { Some((at, answer.await.ok()?.ok()?)) });
    }
    questions.join_all().await.into_iter().flatten().collect()
}

fn positions<T>(answers: &[(usize, T)]) -> Vec<usize> {
    answers.iter().map(|it| it.0).collect()
}
