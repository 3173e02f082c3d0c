//! The membership changes on their way into the log. A leader appends a change of the voters only if the new voters can commit.
//!
//! etcd's checks count connections, and a member with a hanging disk stays connected. So the change waits until a quorum of the new
//! voters has stored what was committed at its arrival. Safety does not depend on this check.
//!
//! A change that waits is in no log. It fails if the term ends or another change is appended. As in etcd, only the follower has checked a
//! forwarded change, against the membership that it had applied.

use ferrite_proto::raftpb::{ConfChange, ConfChangeType, Message};
use ferrite_proto::{LogIndex, Term};

use super::consensus::Core;
use super::followers::LeaderView;
use super::interface::Effects;
use crate::pacing::constants::NEW_QUORUM_TIMEOUTS;

/// Most membership changes held back while there is no leader. Further ones are refused.
const HELD_CHANGES_MAX: usize = 64;

/// Where a membership change comes from.
#[derive(Debug, Clone)]
pub enum Origin {
    /// A caller at this member. Its checks have passed at this applied index.
    Caller(LogIndex),
    /// A follower has forwarded it in this message. The follower learns of no refusal.
    Follower(Box<Message>),
}

/// A change that the core has not got yet.
#[derive(Debug, Clone)]
pub struct Request {
    change: ConfChange,
    origin: Origin,
    /// The commit index at its arrival, or a later entry that a witness was helping to commit.
    committed: LogIndex,
    /// The term, and raft's index of the last change. If either moves on, the checks of this change are outdated.
    basis: (Term, LogIndex),
    ticks: usize,
}

/// What speaks against a change.
#[derive(Debug, Clone, Copy)]
pub struct Objections {
    /// It would stop the writes that this leader commits, however long it waits.
    pub blocks_writes: bool,
    /// The voters after it are a quorum only with one that lags.
    pub lacks_quorum: bool,
}

impl Request {
    pub fn new(change: ConfChange, origin: Origin, view: LeaderView<'_>) -> Request {
        Request {
            change,
            origin,
            committed: view.witnesses.committed_or_helped(view.core),
            basis: (view.core.term(), view.core.pending_conf_index()),
            ticks: 0,
        }
    }

    pub fn objections(&self, view: LeaderView<'_>) -> Objections {
        let is_own_removal = (self.change.change_type, self.change.node_id)
            == (ConfChangeType::ConfChangeRemoveNode as i32, view.core.id());
        Objections {
            blocks_writes: is_own_removal && view.is_indispensable(),
            lacks_quorum: self.lacks_new_quorum(view),
        }
    }

    /// A member with a stalled database goes on storing entries while the quorum needs it. But it cannot apply the change, and so it
    /// cannot stand in the election that follows the leader's own removal.
    fn lacks_new_quorum(&self, view: LeaderView<'_>) -> bool {
        let core = view.core;
        // Raft drops a change during a transfer.
        if !core.params.strict_reconfig_check || !core.is_leader() || core.is_transferring() {
            return false;
        }
        let Some(voters) = core.voters_after(&self.change) else {
            return false;
        };
        let needs_election = !voters.contains(&core.id());
        let would_block_election = |id| needs_election && view.followers.waits_for_database(id);
        // A voter that is added has no progress, and is in neither group. So a cluster can grow from one voter.
        let (current, lagging): (Vec<_>, Vec<_>) = (core.progress())
            .filter(|(id, _)| voters.contains(id))
            .partition(|(id, it)| it.matched >= self.committed && !would_block_election(*id));
        !lagging.is_empty() && current.len() <= voters.len() / 2
    }

    fn fail(self, failed: &mut Vec<u64>) {
        if matches!(self.origin, Origin::Caller(_)) {
            failed.push(self.change.id);
        }
    }
}

/// A change that this member has passed to raft, and whose caller waits.
#[derive(Debug, Clone)]
struct Proposed {
    id: u64,
    term: Term,
    /// The applied index when its checks had passed.
    checked_at: LogIndex,
}

