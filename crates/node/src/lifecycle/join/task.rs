//! Runs the rounds of a member on the real network, and executes their steps.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use ferrite_lifecycle::answer::Request;
use ferrite_lifecycle::join::admission::{Refusal, newcomer};
use ferrite_lifecycle::rejoin::{self, Step};
use ferrite_lifecycle::{Backoff, Wait};
use ferrite_peer::Transport;
use ferrite_proto::{LogIndex, MemberId};

use super::round::{self, Round};
use super::search;
use crate::database::disk::Disk;
use crate::lifecycle::observation::{Observation, await_witnesses};
use crate::lifecycle::questions::{self, Denial};
use crate::lifecycle::rejoin::execute;
use crate::presence::Topic;
use crate::{Config, Node};

const PURPOSE: &str = "changing the membership for --join";

/// Follows members that move, and completes the joins that the membership records. Ends with the runtime.
pub async fn run(node: Node) {
    let (config, began) = (node.config(), Instant::now());
    let (mut backoff, mut last) = (Backoff::up_to(config.join_pause_max()), None);
    let (mut goal, mut is_complete) = (LogIndex::ZERO, false);
    loop {
        let seen = Observation::of(&node);
        // A member that restarts with other flags publishes itself, which gives a new membership.
        let links: BTreeSet<MemberId> = seen.links.keys().copied().collect();
        let before = last.replace((Arc::clone(&seen.cluster), links.clone(), seen.leader));
        if !before.is_some_and(|it| {
            Arc::ptr_eq(&it.0, &seen.cluster) && (it.1, it.2) == (links, seen.leader)
        }) {
            is_complete = false;
            backoff.reset();
        }
        if round::begin(config, &seen, began.elapsed()) || !is_complete {
            await_witnesses(&node, goal).await;
            let answers = search::run(config, round::search(config, &seen)).await;
            is_complete = finish(
                &node,
                Round::new(config, Observation::of(&node), answers, goal),
                goal,
            )
            .await;
        }
        goal = node.status().committed();
        tokio::time::sleep(backoff.pause()).await;
    }
}

/// Acts on the answers of a round. Returns whether nothing is left to learn.
async fn finish(node: &Node, round: Round, goal: LogIndex) -> bool {
    let (presence, mut round) = (&node.config().presence, Arc::new(round));
    let wait = remember(node.config(), node.disk(), node.transport(), &round).await;
    node.follow_replacement();
    if round.is_removed() {
        node.report_removal();
    }
    let is_complete = wait.is_none() && round.is_complete();
    let refusal = loop {
        match round.advance() {
            Ok(step) => match execute(node, &round.seen, step, PURPOSE).await {
                Ok(true) => round = Arc::new(ask_connected(node, None, goal).await),
                // The next round decides again.
                Ok(false) | Err(_) => break None,
            },
            Err(Refusal::Rejoin(rejoin::Refusal::NotLeader)) => break None,
            Err(refusal) => break Some(refusal),
        }
    };
    // Only the leader knows why, and only the learner is concerned.
    let own = newcomer(&round.seen.cluster).filter(|it| it.id == node.member_id());
    let reason = match own {
        Some(_) => Some(
            "this member is a learner, and the leader names what its promotion waits for"
                .to_owned(),
        ),
        None => refusal
            .filter(|_| node.status().is_leader())
            .map(|it| it.to_string()),
    };
    let joining = reason.map(|reason| Wait {
        state: "join",
        reason,
        way_out: "The join continues by itself when that is so. To give the learner up, stop it",
    });
    presence.set_wait(Topic::Join, wait.or(joining));
    is_complete
}

/// Keeps what a round has found out, and uses its routes. Returns what keeps the member from its cluster.
pub(crate) async fn remember(
    config: &Config,
    disk: &Disk,
    transport: &Transport,
    round: &Arc<Round>,
) -> Option<Wait> {
    round.remember();
    let routes = config.presence.join.lock().routes.clone();
    transport.set_routes(routes);
    let unstored = store(disk, round).await.err().map(|reason| Wait {
        state: "join",
        reason,
        way_out: "Check the disk of this member",
    });
    round.wait().or(unstored)
}

/// Stores what a round has learned.
pub(crate) async fn store(disk: &Disk, round: &Arc<Round>) -> Result<(), String> {
    let (disk, round) = (disk.clone(), Arc::clone(round));
    write_orders(move || round.store(&disk)).await
}

/// Runs a write of the orders file outside the runtime.
pub(crate) async fn write_orders(
    write: impl FnOnce() -> std::io::Result<()> + Send + 'static,
) -> Result<(), String> {
    let written = tokio::task::spawn_blocking(write)
        .await
        .unwrap_or_else(|stopping| Err(stopping.into()));
    written.map_err(|error| format!("cannot write the file member/orders: {error}"))
}

/// Asks the connected members, and the sender of a request.
pub(crate) async fn ask_connected(node: &Node, request: Option<&Request>, goal: LogIndex) -> Round {
    await_witnesses(node, goal).await;
    let urls = round::urls_to_ask(node.config(), &Observation::of(node), request);
    let answers = questions::ask(node.config(), &urls).await;
    Round::new(node.config(), Observation::of(node), answers, goal)
}

/// Takes the steps for a newcomer, until it can join as a learner.
///
/// # Errors
/// [`Denial`]. The same request continues where this one has ended.
pub async fn serve(node: &Node, request: &Request) -> Result<(), Denial> {
    let goal = node.status().committed();
    // Under writes, no follower has applied what was committed just now.
    tokio::time::sleep(node.config().tick).await;
    loop {
        let round = ask_connected(node, Some(request), goal).await;
        match round.answer_request(request)? {
            Step::Done => return Ok(()),
            step => execute(node, &round.seen, step, PURPOSE)
                .await
                .map_err(Denial::temporary)?,
        };
    }
}
