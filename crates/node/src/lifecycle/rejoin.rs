//! Executes the cluster's side of a rejoin in a running member.

use std::time::Duration;

use ferrite_lifecycle::answer::Request;
use ferrite_lifecycle::rejoin::{Change, Refusal, Step, is_under_way};
use ferrite_lifecycle::succession::succeeds_voter;
use ferrite_lifecycle::{Backoff, Wait};
use ferrite_membership::Cluster;
use ferrite_proto::LogIndex;

use super::observation::{Observation, await_witnesses, proposal_at};
use super::questions;
use crate::handle::leadership::TooSlowToLead;
use crate::presence::Topic;
use crate::{Error, Node};

/// Longest pause between two rounds. A member counts as current if it is less than one pause behind.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Why a rejoin has not advanced.
#[derive(Debug, thiserror::Error)]
pub enum RejoinError {
    /// The rules do not allow it.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// A membership change has failed.
    #[error(transparent)]
    Failed(#[from] Error),
    /// This member has not taken the leadership from another program.
    #[error(transparent)]
    TooSlow(#[from] TooSlowToLead),
    /// A leader with another program has not promoted this member.
    #[error("the leader has not promoted this member: {0}")]
    NotPromoted(String),
}

/// Takes the steps for a member that has lost its log, until it can join as a learner.
///
/// # Errors
/// [`RejoinError`]. The same request continues where this one has ended.
pub async fn serve(node: &Node, request: &Request) -> Result<(), RejoinError> {
    let goal = node.status().committed();
    loop {
        // A deposed leader must give no final answer.
        if node.status().is_leader() {
            node.linearizable().await?;
        }
        if !step(node, Some(request), goal).await? {
            return Ok(());
        }
    }
}

/// Completes or undoes the rejoins that the membership records. Ends with the runtime.
pub async fn run(node: Node) {
    let id = node.member_id();
    let votes = |cluster: &Cluster| cluster.voters().any(|it| it.id == id);
    let mut was_voter = votes(&node.published().cluster());
    let mut backoff = Backoff::up_to(PAUSE_MAX);
    loop {
        let (goal, before) = (node.status().committed(), node.published().cluster());
        tokio::time::sleep(backoff.pause()).await;
        let cluster = node.published().cluster();
        if cluster != before {
            backoff.reset();
        }
        if votes(&cluster)
            && !std::mem::replace(&mut was_voter, true)
            && succeeds_voter(&cluster, id)
        {
            tracing::info!("this member has rejoined the cluster, and votes again");
        }
        let mut outcome = Ok(is_under_way(&cluster));
        while matches!(outcome, Ok(true)) {
            outcome = step(&node, None, goal).await;
        }
        let wait = match outcome {
            Ok(_) | Err(RejoinError::Refused(Refusal::NotLeader)) => None,
            Err(error) => Some(Wait {
                state: "rejoin",
                reason: error.to_string(),
                way_out: "The rejoin continues by itself when all members run. To give the member up, stop it, and then remove its entries with etcdctl member remove",
            }),
        };
        node.config().presence.set_wait(Topic::Rejoin, wait);
    }
}

/// Decides and executes one step. Returns whether this member has changed the membership.
async fn step(node: &Node, request: Option<&Request>, goal: LogIndex) -> Result<bool, RejoinError> {
    await_witnesses(node, goal).await;
    let answers = questions::ask(node.config(), &Observation::of(node).urls_to_ask(request)).await;
    let seen = Observation::of(node);
    let step = seen.decide(&answers, request, goal)?;
    execute(
        node,
        &seen,
        step,
        "replacing a member that has lost its log",
    )
    .await
}

/// Executes a step that was decided for `seen`. Returns whether this member has changed the membership.
pub(super) async fn execute(
    node: &Node,
    seen: &Observation,
    step: Step,
    purpose: &str,
) -> Result<bool, RejoinError> {
    match step {
        Step::Done => Ok(false),
        Step::Propose(change) => {
            tracing::info!(?change, "{purpose}");
            let restored = match change {
                Change::Promote(id) => node.restore_role(seen.applied, &seen.cluster, id).await?,
                _ => None,
            };
            let position = restored.unwrap_or(seen.applied);
            node.change_membership(|id| proposal_at(position, change.encode(), id))
                .await?;
            Ok(true)
        }
        Step::Lead => {
            node.ask_for_leadership().await?;
            tracing::info!(
                "asking for the leadership, because the leader's program does not rejoin a member safely"
            );
            Err(Refusal::NotLeader.into())
        }
        Step::AskForPromotion(urls) => {
            let mut reason = String::new();
            for url in urls {
                match questions::request_promotion(
                    node.config(),
                    &url,
                    node.cluster_id(),
                    node.member_id(),
                )
                .await
                {
                    Ok(()) => return Ok(false),
                    Err(denial) => reason = denial.reason,
                }
            }
            Err(RejoinError::NotPromoted(reason))
        }
    }
}
