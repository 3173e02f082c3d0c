//! The promotion of a learner on request.

use ferrite_apply::{AppliedPosition, ApplyError, Response};
use ferrite_lifecycle::rejoin::Change;
use ferrite_lifecycle::succession::awaits_removal;
use ferrite_lifecycle::updated_learners;
use ferrite_proto::MemberId;
use ferrite_proto::etcdserverpb as pb;
use ferrite_proto::raftpb::ConfChange;

use crate::Node;
use crate::error::Error;
use crate::handle::membership::{is_ready, members_of};
use crate::stage::raft::Input;
use crate::state::ProposalResult;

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
        let (seen, cluster) = (self.published().position(), self.published().cluster());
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
        let promotion = Change::Promote(id).encode();
        let Some(update) = updated_learners::before_promotion(&cluster, id) else {
            return members_of(self.propose_conf_change(promotion).await);
        };
        match self.change_directly_after(seen, update).await? {
            Response::Members { index, .. } => {
                let seen = AppliedPosition { index, ..seen };
                members_of(self.change_directly_after(seen, promotion).await)
            }
            _ => Err(Error::Dropped),
        }
    }

    /// Makes a change unless the log has another one after `seen`. Then the client gets the error on which it repeats a promotion.
    async fn change_directly_after(
        &self,
        seen: AppliedPosition,
        change: ConfChange,
    ) -> ProposalResult {
        let input = |id| Input::ProposeConfChangeAt {
            seen,
            change: ConfChange { id, ..change },
        };
        match self.change_membership(input).await {
            Err(Error::Dropped) => Err(Error::LearnerNotReady),
            outcome => outcome,
        }
    }
}
