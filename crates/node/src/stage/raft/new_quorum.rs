//! A leader appends a change of the voters only if the new voters can commit.
//!
//! etcd's checks count connections, and a member with a hanging disk stays connected. So the change waits until a quorum of the new
//! voters has stored what was committed at its arrival. Safety does not depend on this check.

use std::collections::BTreeSet;

use ferrite_proto::raftpb::{ConfChange, ConfChangeType, Message};
use ferrite_proto::{LogIndex, MemberId, Term};

use super::{Effects, RaftStage};
use crate::pacing::constants::NEW_QUORUM_TIMEOUTS;

/// Where a membership change comes from.
#[derive(Debug, Clone)]
pub(super) enum Origin {
    /// A caller at this member. Its checks have passed at this applied index.
    Caller(LogIndex),
    /// A follower has forwarded it in this message. The follower learns of no refusal.
    Follower(Box<Message>),
}

/// The change that waits for its new quorum.
#[derive(Debug, Clone)]
pub(super) struct WaitingChange {
    change: ConfChange,
    origin: Origin,
    /// The commit index at its arrival, or a later entry that a witness was helping to commit.
    committed: LogIndex,
    /// The term, and raft's index of the last change. If either moves on, the checks of this change are outdated.
    basis: (Term, LogIndex),
    pub(super) ticks: usize,
}

impl WaitingChange {
    pub(super) fn is_wanted(&self, is_waiting: impl Fn(u64) -> bool) -> bool {
        matches!(self.origin, Origin::Follower(_)) || is_waiting(self.change.id)
    }
}

impl<R> RaftStage<R> {
    /// Passes a change to raft, at once or when its new quorum has answered.
    pub(super) fn take_change(
        &mut self,
        change: &ConfChange,
        origin: Origin,
        effects: &mut Effects<R>,
    ) {
        let committed = self.committed_or_helped();
        if self.would_block_writes(change) || !self.lacks_new_quorum(change, committed) {
            return self.pass_change(change, origin, effects);
        }
        // The checks of this change have not seen an unapplied one, so raft must refuse it at once. That includes this batch.
        self.settle(effects);
        if self.has_unapplied_change() {
            return self.pass_change(change, origin, effects);
        }
        if self.waiting_change.is_some() {
            return fail(change, &origin, &mut effects.dropped);
        }
        self.waiting_change = Some(WaitingChange {
            change: change.clone(),
            origin,
            committed,
            basis: self.basis_of_changes(),
            ticks: 0,
        });
    }

    /// Decides about the change that waits. It runs after each input.
    pub(super) fn release_waiting_change(&mut self, effects: &mut Effects<R>) {
        let Some(waiting) = self.waiting_change.take() else {
            return;
        };
        let WaitingChange { change, origin, .. } = &waiting;
        if !self.raw.is_leader() || waiting.basis != self.basis_of_changes() {
            fail(change, origin, &mut effects.dropped);
        } else if !self.lacks_new_quorum(change, waiting.committed) {
            self.pass_change(change, origin.clone(), effects);
        } else if waiting.ticks >= NEW_QUORUM_TIMEOUTS * self.params.election_ticks {
            fail(change, origin, &mut effects.blocking_changes);
        } else {
            self.waiting_change = Some(waiting);
        }
    }

    fn basis_of_changes(&self) -> (Term, LogIndex) {
        (self.raw.term(), self.raw.pending_conf_index())
    }

    fn pass_change(&mut self, change: &ConfChange, origin: Origin, effects: &mut Effects<R>) {
        if self.would_block_writes(change) {
            return fail(change, &origin, &mut effects.blocking_changes);
        }
        match origin {
            Origin::Caller(checked_at) => self.propose_change(change, checked_at, effects),
            Origin::Follower(message) => self.step_message(*message, effects),
        }
    }

    /// Whether a change would stop the writes that this leader commits, however long it waits.
    fn would_block_writes(&self, change: &ConfChange) -> bool {
        let is_own_removal = (change.change_type, change.node_id)
            == (ConfChangeType::ConfChangeRemoveNode as i32, self.params.id);
        is_own_removal && self.is_indispensable()
    }

    /// Whether the voters after a change are a quorum only with one that lacks this entry.
    ///
    /// A member with a stalled database goes on storing entries while the quorum needs it. But it cannot apply the change, and so it
    /// cannot stand in the election that follows the leader's own removal.
    fn lacks_new_quorum(&self, change: &ConfChange, committed: LogIndex) -> bool {
        // Raft drops a change during a transfer.
        if !self.params.strict_reconfig_check || !self.raw.is_leader() || self.is_transferring() {
            return false;
        }
        let Some(voters) = self.voters_after(change) else {
            return false;
        };
        let needs_election = !voters.contains(&self.params.id);
        let would_block_election = |id| needs_election && self.has_waiting_database(id);
        // A voter that is added has no progress, and is in neither group. So a cluster can grow from one voter.
        let (current, lagging): (Vec<_>, Vec<_>) = (self.raw.progress())
            .filter(|(id, _)| voters.contains(id))
            .partition(|(id, it)| it.matched >= committed && !would_block_election(*id));
        !lagging.is_empty() && current.len() <= voters.len() / 2
    }

    /// The voters after a change; `None` if they stay the same.
    pub(super) fn voters_after(&self, change: &ConfChange) -> Option<BTreeSet<MemberId>> {
        let mut voters = self.raw.config().voters.ids();
        let changes_voters = match ConfChangeType::try_from(change.change_type) {
            Ok(ConfChangeType::ConfChangeAddNode) => voters.insert(change.node_id),
            Ok(ConfChangeType::ConfChangeRemoveNode) => voters.remove(&change.node_id),
            _ => false,
        };
        changes_voters.then_some(voters)
    }
}

fn fail(change: &ConfChange, origin: &Origin, failed: &mut Vec<u64>) {
    if matches!(origin, Origin::Caller(_)) {
        failed.push(change.id);
    }
}
