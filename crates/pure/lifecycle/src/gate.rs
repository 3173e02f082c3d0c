//! What a running member may do in raft. The [machine](crate::machine) makes this value, and raft and the transport obey it.

use std::collections::BTreeSet;

use ferrite_membership::Cluster;
use ferrite_proto::raftpb::{HardState, Message};
use ferrite_proto::{LogIndex, MemberId, Term};

use crate::founder::Care;
use crate::history::Introduction;
use crate::member_lists::MemberLists;

/// The default admits what etcd admits.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Gate {
    /// The member has `--join`, and is the only voter. So it has committed the addition of each member, unless it was rolled back.
    pub(crate) is_sole_joiner: bool,
    /// It has executed `--force-new-cluster`, so members that it has never known may lead the old cluster.
    pub(crate) is_forced: bool,
    /// It stays out of its cluster.
    pub(crate) is_closed: bool,
    /// It neither campaigns nor leads. A sole voter needs no connection to serve.
    pub(crate) is_held: bool,
    pub(crate) care: Option<Care>,
    /// The IDs that this member does not know, and a listed one does.
    pub(crate) vouched: BTreeSet<MemberId>,
    pub(crate) lists: MemberLists,
}

impl Gate {
    /// Whether a member whose log has this end may campaign and lead.
    pub fn may_lead(&self, log_end: (Term, LogIndex)) -> bool {
        !self.is_closed && !self.is_held && self.care.is_none_or(|it| it.may_campaign(log_end))
    }

    /// Whether raft may handle a message. `own` returns the member's hard state and the end of its log.
    pub fn admits_message(
        &self,
        message: &Message,
        own: impl FnOnce() -> (HardState, (Term, LogIndex)),
    ) -> bool {
        let is_careful_enough = |care: Care| {
            let (state, log_end) = own();
            care.admits(message, state, log_end)
        };
        !self.is_closed && self.care.is_none_or(is_careful_enough)
    }

    /// What an untouched member has learned from the member lists of others.
    pub fn lists(&self) -> &MemberLists {
        &self.lists
    }

    /// Whether a member with this applied membership serves a request of the member `from`.
    pub fn admits(&self, cluster: &Cluster, from: MemberId, sender: Introduction) -> bool {
        match cluster.member(from) {
            _ if self.is_closed => false,
            Some(_) => true,
            // The transport tells it of its removal, and drops its messages.
            None if cluster.is_removed(from) => true,
            None if self.is_sole_joiner => false,
            None if self.is_forced && sender.history.parent_mark.is_none() => {
                self.vouched.contains(&from)
            }
            None => true,
        }
    }
}
