//! Executes the orders of an operator at any running member.

use std::sync::Arc;
use std::time::Instant;

use ferrite_lifecycle::join::departure::{self, Refusal};
use ferrite_lifecycle::orders::{Done, Order, Orders, SIZES};
use ferrite_lifecycle::rejoin::Step;
use ferrite_node::{Config, Node};
use ferrite_peer::PeerUrl;
use ferrite_proto::MemberId;
use futures_util::future::join_all;
use http::{Method, StatusCode};
use serde::{Deserialize, Serialize};

use super::changes::execute;
use super::questions::client;
use crate::Supervisor;
use crate::observation::observe;
use crate::running::Process;

/// A member takes a [`Relayed`] order at this path. Status 409 is a refusal.
pub const ORDER_PATH: &str = "/ferrite/order";
/// Most ticks for which a member that leaves finishes its writes.
const DRAIN_TICKS_MAX: usize = 10;

/// Why an order was not executed.
#[derive(Debug, thiserror::Error)]
pub enum OrderError {
    /// The rules do not allow it, and nothing has changed.
    #[error("{0}")]
    Refused(String),
    /// It may have taken effect, and can be repeated.
    #[error("{0}")]
    Unavailable(String),
}

fn refused(error: impl ToString) -> OrderError {
    OrderError::Refused(error.to_string())
}

fn unavailable(error: impl ToString) -> OrderError {
    OrderError::Unavailable(error.to_string())
}

