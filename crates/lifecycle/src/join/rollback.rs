//! Finds out that disks from before the cluster grew are a quorum of their old membership. Raft cannot: they need no newer member.

use ferrite_injected_bugs::injected_bug;

use super::addresses::address_of;
use super::process::Process;
use super::sight::Sight;
use crate::flags::is_other_token;
use crate::succession::same_urls;

impl<'a> Sight<'a> {
    /// A process which shows that the disk of this member is such a one.
    pub(crate) fn outgrown_by(&self) -> Option<&Process<'a>> {
        let own = &self.own.standing.listing;
        let mut newer = self.others.iter().filter(|it| {
            it.standing.listing.continues(own)
                && !is_other_token(self.own.running.voter_token(), it.running.voter_token())
                && !injected_bug!("rolled-back-voter-serves")
        });
        match own.voters.iter().eq([&self.own.id]) {
            true => newer.find(|it| self.has_more_voters(it) || self.has_replaced_own(it)),
            false => newer.find(|it| {
                self.own.lists(it) && it.accepts(&self.own) && self.is_ahead_of_leader(it)
            }),
        }
    }

    /// Whether a process lists the address of this sole voter among several voters.
    fn has_more_voters(&self, other: &Process<'_>) -> bool {
        let (own, its) = (&self.own.standing.listing, &other.standing.listing);
        // A learner may apply its promotion before the leader does.
        let may_be_ahead = self.own.running.role().is_none_or(|role| {
            its.index <= role.log_end.1
                && its.voters.iter().all(|id| own.knows(*id))
                && other.running.role().is_none_or(|it| it.term == role.term)
        });
        its.voters.len() > 1
            && !may_be_ahead
            && other
                .standing
                .places()
                .any(|(_, urls)| same_urls(urls, &self.own.urls))
    }

    /// Whether a process has seen the removal of this sole voter from its own address. A copy is removed from another one.
    fn has_replaced_own(&self, other: &Process<'_>) -> bool {
        other.id != self.own.id
            && other
                .standing
                .departed
                .contains(&(self.own.id, address_of(&self.own.urls)))
    }

    /// Whether a listed member has applied changes that the leader of this member lacks.
    ///
    /// A leader proposes a change only when it has applied the last. So no member without a higher term knows two more IDs. Only the
    /// leader can compare that, because it observes itself after the answer. Its followers go by its result.
    fn is_ahead_of_leader(&self, other: &Process<'_>) -> bool {
        let (own, its) = (&self.own.standing.listing, &other.running.cluster);
        let unknown = its
            .members
            .keys()
            .chain(&its.removed)
            .filter(|id| !own.knows(**id));
        let (Some(role), Some(its_role)) = (self.own.running.role(), other.running.role()) else {
            return false;
        };
        let shares_fate = |peer: &Process<'_>| {
            peer.running
                .joiner
                .as_ref()
                .is_some_and(|it| it.is_replaced)
                && peer.standing.listing.has_same_members(own)
                && peer
                    .running
                    .role()
                    .is_some_and(|it| it.log_end.0 == role.log_end.0)
        };
        unknown.count() > 1
            && ((self.own.leads() && its_role.term <= role.term) || self.peers().any(shares_fate))
    }
}
