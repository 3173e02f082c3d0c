//! The promotion of a learner on request. Older members are asked whether they would apply it, and [`updated_learners`] decides.

use ferrite_apply::ApplyError;
use ferrite_lifecycle::succession::{awaits_removal, real_urls};
use ferrite_lifecycle::updated_learners::{self, Objection};
use ferrite_membership::{Cluster, ConfChangeContext};
use ferrite_proto::MemberId;
use ferrite_proto::etcdserverpb as pb;
use ferrite_proto::raftpb::ConfChangeType;

use super::questions;
use crate::error::Error;
use crate::handle::membership::is_ready;
use crate::{Node, hex};

impl Node {
    /// Promotes a learner to a voter. Only the leader knows whether the learner has caught up.
    ///
    /// # Errors
    /// [`Error::NotLeader`] if this member is not the leader; otherwise [`Error`].
    pub async fn promote_member(&self, id: MemberId) -> Result<Vec<pb::Member>, Error> {
        let outcome = self.promote_locally(id).await;
        match &outcome {
            Ok(_) => self.metrics().promote_successes.inc(),
            Err(Error::NotLeader) => {}
            Err(error) => {
                let reason = error.to_string();
                self.metrics().promote_failures.inc(&[&reason]);
            }
        }
        outcome
    }

    async fn promote_locally(&self, id: MemberId) -> Result<Vec<pb::Member>, Error> {
        if !self.status().is_leader() {
            return Err(Error::NotLeader);
        }
        self.catch_up_with_members().await?;
        let cluster = self.published().cluster();
        let matched = self.status().matched();
        let (member, leader) = (matched.get(&id), matched.get(&self.member_id()));
        // The raft stage publishes a new member later than the apply stage: such a member has caught up with nothing.
        if member.is_none() && leader.is_some() && cluster.member(id).is_none() {
            return Err(ApplyError::Membership(ferrite_membership::Error::IdNotFound).into());
        }
        // As in etcd, this check also runs for a voter; the apply stage then refuses to promote it.
        if !is_ready(member, leader) || awaits_removal(&cluster, id) {
            return Err(Error::LearnerNotReady);
        }
        if self.config().strict_reconfig_check && !cluster.is_ready_to_promote() {
            return Err(Error::NotEnoughStarted);
        }
        confirm(self, &cluster, id).await?;
        let context = ConfChangeContext::for_promotion(id);
        self.configure(ConfChangeType::ConfChangeAddNode, id, context)
            .await
    }
}

/// Asks the other members whether they list the learner as one. After an objection, logs it and returns etcd's nearest error.
async fn confirm(node: &Node, cluster: &Cluster, id: MemberId) -> Result<(), Error> {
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
