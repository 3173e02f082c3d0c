//! Promotes a learner on request, and restores its role on older members before any promotion.

use ferrite_apply::{AppliedPosition, ApplyError, Response};
use ferrite_lifecycle::rejoin::Change;
use ferrite_lifecycle::updated_learners;
use ferrite_membership::Cluster;
use ferrite_proto::raftpb::ConfChange;
use ferrite_proto::{MemberId, etcdserverpb as pb};
use tokio::time::{Instant, sleep};

use super::Node;
use crate::error::Error;
use crate::handle::membership::{is_ready, members_of};
use crate::stage::raft::Input;

impl Node {
    /// Promotes a learner to a voter. Only the leader knows whether the learner has caught up.
    ///
    /// # Errors
    /// [`Error::NotLeader`] if this member is not the leader; otherwise [`Error`].
    pub async fn promote_member(&self, id: MemberId) -> Result<Vec<pb::Member>, Error> {
        let outcome = self.promote_after_other_changes(id).await;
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

    /// Waits for a change that is in progress, because it may be the same promotion: a follower repeats its request after a lost connection.
    async fn promote_after_other_changes(&self, id: MemberId) -> Result<Vec<pb::Member>, Error> {
        let votes = |cluster: &Cluster| cluster.voters().any(|it| it.id == id);
        let has_voted_before = votes(&self.published().cluster());
        let deadline = Instant::now() + self.config().request_timeout();
        while Instant::now() < deadline {
            let outcome = self.promote_locally(id).await;
            let cluster = self.published().cluster();
            match outcome {
                Err(_) if votes(&cluster) && !has_voted_before => {
                    return Ok(cluster.members.values().map(pb::Member::from).collect());
                }
                Err(Error::Dropped) => sleep(self.config().tick).await,
                outcome => return outcome,
            }
        }
        Err(Error::Timeout)
    }

    async fn promote_locally(&self, id: MemberId) -> Result<Vec<pb::Member>, Error> {
        if !self.status().is_leader() {
            return Err(Error::NotLeader);
        }
        self.catch_up_with_members().await?;
        let (seen, cluster) = (self.published().position(), self.published().cluster());
        let matched = self.status().matched();
        let (member, leader) = (matched.get(&id), matched.get(&self.member_id()));
        // The raft stage publishes a new member later than the apply stage: such a member has caught up with nothing.
        if member.is_none() && leader.is_some() && cluster.member(id).is_none() {
            return Err(ApplyError::Membership(ferrite_membership::Error::IdNotFound).into());
        }
        // As in etcd, this check also runs for a voter; the apply stage then refuses to promote it.
        if !is_ready(member, leader) {
            return Err(Error::LearnerNotReady);
        }
        if self.config().strict_reconfig_check && !cluster.is_ready_to_promote() {
            return Err(Error::NotEnoughStarted);
        }
        let promotion = Change::Promote(id).encode();
        // The entry may be committed under another leader, so only its application answers the client.
        let promoted = async {
            let seen = self.restore_role(seen, &cluster, id).await?.unwrap_or(seen);
            let request_id = self.next_id();
            let input = proposal_at(seen, promotion, request_id);
            self.wait_for(request_id, input, None).await
        };
        match promoted.await {
            // Clients repeat a promotion after this error.
            Err(Error::Unhealthy) => Err(Error::LearnerNotReady),
            outcome => members_of(outcome),
        }
    }

    /// Restores the role of a learner on older members, if `cluster` may have any. Returns the position that no other change may
    /// follow before the promotion. `cluster` is not older than `seen`.
    pub async fn restore_role(
        &self,
        seen: AppliedPosition,
        cluster: &Cluster,
        id: MemberId,
    ) -> Result<Option<AppliedPosition>, Error> {
        let Some(update) = updated_learners::before_promotion(cluster, id) else {
            return Ok(None);
        };
        match self
            .change_membership(|id| proposal_at(seen, update, id))
            .await?
        {
            Response::Members { index, .. } => Ok(Some(AppliedPosition { index, ..seen })),
            _ => Err(Error::Dropped),
        }
    }
}

/// The input that proposes a change with this request ID, unless the log has another change after `seen`.
pub fn proposal_at<R>(seen: AppliedPosition, change: ConfChange, id: u64) -> Input<R> {
    let change = ConfChange { id, ..change };
    Input::ProposeConfChangeAt { seen, change }
}
