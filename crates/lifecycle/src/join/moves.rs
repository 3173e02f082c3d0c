//! How the membership follows members that have new peer URLs.
//!
//! A *mover* is a process that expects its own ID at another address. It exchanges no raft message until it is listed.
//!
//! - If the voters that stay are a quorum, their leader commits the move without the mover.
//! - Otherwise all voters take part. Each proposes the addresses of all, stores them when all have proposed the same, and then connects
//!   only to those that have stored them too. [`super::addresses`] lets raft count them all together.

use std::collections::BTreeSet;

use ferrite_injected_bugs::injected_bug;
use ferrite_membership::{Cluster, Member, member_id};
use ferrite_proto::{LogIndex, MemberId, Term};

use super::process::{Process, displaced_urls};
use super::sight::Sight;
use crate::record::{Listing, Places, Standing};
use crate::rejoin::{Change, Facts};
use crate::succession::{is_misplaced, is_vacated, returning_voter, same_urls};

/// A move of all voters that this member is ready for.
#[derive(Debug)]
pub(crate) struct Proposal {
    pub(crate) places: Places,
    /// The digest of the voters' instances.
    pub(crate) digest: u64,
    /// All other voters are ready for it, or have stored it.
    pub(crate) is_agreed: bool,
}

/// Returns a member that would count the old address of a mover, or would misread the change.
pub(super) fn member_without_flag<'a>(
    cluster: &'a Cluster,
    own: MemberId,
    joiners: &BTreeSet<MemberId>,
) -> Option<&'a Member> {
    let is_old = cluster
        .version
        .is_some_and(|it| (it.major, it.minor) < (3, 7));
    let mut members = cluster
        .members
        .values()
        .filter(|it| is_old || !it.is_learner);
    members.find(|it| it.id != own && !joiners.contains(&it.id))
}

fn is_witness(process: &Process<'_>) -> bool {
    (process.running.cluster.witnesses()).any(|it| it.id == process.id)
}

fn log_end(process: &Process<'_>) -> Option<(Term, LogIndex)> {
    process.running.role().map(|role| role.log_end)
}

/// Whether the witness would refuse each of these voters. An agreement with them would only lock out the disk that has all writes.
fn is_witness_ahead<'a>(voters: impl Iterator<Item = &'a Process<'a>>) -> bool {
    let (witnesses, others): (Vec<_>, Vec<_>) = voters.partition(|it| is_witness(it));
    witnesses
        .into_iter()
        .filter_map(log_end)
        .any(|end| (others.iter()).all(|it| log_end(it).is_some_and(|its| its < end)))
}

/// Whether the voters that have not moved can elect one of them. Raft counts by the applied membership, which may be older than the listing.
fn can_elect<'a>(listing: &Listing, voters: impl Iterator<Item = &'a Process<'a>>) -> bool {
    let settled =
        Vec::from_iter(voters.filter(|it| it.standing.agreed.is_empty() && !it.is_misplaced()));
    let staying = || {
        settled.iter().filter(|voter| {
            settled
                .iter()
                .all(|it| !is_misplaced(&it.running.cluster, voter.id, &voter.urls))
        })
    };
    listing.is_quorum(|id| staying().any(|it| it.id == id))
        && staying().any(|candidate| {
            let applied = Listing::of(&candidate.running.cluster, LogIndex::ZERO);
            applied.voters.contains(&candidate.id)
                && !is_witness(candidate)
                && applied.is_quorum(|id| {
                    staying().any(|it| it.id == id && log_end(it) <= log_end(candidate))
                })
        })
}