/// An order that one member passes on to another.
#[derive(Debug, Serialize, Deserialize)]
pub struct Relayed {
    /// The ID of the sender, which must confirm the request.
    pub from: MemberId,
    task: Task,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
enum Task {
    /// For a member with `--join`: store these orders.
    Store(Orders),
    /// For the leader: let this member leave.
    Leave(MemberId),
    /// For a member that is about to leave: send the clients to other members.
    Drain,
    /// For that member: take clients again.
    Stay,
}

/// Executes an order.
///
/// # Errors
/// [`OrderError`].
pub async fn give(supervisor: &Supervisor, node: &Node, order: Order) -> Result<Done, OrderError> {
    if !matches!(order, Order::Leave(_)) {
        check_flag(node.config())?;
    }
    if matches!(order, Order::Resize(voters) if !SIZES.contains(&voters)) {
        return Err(refused(format!(
            "a cluster has {} to {} voters",
            SIZES.start(),
            SIZES.end()
        )));
    }
    node.linearizable().await.map_err(unavailable)?;
    if let Order::Admit(text) = &order
        && text.contains(":/")
    {
        let member_id = admit_urls(supervisor, node, text).await?;
        return Ok(Done {
            member_id,
            voters: node.published().cluster().voters().count(),
            size: supervisor.view().size,
        });
    }
    let (cluster, index) = (node.published().cluster(), node.applied_index());
    let mut ids = match &order {
        Order::Resize(_) => Vec::new(),
        Order::Leave(member) | Order::Admit(member) => {
            departure::find(&cluster, member).map_err(refused)?
        }
    };
    let (member_id, mut gone) = (
        ids.first().copied().unwrap_or(MemberId::NONE),
        MemberId::NONE,
    );
    match order {
        Order::Resize(voters) => {
            spread(supervisor, node, move |orders| orders.resize(voters, index)).await?
        }
        Order::Admit(_) => {
            ids.retain(|id| cluster.is_removed(*id));
            spread(supervisor, node, |orders| orders.admitted.extend(ids)).await?;
        }
        Order::Leave(member) => {
            let orders = supervisor.read(|it| it.record().orders.clone());
            departure::check_barred(&cluster, &orders, &member, &ids).map_err(refused)?;
            leave(supervisor, node, member_id).await?;
            gone = member_id;
        }
    }
    Ok(Done {
        member_id,
        voters: node
            .published()
            .cluster()
            .voters()
            .filter(|it| it.id != gone)
            .count(),
        size: supervisor.view().size,
    })
}

/// Admits the process at these comma-separated peer URLs. Returns the ID of the member that runs there already, or 0.
async fn admit_urls(
    supervisor: &Supervisor,
    node: &Node,
    text: &str,
) -> Result<MemberId, OrderError> {
    let urls = Vec::from_iter(text.split(',').map(|url| url.trim_end_matches('/')));
    if let Some(url) = urls.iter().find(|url| PeerUrl::parse(url).is_err()) {
        return Err(refused(format!(
            "{url:?} is no peer URL, such as http://10.0.0.4:2380"
        )));
    }
    let seen = observe(node);
    let holder_of = |url: &str| {
        let mut members = seen.cluster.members.values();
        let holder = members.find(|it| it.peer_urls.iter().any(|its| its == url));
        holder.map_or(MemberId::NONE, |it| it.id)
    };
    let holders = Vec::from_iter(urls.iter().map(|url| holder_of(url)));
    // A repeated order must not admit the next owner of the address.
    if holders.iter().all(|id| seen.links.contains_key(id)) {
        return Ok(holders.first().copied().unwrap_or(MemberId::NONE));
    }
    let admit = |orders: &mut Orders| {
        for (url, holder) in urls.iter().zip(holders) {
            orders.admit_url(url, holder, seen.applied.1);
        }
    };
    spread(supervisor, node, admit).await?;
    Ok(MemberId::NONE)
}

/// Executes an order whose sender has confirmed it.
///
/// # Errors
/// [`OrderError`].
pub async fn serve(
    supervisor: &Supervisor,
    node: &Node,
    relayed: Relayed,
) -> Result<(), OrderError> {
    match relayed.task {
        Task::Store(_) => store_relayed(&Process::of_member(supervisor, node), relayed).await,
        Task::Leave(id) => leave_as_leader(supervisor, node, id).await,
        Task::Stay => {
            supervisor.signals().stay.notify_waiters();
            Ok(())
        }
        Task::Drain => {
            check_flag(node.config())?;
            supervisor.signals().drain.notify_one();
            // Requests that are on their way arrive within a tick.
            for _ in 0..DRAIN_TICKS_MAX {
                tokio::time::sleep(node.config().tick).await;
                if node.pending_proposals() == 0 {
                    break;
                }
            }
            Ok(())
        }
    }
}

/// The same for a member that does not lead.
///
/// # Errors
/// [`OrderError`].
pub async fn store_relayed(process: &Process, relayed: Relayed) -> Result<(), OrderError> {
    match relayed.task {
        Task::Store(orders) => {
            check_flag(process.supervisor.config())?;
            process
                .supervisor
                .store_orders(process, &orders)
                .await
                .map_err(unavailable)
        }
        Task::Drain | Task::Stay => Ok(()),
        Task::Leave(_) => Err(unavailable("this member does not lead")),
    }
}

fn check_flag(config: &Config) -> Result<(), OrderError> {
    config
        .join
        .as_ref()
        .map(drop)
        .ok_or_else(|| refused("this member runs without --join"))
}

/// Waits until the member is about to leave, and must send its clients away.
pub async fn until_leaving(supervisor: &Supervisor) {
    supervisor.signals().drain.notified().await;
}

/// Waits until a member that has sent its clients away must take them again, because its removal has not come.
pub async fn until_staying(supervisor: &Supervisor, node: &Node) {
    let mut leader = node.status().watch_leader();
    leader.mark_unchanged();
    tokio::select! {
        () = supervisor.signals().stay.notified() => {}
        _changed = leader.changed() => {}
        () = tokio::time::sleep(node.config().request_timeout()) => {}
    }
    // The order may be one of the open calls, and a removal may be on its way.
    tokio::time::sleep(node.config().tick * 3).await;
}

/// Changes the newest orders, and stores them on a majority of the voters with `--join`. A leader asks its quorum before each step.
async fn spread(
    supervisor: &Supervisor,
    node: &Node,
    change: impl FnOnce(&mut Orders),
) -> Result<(), OrderError> {
    let process = &Process::of_member(supervisor, node);
    let mut orders = supervisor.newest_orders(process).await;
    change(&mut orders);
    supervisor
        .store_orders(process, &orders)
        .await
        .map_err(unavailable)?;
    let (record, seen) = (&supervisor.read(|it| it.record().clone()), &observe(node));
    let members = seen
        .cluster
        .members
        .values()
        .filter(|it| it.id == seen.id() || record.joiners.contains(&it.id));
    let stored = join_all(members.map(|it| async move {
        let has_them = it.id == seen.id()
            || (seen.links.contains_key(&it.id)
                && relay(supervisor, node, it.id, Task::Store(record.orders.clone()))
                    .await
                    .is_ok());
        (!it.is_learner).then_some(has_them)
    }));
    let votes: Vec<bool> = stored.await.into_iter().flatten().collect();
    match votes.iter().filter(|has_them| **has_them).count() {
        count if count > votes.len() / 2 => Ok(()),
        count => Err(unavailable(format!(
            "only {count} of the {} voters with --join have stored the command; repeat it",
            votes.len()
        ))),
    }
}

async fn leave(supervisor: &Supervisor, node: &Node, id: MemberId) -> Result<(), OrderError> {
    let deadline = Instant::now() + node.config().request_timeout();
    loop {
        let outcome = match node.status().leader() {
            _ if node.published().cluster().is_removed(id) => Ok(()),
            leader if leader == node.member_id() => leave_as_leader(supervisor, node, id).await,
            leader => relay(supervisor, node, leader, Task::Leave(id)).await,
        };
        match outcome {
            Err(OrderError::Unavailable(_)) if Instant::now() < deadline => {
                tokio::time::sleep(node.config().tick).await
            }
            outcome => return outcome,
        }
    }
}

async fn leave_as_leader(
    supervisor: &Supervisor,
    node: &Node,
    id: MemberId,
) -> Result<(), OrderError> {
    let (supervisor, node, turn) = (
        supervisor.clone(),
        node.clone(),
        Arc::clone(&supervisor.signals().departure)
            .lock_owned()
            .await,
    );
    // The task outlives its caller, so that no member is left without its clients.
    let task = tokio::spawn(async move {
        let (_turn, mut is_drained) = (turn, false);
        let outcome = check_and_remove(&supervisor, &node, id, &mut is_drained).await;
        if outcome.is_err() && is_drained {
            let _restarts_anyway = relay(&supervisor, &node, id, Task::Stay).await;
        }
        outcome
    });
    task.await.map_err(unavailable)?
}

async fn check_and_remove(
    supervisor: &Supervisor,
    node: &Node,
    id: MemberId,
    is_drained: &mut bool,
) -> Result<(), OrderError> {
    node.linearizable().await.map_err(unavailable)?;
    // A healthy member applies a committed entry within an election timeout.
    let (goal, deadline) = (
        node.status().committed(),
        Instant::now() + node.config().election_timeout(),
    );
    while node.status().is_leader() {
        let is_last = Instant::now() >= deadline;
        match supervisor
            .check_departure(&Process::of_member(supervisor, node), id, goal)
            .await
        {
            Ok((departure::Step::Done, ..)) => return Ok(()),
            // A write that the member takes after its removal has no answer. The next round checks the quorum again.
            Ok((departure::Step::Propose(_), true, _)) if !std::mem::replace(is_drained, true) => {
                let _leaves_anyway = relay(supervisor, node, id, Task::Drain).await;
            }
            Ok((departure::Step::Propose(change), _, seen)) => {
                return execute(node, seen, Step::Propose(change), "a member leaves")
                    .await
                    .map(drop)
                    .map_err(unavailable);
            }
            Ok((departure::Step::HandOver(to), ..)) => {
                let deadline = Instant::now() + node.config().election_timeout();
                node.move_leader(to, Some(deadline))
                    .await
                    .map_err(unavailable)?;
            }
            Err(Refusal::NoQuorum(..)) if !is_last => tokio::time::sleep(node.config().tick).await,
            Err(refusal) => return Err(refused(refusal)),
        }
    }
    Err(unavailable("the leader has changed"))
}

async fn relay(
    supervisor: &Supervisor,
    node: &Node,
    to: MemberId,
    task: Task,
) -> Result<(), OrderError> {
    let (config, is_for_leader) = (node.config(), matches!(task, Task::Leave(_)));
    let (client, credentials) = (
        client(config, config.request_timeout()),
        supervisor.credentials(),
    );
    let body = serde_json::to_vec(&Relayed {
        from: node.member_id(),
        task,
    })
    .map_err(unavailable)?;
    let mut error = unavailable("the cluster has no leader");
    for url in node
        .published()
        .cluster()
        .member(to)
        .map(|it| it.peer_urls.clone())
        .unwrap_or_default()
    {
        let reply = client
            .request(
                &url,
                Method::POST,
                ORDER_PATH,
                &credentials.headers(),
                body.clone().into(),
            )
            .await;
        error = match reply.map(|it| {
            (
                it.status,
                String::from_utf8_lossy(&it.body).trim_end().to_owned(),
            )
        }) {
            Ok((StatusCode::OK, _)) => return Ok(()),
            Ok((StatusCode::CONFLICT, text)) => return Err(refused(text)),
            Ok((StatusCode::NOT_FOUND, _)) if is_for_leader => {
                node.ask_for_leadership().await.map_err(unavailable)?;
                unavailable("the program of the leader does not know this command")
            }
            Ok((_, text)) => unavailable(text),
            Err(error) => unavailable(error),
        };
    }
    Err(error)
}