#[derive(Debug, Clone, Default)]
pub struct ChangeRequests {
    /// Those that wait for a leader, each with the applied index of the membership against which it was checked.
    /// They have no time limit: each stays until its caller is dropped.
    pub held: Vec<(ConfChange, LogIndex)>,
    /// The one that waits for its new quorum.
    pub waiting: Option<Request>,
    proposed: Vec<Proposed>,
    /// Those that the transport has returned since the last tick.
    pub returned: Vec<ConfChange>,
}

impl ChangeRequests {
    /// Keeps a change for the next leader.
    pub fn hold(&mut self, change: ConfChange, checked_at: LogIndex, dropped: &mut Vec<u64>) {
        match self.held.len() < HELD_CHANGES_MAX {
            true => self.held.push((change, checked_at)),
            false => dropped.push(change.id),
        }
    }

    /// Lets a change wait for its new quorum, unless another one does.
    pub fn wait(&mut self, request: Request, dropped: &mut Vec<u64>) {
        match self.waiting {
            Some(_) => request.fail(dropped),
            None => self.waiting = Some(request),
        }
    }

    /// Decides about the change that waits.
    pub fn release<R>(
        &mut self,
        core: &mut Core,
        objections: Objections,
        effects: &mut Effects<R>,
    ) {
        let Some(request) = self.waiting.take() else {
            return;
        };
        if !core.is_leader() || request.basis != (core.term(), core.pending_conf_index()) {
            request.fail(&mut effects.dropped);
        } else if !objections.lacks_quorum {
            self.pass(core, request, objections, effects);
        } else if request.ticks >= NEW_QUORUM_TIMEOUTS * core.params.election_ticks {
            request.fail(&mut effects.blocking_changes);
        } else {
            self.waiting = Some(request);
        }
    }

    /// Passes a change to raft, unless it would block the writes.
    pub fn pass<R>(
        &mut self,
        core: &mut Core,
        request: Request,
        objections: Objections,
        effects: &mut Effects<R>,
    ) {
        let (id, term) = (request.change.id, core.term());
        match request.origin {
            _ if objections.blocks_writes => request.fail(&mut effects.blocking_changes),
            Origin::Follower(message) => _ = core.deliver(*message, effects),
            Origin::Caller(checked_at) => match core.propose_conf_change(&request.change) {
                Ok(()) => self.proposed.push(Proposed {
                    id,
                    term,
                    checked_at,
                }),
                Err(_) => effects.dropped.push(id),
            },
        }
    }

    /// A change that was lost with its leader fails instead of being repeated, because its checks have counted that leader as healthy.
    pub fn fail_lost(&mut self, core: &Core, dropped: &mut Vec<u64>) {
        if !self.proposed.is_empty()
            && let Ok(term) = core.entry_term(core.applied())
        {
            dropped.extend(
                self.proposed
                    .extract_if(.., |it| it.term < term)
                    .map(|it| it.id),
            );
        }
    }

    /// Holds the returned changes again. A change is repeated only here, so the returned copy is its only one.
    pub fn repeat_returned(&mut self, dropped: &mut Vec<u64>) {
        for change in std::mem::take(&mut self.returned) {
            if let Some(at) = self.proposed.iter().position(|it| it.id == change.id) {
                let checked_at = self.proposed.remove(at).checked_at;
                self.hold(change, checked_at, dropped);
            }
        }
    }

    /// Forgets the changes whose callers have left.
    pub fn retain(&mut self, is_waiting: impl Fn(u64) -> bool) {
        self.held.retain(|(change, _)| is_waiting(change.id));
        self.proposed.retain(|it| is_waiting(it.id));
        (self.waiting)
            .take_if(|it| matches!(it.origin, Origin::Caller(_)) && !is_waiting(it.change.id));
    }

    pub fn forget_proposed(&mut self) {
        self.proposed.clear();
    }

    pub fn tick(&mut self) {
        self.waiting.iter_mut().for_each(|it| it.ticks += 1);
    }
}
