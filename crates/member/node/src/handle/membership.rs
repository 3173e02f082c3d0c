//! Membership changes: the checks before a proposal, and the proposal itself.
//!
//! The member that receives the request makes these checks on its own state. Whether a change is valid is decided
//! when it is applied, equally on every member.

use std::time::{Duration, Instant};

use ferrite_apply::Response;
use ferrite_injected_bugs::injected_bug;
use ferrite_lifecycle::updated_learners::may_be_mistaken;
use ferrite_membership::{Cluster, ConfChangeContext, Member};
use ferrite_proto::raftpb::{ConfChange, ConfChangeType};
use ferrite_proto::{LogIndex, MemberId, etcdserverpb as pb};

use super::Node;
use crate::error::Error;
use crate::stage::raft::Input;
use crate::state::{Event, ProposalResult, ReadWaiter};

/// A member counts as healthy once it has been connected this long.
pub const HEALTHY_AFTER: Duration = Duration::from_secs(5);
/// A learner can be promoted once it has this percentage of the leader's log.
const READY_PERCENT: u64 = 90;

impl Node {
    /// Adds a member, as a voter or a learner.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn add_member(&self, member: Member) -> Result<Vec<pb::Member>, Error> {
        self.catch_up_with_members().await?;
        if self.config().strict_reconfig_check {
            let cluster = self.published().cluster();
            if !member.is_learner && !cluster.is_ready_to_add_voter() {
                return Err(Error::NotEnoughStarted);
            }
            let voters = cluster.voters().count();
            if voters > 1 && self.healthy_voters(&cluster) < quorum(voters + 1) {
                return Err(Error::Unhealthy);
            }
        }
        let (kind, context) = match member.is_learner {
            true => (
                ConfChangeType::ConfChangeAddLearnerNode,
                ConfChangeContext::for_learner(&member, self.config().max_learners),
            ),
            false => (
                ConfChangeType::ConfChangeAddNode,
                ConfChangeContext::for_member(&member),
            ),
        };
        self.configure(kind, member.id, context).await
    }

    /// Removes a member permanently.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn remove_member(&self, id: MemberId) -> Result<Vec<pb::Member>, Error> {
        self.catch_up_with_members().await?;
        if self.config().strict_reconfig_check {
            self.may_remove(id)?;
        }
        self.configure(ConfChangeType::ConfChangeRemoveNode, id, String::new())
            .await
    }

    /// Another member may have answered a change that this one has not applied. The checks must see it, and raft would drop the next.
    pub(crate) async fn catch_up_with_members(&self) -> Result<(), Error> {
        self.catch_up_to(self.status().committed()).await
    }

    fn may_remove(&self, id: MemberId) -> Result<(), Error> {
        let cluster = self.published().cluster();
        if cluster.member(id).is_some_and(|member| member.is_learner) {
            return Ok(());
        }
        if !cluster.is_ready_to_remove_voter(id) {
            return Err(Error::NotEnoughStarted);
        }
        let down = id != self.member_id() && self.transport().active_since(id).is_none();
        let voters = cluster.voters().count();
        if !down && self.healthy_voters(&cluster) < 2 + voters.saturating_sub(1) / 2 {
            return Err(Error::Unhealthy);
        }
        Ok(())
    }

    /// Changes a member's peer URLs.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn update_member(
        &self,
        id: MemberId,
        peer_urls: Vec<String>,
    ) -> Result<Vec<pb::Member>, Error> {
        self.catch_up_with_members().await?;
        // The role decides, so this member must have applied each addition and promotion that a client knows of.
        if may_be_mistaken(&self.published().cluster()) {
            self.linearizable().await?;
        }
        let cluster = self.published().cluster();
        // A leader of etcd would promote an updated learner without restoring its role.
        if may_be_mistaken(&cluster) && cluster.member(id).is_some_and(|it| it.is_learner) {
            return Err(Error::LearnerUpdate);
        }
        let member = Member {
            id,
            peer_urls,
            ..Member::default()
        };
        self.configure(ConfChangeType::ConfChangeUpdateNode, id, member.to_json())
            .await
    }

    /// Ends this member as removed, because another one has stated that.
    pub fn report_removal(&self) {
        let _stopping = self.0.links.events.send(Event::RemovedSelf);
    }

    /// Submits the change that `input` builds for a request ID, and waits until it is applied or this member does not lead.
    pub async fn change_membership(
        &self,
        input: impl FnOnce(u64) -> Input<ReadWaiter>,
    ) -> ProposalResult {
        let id = self.next_id();
        let mut leader = self.status().watch_leader();
        tokio::select! {
            biased;
            applied = self.wait_for(id, input(id), Some(self.config().request_timeout())) => applied,
            () = async { drop(leader.wait_for(|id| *id != self.member_id()).await) } => Err(Error::NotLeader),
        }
    }

    async fn configure(
        &self,
        kind: ConfChangeType,
        node_id: MemberId,
        context: String,
    ) -> Result<Vec<pb::Member>, Error> {
        let change = ConfChange {
            id: 0,
            change_type: kind as i32,
            node_id,
            context: context.into_bytes().into(),
        };
        members_of(self.propose_conf_change(change).await)
    }

    /// Proposes a membership change and waits until it is applied. It has no time limit of its own.
    async fn propose_conf_change(&self, change: ConfChange) -> ProposalResult {
        let id = self.next_id();
        self.wait_for(
            id,
            Input::ProposeConfChange(ConfChange { id, ..change }),
            None,
        )
        .await
    }

    /// Number of voters that have been connected long enough, including this member.
    fn healthy_voters(&self, cluster: &Cluster) -> usize {
        let now = Instant::now();
        cluster
            .voters()
            .filter(|voter| {
                voter.id == self.member_id()
                    || self
                        .transport()
                        .active_since(voter.id)
                        .is_some_and(|since| now.saturating_duration_since(since) >= HEALTHY_AFTER)
            })
            .count()
    }
}

/// The members after a change.
pub(crate) fn members_of(outcome: ProposalResult) -> Result<Vec<pb::Member>, Error> {
    match outcome? {
        Response::Members { members, .. } => Ok(members),
        _ => Err(Error::Dropped),
    }
}

/// Whether a learner has enough of the leader's log. An unknown position does not count as enough: the leader or the
/// learner may be too new to have one.
pub fn is_ready(learner: Option<&LogIndex>, leader: Option<&LogIndex>) -> bool {
    match (learner, leader) {
        (Some(learner), Some(leader)) => {
            learner.0.saturating_mul(100) >= leader.0.saturating_mul(READY_PERCENT)
                || injected_bug!("promote-lagging")
        }
        _ => injected_bug!("promote-lagging"),
    }
}

fn quorum(voters: usize) -> usize {
    voters / 2 + 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_learner_without_progress_is_not_ready() {
        assert!(is_ready(Some(&LogIndex(9)), Some(&LogIndex(10))));
        assert!(!is_ready(Some(&LogIndex(8)), Some(&LogIndex(10))));
        assert!(!is_ready(None, Some(&LogIndex(10))));
        assert!(!is_ready(Some(&LogIndex(10)), None));
        assert!(!is_ready(None, None));
    }
}
