//! Starts elections and transfers the leadership.

use std::time::Instant;

use ferrite_proto::MemberId;
use ferrite_proto::etcdserverpb::{AlarmRequest, InternalRaftRequest};

use super::Node;
use crate::channel::failpoint::failpoint_in_call;
use crate::error::Error;
use crate::stage::raft::Input;
use crate::state::ids::hex;

/// Why a member has not asked for the leadership.
#[derive(Debug, thiserror::Error)]
#[error(
    "this member must lead for the next step, but its writes fail or take longer than half the election timeout; check its disk and its links, or run etcdctl move-leader"
)]
pub struct TooSlowToLead;

impl Node {
    /// Advances the election clock.
    pub fn advance_election(&self, ticks: usize) {
        self.0.links.raft.push(Input::AdvanceTicks(ticks));
    }

    /// Tells raft what the gate allows.
    pub fn follow_gate(&self, gate: &ferrite_lifecycle::gate::Gate) {
        self.0.links.raft.push(Input::Gate(Box::new(gate.clone())));
    }

    /// Counts the transfers of an earlier run, which are forgotten after this many ticks.
    pub(crate) fn set_transfer_debt(&self, ticks: usize) {
        self.0.links.raft.push(Input::TransferDebt(ticks));
    }

    /// Asks the leader to transfer the leadership to this member.
    ///
    /// A leader of etcd takes no writes during a transfer, and gives it up after an election timeout. In that time this member must
    /// write twice: the last entries, and its vote. So it first times an entry that changes nothing.
    pub async fn ask_for_leadership(&self) -> Result<(), TooSlowToLead> {
        let list_alarms = InternalRaftRequest {
            alarm: Some(AlarmRequest::default()),
            ..InternalRaftRequest::default()
        };
        let started = Instant::now();
        let outcome = self.propose(list_alarms).await;
        let is_late = || 2 * started.elapsed() > self.config().election_timeout();
        // The answer has not waited for the disk of this member.
        let index = self.applied_index();
        while self.status().stored() < index && !is_late() {
            tokio::time::sleep(self.config().tick / 10).await;
        }
        if outcome.is_err() || is_late() {
            return Err(TooSlowToLead);
        }
        (self.0.links.raft).push(Input::TransferLeader(self.0.member_id));
        Ok(())
    }

    /// Transfers leadership to a member and waits until it leads. Without a deadline it waits as long as the caller
    /// does, as in etcd.
    ///
    /// # Errors
    /// [`Error::NotLeader`], [`Error::BadTransferee`], [`Error::TransferTimeout`].
    pub async fn move_leader(&self, to: MemberId, deadline: Option<Instant>) -> Result<(), Error> {
        if !self.0.links.status.is_leader() {
            return Err(Error::NotLeader);
        }
        let can_lead = || {
            let cluster = self.0.links.published.cluster();
            (cluster.member(to)).is_some_and(|it| !it.is_learner && !it.is_witness())
        };
        // A follower may list a promotion that this leader has not applied.
        if !(can_lead() || (self.catch_up_with_members().await.is_ok() && can_lead())) {
            return Err(Error::BadTransferee);
        }
        failpoint_in_call("afterIsMemberExist").await;
        let started = Instant::now();
        let mut leader = self.0.links.status.watch_leader();
        tracing::info!(
            "local-member-id" = %hex(self.0.member_id),
            "transferee-member-id" = %hex(to),
            "leadership transfer starting"
        );
        self.0.links.raft.push(Input::TransferLeader(to));
        let arrived = leader.wait_for(|id| *id == to);
        let arrived = match deadline {
            None => arrived.await.is_ok(),
            Some(deadline) => {
                let arrived = tokio::time::timeout_at(deadline.into(), arrived).await;
                matches!(arrived, Ok(Ok(_)))
            }
        };
        if !arrived {
            return Err(Error::TransferTimeout);
        }
        tracing::info!(
            "local-member-id" = %hex(self.0.member_id),
            "new-leader-member-id" = %hex(to),
            took = ?started.elapsed(),
            "leadership transfer finished"
        );
        Ok(())
    }

    /// Tells raft of a shutdown. Transfers leadership to the current voter with the highest priority, and then the oldest connection.
    pub async fn transfer_leadership_on_shutdown(&self) {
        self.0.links.raft.push(Input::Stopping);
        let member = hex(self.0.member_id);
        if !self.0.links.status.is_leader() {
            tracing::info!("local-member-id" = %member, "skipped leadership transfer; local server is not leader");
            return;
        }
        let cluster = self.0.links.published.cluster();
        if cluster.voters().count() < 2 {
            tracing::info!("local-member-id" = %member, "skipped leadership transfer for single voting member cluster");
            return;
        }
        let priorities = self.status().core().successors;
        let longest = cluster
            .voters()
            .filter(|voter| voter.id != self.0.member_id && !voter.is_witness())
            .filter_map(|voter| Some((self.0.transport.active_since(voter.id)?, voter.id)))
            .min_by_key(|(since, id)| (std::cmp::Reverse(priorities.get(id)), *since));
        let outcome = match longest {
            None => Err("no other voter is connected".to_owned()),
            Some((_, to)) => self
                .move_leader(to, Some(Instant::now() + self.0.config.election_timeout()))
                .await
                .map_err(|error| error.to_string()),
        };
        if let Err(error) = outcome {
            tracing::warn!("local-member-id" = %member, error, "leadership transfer failed");
        }
    }
}
