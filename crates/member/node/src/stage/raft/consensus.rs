//! The consensus core with the parameters of its member. Every part of the stage borrows it.

use std::collections::BTreeSet;
use std::ops::{Deref, DerefMut};

use ferrite_proto::raftpb::{ConfChange, ConfChangeType, Message};
use ferrite_proto::{LogIndex, MemberId};
use ferrite_raft::{Error as RaftError, MemStorage, RawNode, StateRole, Storage as _};
use ferrite_witness::wire::EntryId;

use super::interface::{Effects, Params};

/// Counts a tick of a condition that lasts, or starts again at zero. Returns the ticks.
pub fn count_while(ticks: &mut usize, lasts: bool) -> usize {
    *ticks = if lasts { *ticks + 1 } else { 0 };
    *ticks
}

#[derive(Debug, Clone)]
pub struct Core {
    pub raw: RawNode<MemStorage>,
    pub params: Params,
    /// See [`super::Input::Stopping`].
    pub is_stopping: bool,
}

impl Deref for Core {
    type Target = RawNode<MemStorage>;

    fn deref(&self) -> &Self::Target {
        &self.raw
    }
}

impl DerefMut for Core {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.raw
    }
}

impl Core {
    pub fn role(&self) -> StateRole {
        self.basic_status().soft_state.state
    }

    pub fn knows_leader(&self) -> bool {
        self.leader() != MemberId::NONE
    }

    /// Whether this leader is transferring its leadership. It accepts no proposals then.
    pub fn is_transferring(&self) -> bool {
        self.basic_status().lead_transferee != MemberId::NONE
    }

    pub fn committed(&self) -> LogIndex {
        self.basic_status().hard_state.commit
    }

    pub fn applied(&self) -> LogIndex {
        self.basic_status().applied
    }

    /// The index before the first entry of the log in memory.
    pub fn log_start(&self) -> LogIndex {
        self.storage().first_index().saturating_sub(1)
    }

    pub fn log_end(&self) -> EntryId {
        let last = self.last_index();
        (self.entry_term(last).unwrap_or_default(), last)
    }

    /// The last membership change that is applied, or the start of the log, which is committed too.
    pub fn last_change(&self) -> Option<EntryId> {
        let index = self.config_index().max(self.log_start());
        Some((self.entry_term(index).ok()?, index))
    }

    pub fn is_voter(&self, id: MemberId) -> bool {
        self.config().voters.contains(id)
    }

    /// The last index that a member has acknowledged; `None` if it is no member.
    pub fn matched(&self, id: MemberId) -> Option<LogIndex> {
        (self.progress().find(|it| it.0 == id)).map(|it| it.1.matched)
    }

    /// Whether the voters that count are a quorum.
    pub fn is_quorum(&self, counts: impl Fn(MemberId) -> bool) -> bool {
        self.reached_by_quorum(|id| counts(id).then_some(1u64)) > 0
    }

    /// The voters after a change; `None` if they stay the same.
    pub fn voters_after(&self, change: &ConfChange) -> Option<BTreeSet<MemberId>> {
        let mut voters = self.config().voters.ids();
        let changes_voters = match ConfChangeType::try_from(change.change_type) {
            Ok(ConfChangeType::ConfChangeAddNode) => voters.insert(change.node_id),
            Ok(ConfChangeType::ConfChangeRemoveNode) => voters.remove(&change.node_id),
            _ => false,
        };
        changes_voters.then_some(voters)
    }

    /// Passes a message to raft. Returns whether it was valid.
    pub fn deliver<R>(&mut self, message: Message, effects: &mut Effects<R>) -> bool {
        let (kind, from) = (message.msg_type(), message.from);
        match self.step(message) {
            Err(error) if !matches!(error, RaftError::ProposalDropped) && !error.is_log_fault() => {
                let text = format!("{} from {from:x}: {error}", kind.as_str_name());
                effects.rejected_messages.push(text);
                false
            }
            _ => true,
        }
    }
}
