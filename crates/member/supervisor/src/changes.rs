//! Executes the steps that change the membership, in a member with data.

use ferrite_apply::AppliedPosition;
use ferrite_lifecycle::machine::Failure;
use ferrite_lifecycle::rejoin::{Change, Refusal, Step};
use ferrite_node::Node;
use ferrite_node::handle::promotion::proposal_at;

use crate::questions;

pub(crate) fn failure(error: impl ToString) -> Failure {
    Failure::Unavailable(error.to_string())
}

/// Executes a step that was decided for `seen`. Returns whether this member has changed the membership.
pub(super) async fn execute(
    node: &Node,
    seen: AppliedPosition,
    step: Step,
    purpose: &str,
) -> Result<bool, Failure> {
    match step {
        Step::Done => Ok(false),
        Step::Propose(change) => {
            tracing::info!(?change, "{purpose}");
            let restored = match change {
                Change::Promote(id) => node
                    .restore_role(seen, &node.published().cluster(), id)
                    .await
                    .map_err(failure)?,
                _ => None,
            };
            let position = restored.unwrap_or(seen);
            let entry = change.encode_with(node.config().max_learners);
            node.change_membership(|id| proposal_at(position, entry, id))
                .await
                .map_err(failure)?;
            Ok(true)
        }
        Step::Lead => {
            node.ask_for_leadership().await.map_err(failure)?;
            tracing::info!(
                "asking for the leadership, because the leader's program does not rejoin a member safely"
            );
            Err(Failure::Refused(Refusal::NotLeader.into()))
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
            Err(failure(format!(
                "the leader has not promoted this member: {reason}"
            )))
        }
    }
}