impl<'a> Sight<'a> {
    /// The processes with `--join` that may stand for an ID: the listed one, or else those that come from its address.
    fn claimants(&self, id: MemberId) -> impl Iterator<Item = &Process<'a>> {
        let is_occupied = self.is_occupied(id);
        let all = self.others.iter().chain([&self.own]);
        all.filter(move |it| {
            let is_mutual = self.own.accepts(it) && it.accepts(&self.own);
            it.id == id
                && it.joins()
                && is_mutual
                && (self.own.lists(it) || (!is_occupied && !it.has_run_apart_from(&self.own)))
        })
    }

    /// Whether this member and the other process both have an open move, and could complete one together.
    /// Their digests need not be equal, because they may have agreed under different listings.
    pub(super) fn moves_with(&self, other: &Process<'_>) -> bool {
        let (own, its) = (&self.own.standing, &other.standing);
        own.open_digest().is_some()
            && its.open_digest().is_some()
            && its.listing.continues(&own.listing)
            && !self.own.has_run_apart_from(other)
            && self.claimants(other.id).any(|it| it.urls == other.urls)
    }

    /// The moves that this member takes from a peer. Members with one leader have one log, and so one past.
    ///
    /// The leader's list counts. A member without a list may have lost its file, and so it takes that of a follower too.
    pub(crate) fn shared_moves(&self) -> Option<&Vec<u64>> {
        let leader = |it: &Process<'_>| it.running.role().map(|role| (role.term, role.leader));
        self.peers()
            .filter(|it| !self.own.distrusts(it))
            // A learner that a drill has promoted keeps that drill's move, by which the voters know it.
            .filter(|it| it.standing.listing.continues(&self.own.standing.listing))
            .filter(|it| it.running.is_led() && leader(it) == leader(&self.own))
            .filter(|it| {
                it.leads() || (self.own.standing.moves.is_empty() && it.standing.agreed.is_empty())
            })
            .map(|it| &it.standing.moves)
            .find(|moves| !moves.is_empty())
    }

    /// The digests that this member and a voter have for their open move. They differ if a voter has got a new instance between
    /// the two agreements, or if one of the two has missed a promotion.
    fn digests(&self, other: &Process<'_>) -> Option<(u64, u64)> {
        let own = &self.own.standing;
        let both = own.open_digest().zip(other.standing.open_digest());
        let votes_in = |it: &Standing| it.listing.voters.contains(&other.id);
        both.filter(|_| votes_in(own) || votes_in(&other.standing))
    }

    /// The digest that replaces this member's own. All voters take the largest one before they connect, so that they write under one.
    pub(crate) fn larger_digest(&self) -> Option<u64> {
        self.peers()
            .filter(|it| !self.has_leader && self.is_expected_by(it))
            .filter_map(|it| self.digests(it))
            .filter_map(|(own, its)| (its > own).then_some(its))
            .max()
    }

    /// The move of all voters that is possible and needed.
    pub(crate) fn proposal(&self) -> Option<Proposal> {
        let own = &self.own.standing;
        let only = |id: &MemberId| {
            let mut found = self
                .claimants(*id)
                .filter(|it| self.own.lists(it) || !self.is_copy(it));
            found.next().filter(|_| found.next().is_none())
        };
        let all: Vec<&Process<'_>> = own.listing.places.keys().filter_map(only).collect();
        let voters = || all.iter().filter(|it| own.listing.voters.contains(&it.id));
        // An open move may need a learner, whose promotion is in the log.
        let is_needed =
            |it: &&&Process<'_>| !own.agreed.is_empty() || own.listing.voters.contains(&it.id);
        if self.has_leader
            || (can_elect(&own.listing, voters().copied()) && !injected_bug!("quorum-joins-movers"))
            || is_witness_ahead(voters().copied())
            || voters().count() < own.listing.voters.len()
            || all.iter().filter(is_needed).all(|it| self.own.lists(it))
            || all.iter().all(|it| it.urls != self.own.urls)
        {
            return None;
        }
        let agrees = |other: &Process<'_>| {
            let proposes =
                |places: &Places| voters().all(|it| places.get(&it.id) == Some(&it.urls));
            other.id == self.own.id
                || other.proposed().is_some_and(proposes)
                || voters().all(|it| other.lists(it))
        };
        let instances: Vec<String> = voters()
            .map(|it| it.standing.instance.to_string())
            .collect();
        Some(Proposal {
            places: all.iter().map(|it| (it.id, it.urls.clone())).collect(),
            digest: member_id(&instances, "move", None).0,
            is_agreed: voters().all(|it| agrees(it)),
        })
    }

    /// Whether this member stays at its address, and sees a voter at the address from which the agreed move takes it.
    ///
    /// A mover keeps its agreement. Its vote may have elected a member that stays, which then has an entry and cannot go back.
    pub(crate) fn has_original_of_agreed_mover(&self) -> bool {
        let own = &self.own.standing;
        let stays = own
            .listing
            .places
            .get(&self.own.id)
            .is_some_and(|urls| same_urls(urls, &self.own.urls));
        stays
            && self.others.iter().any(|it| {
                let is_at_origin = own
                    .listing
                    .places
                    .get(&it.id)
                    .is_some_and(|urls| same_urls(urls, &it.urls));
                own.listing.voters.contains(&it.id)
                    && is_at_origin
                    && !self.own.lists(it)
                    && it.standing.agreed.is_empty()
            })
    }

    /// A voter of the agreed move that has a leader without that agreement. It has completed the move, or the move has never begun.
    ///
    /// A move that has written to this log has begun. A voter that lacks it has withdrawn, and its cluster may have other entries
    /// with the same terms and indexes.
    pub(super) fn past_agreement(&self) -> Option<&Process<'a>> {
        let term = |it: &Process<'_>| it.running.role().map(|role| role.term);
        self.peers().find(|it| {
            self.own.standing.listing.voters.contains(&it.id)
                && it.joins()
                && it.standing.agreed.is_empty()
                && it.proposed().is_none()
                && it.standing.listing.continues(&self.own.standing.listing)
                && (!self.own.has_run_apart_from(it) || injected_bug!("written-move-is-dropped"))
                && it.running.is_led()
                && term(it) >= term(&self.own)
        })
    }

    /// Whether this member may connect to a listed process during a move.
    pub(crate) fn is_welcomed_by(&self, other: &Process<'_>) -> bool {
        self.is_expected_by(other) && self.digests(other).is_none_or(|(own, its)| own == its)
    }

    /// Whether a listed process expects this member, and all voters of its agreed move, where they run.
    fn is_expected_by(&self, other: &Process<'_>) -> bool {
        let own = &self.own.standing;
        let mut voters = own
            .agreed
            .iter()
            .filter(|(id, _)| own.listing.voters.contains(id));
        other.lists(&self.own) && voters.all(|(id, urls)| other.standing.expects(*id, urls))
    }

    /// The URLs to which a leader moves an ID, unless it is there.
    fn destination(&self, facts: &Facts<'_>, id: MemberId, is_dead: bool) -> Option<&Vec<String>> {
        // A connection belongs to the old process, which may only be slow to answer, unless `member update` has misplaced a follower.
        let is_free = |it: &Process<'_>| {
            !facts.links.contains_key(&id)
                || it
                    .running
                    .role()
                    .is_some_and(|it| it.leader == Some(facts.id))
        };
        let mover = self.claimants(id).find(|it| {
            it.is_misplaced()
                && it.standing.agreed.is_empty()
                && is_free(it)
                && (is_dead || !self.is_copy(it))
        });
        let urls = self
            .own
            .standing
            .agreed
            .get(&id)
            .or(mover.map(|it| &it.urls));
        // Such a process stores nothing about its original, so it has only the rights of a copy.
        let urls = urls.or_else(|| self.damaged_mover(id).filter(|_| is_dead));
        urls.filter(|urls| is_misplaced(facts.cluster, id, urls))
    }

    /// The next move that a leader proposes. `joiners` have `--join`, and `dead` have been absent for long.
    pub(crate) fn next_move(
        &self,
        facts: &Facts<'_>,
        joiners: &BTreeSet<MemberId>,
        dead: &BTreeSet<MemberId>,
    ) -> Option<Change> {
        let cluster = facts.cluster;
        if !facts.leads() || member_without_flag(cluster, facts.id, joiners).is_some() {
            return None;
        }
        // A move in the log keeps the old address from counting, so it must be able to commit.
        let connected = |id| {
            self.claimants(id)
                .next()
                .filter(|_| facts.links.contains_key(&id))
        };
        let present: Vec<_> = cluster.voters().filter_map(|it| connected(it.id)).collect();
        let staying = present
            .iter()
            .filter(|it| !is_misplaced(cluster, it.id, &it.urls));
        let voters = cluster.voters().count();
        if present.len() < voters && staying.count() <= voters / 2 {
            return None;
        }
        // A rejoin is undone first.
        let mut members = cluster
            .members
            .values()
            .filter(|it| !is_vacated(it) || returning_voter(cluster).is_none());
        members.find_map(|member| {
            let urls = self.destination(facts, member.id, dead.contains(&member.id))?;
            let overlaps = |its: &[String]| its.iter().any(|url| urls.contains(url));
            let mut others = cluster.members.values().filter(|it| it.id != member.id);
            let Some(holder) = others.find(|it| overlaps(&it.peer_urls)) else {
                return Some(Change::Move(member.id, urls.clone()));
            };
            // Members can swap their addresses, and no two may have the same URL.
            let has_gone = match self.claimants(holder.id).next() {
                Some(it) => !overlaps(&it.urls),
                None => !facts.links.contains_key(&holder.id),
            };
            has_gone.then(|| Change::Move(holder.id, displaced_urls(holder.id)))
        })
    }
}
