//! Asks the other members whether they would apply the promotion of a learner. [`updated_learners`] decides.

use ferrite_apply::ApplyError;
use ferrite_lifecycle::succession::real_urls;
use ferrite_lifecycle::updated_learners::{self, Objection};
use ferrite_membership::Cluster;
use ferrite_proto::MemberId;

use super::questions;
use crate::error::Error;
use crate::{Node, hex};

/// Returns the error with which etcd refuses in the same case, and logs the cause.
pub(crate) async fn confirm(node: &Node, cluster: &Cluster, id: MemberId) -> Result<(), Error> {
    let own = node.member_id();
    let urls = Vec::from_iter(updated_learners::confirmers(cluster, own).flat_map(real_urls));
    let Some(learner) = (cluster.member(id)).filter(|it| it.is_learner && !urls.is_empty()) else {
        return Ok(());
    };
    let answers = questions::ask(node.config(), &urls).await;
    updated_learners::check_promotion(cluster, own, learner, &answers).map_err(|objection| {
        tracing::warn!("member-id" = %hex(id), error = %objection, "failed to promote a member");
        match objection {
            Objection::ListsVoter(_) => {
                ApplyError::Membership(ferrite_membership::Error::MemberNotLearner).into()
            }
            Objection::Unconfirmed(_) => Error::LearnerNotReady,
        }
    })
}
