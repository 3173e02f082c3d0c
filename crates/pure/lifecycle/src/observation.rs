//! What a running member knows about itself at one moment.

use std::collections::BTreeMap;
use std::sync::Arc;

use ferrite_membership::Cluster;
use ferrite_proto::{LogIndex, MemberId, Term};

use crate::answer::{Answers, Role};
use crate::directory::Identity;
use crate::rejoin::{Facts, Link};

/// The state of a running member or witness.
#[derive(Debug, Clone)]
pub struct Observation {
    /// Its IDs and its history.
    pub identity: Identity,
    /// See [`Introduction::is_untouched`](crate::history::Introduction::is_untouched).
    pub is_untouched: bool,
    /// The term and the index of the last entry that it has applied.
    pub applied: (Term, LogIndex),
    /// Its membership, which is not older than `applied`. Each publication of a member gives another allocation.
    pub cluster: Arc<Cluster>,
    /// Its leader, or 0.
    pub leader: MemberId,
    /// Its term, which is not older than `leader`.
    pub term: Term,
    /// Its commit index.
    pub committed: LogIndex,
    /// The index up to which its disk has the log. It may have applied more.
    pub stored: LogIndex,
    /// The term and the index of its last entry.
    pub log_end: (Term, LogIndex),
    /// For a leader: the index up to which each member has its log.
    pub matched: BTreeMap<MemberId, LogIndex>,
    /// The connected members, and this one.
    pub links: BTreeMap<MemberId, Link>,
    /// The `CORRUPT` alarm is raised.
    pub is_corrupt: bool,
    /// Authentication is enabled. A witness does not know that.
    pub has_authentication: bool,
    /// The bytes of a database that it has received so far.
    pub received: u64,
}

impl Observation {
    /// The ID of the member.
    pub fn id(&self) -> MemberId {
        self.identity.member_id
    }

    pub(crate) fn has_leader(&self) -> bool {
        self.leader != MemberId::NONE
    }

    pub(crate) fn leads(&self) -> bool {
        self.leader == self.id()
    }

    /// See [`Role::leader`].
    pub(crate) fn settled_leader(&self) -> Option<MemberId> {
        (self.has_leader() && self.applied.0 == self.term).then_some(self.leader)
    }

    pub(crate) fn role(&self, token: Option<u64>) -> Role {
        let has_entries = |(id, matched): (&MemberId, &LogIndex)| {
            (self.leads() && *matched > LogIndex::ZERO).then_some(*id)
        };
        Role {
            id: self.id(),
            term: self.term,
            // A member whose disk hangs must not count as current.
            applied: self.applied.1.min(self.stored),
            log_end: self.log_end,
            leader: self.settled_leader(),
            acknowledged: self.matched.iter().filter_map(has_entries).collect(),
            token,
            received: Some(self.received),
            began_empty: false,
        }
    }

    /// Whether this member leads, and another one has not acknowledged the log up to `goal`.
    pub(crate) fn is_behind(&self, id: MemberId, goal: LogIndex) -> bool {
        self.leads()
            && self
                .matched
                .get(&id)
                .is_none_or(|matched| *matched < goal.max(LogIndex(1)))
    }

    /// Decides by facts in which a member is current if it has the log up to `goal`.
    pub(crate) fn with_facts<T>(
        &self,
        answers: &Answers,
        goal: LogIndex,
        decide: impl FnOnce(&Facts<'_>) -> T,
    ) -> T {
        let behind = self.links.keys().filter(|id| self.is_behind(**id, goal));
        decide(&Facts {
            id: self.id(),
            leader: self.settled_leader(),
            cluster: &self.cluster,
            links: &self.links,
            behind: &behind.copied().collect(),
            is_corrupt: self.is_corrupt,
            answers,
        })
    }

    /// The same, but a member that states its applied index must also have applied that log.
    pub(crate) fn with_applied_facts<T>(
        &self,
        answers: &Answers,
        goal: LogIndex,
        decide: impl FnOnce(&Facts<'_>) -> T,
    ) -> T {
        self.with_facts(answers, goal, |facts| {
            let is_late = |id: &&MemberId| {
                let role = facts.statement_of(**id).and_then(|it| it.role());
                role.is_some_and(|it| it.applied < goal)
            };
            let late = self.cluster.members.keys().filter(is_late);
            let behind = &late.chain(facts.behind).copied().collect();
            decide(&Facts { behind, ..*facts })
        })
    }
}
