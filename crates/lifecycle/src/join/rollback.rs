//! Finds disks that were rolled back to an earlier membership. Raft cannot if they are a quorum of it, because they need no newer member.
//!
//! Members record the [`Generation`] that each peer has stated at its address. A member applies a change only when it has stored the
//! commit, so a lower generation at that address proves a rollback. The records in a copy of the cluster do not count.

use std::collections::BTreeSet;

use ferrite_injected_bugs::injected_bug;
use ferrite_membership::Cluster;
use ferrite_proto::MemberId;
use serde::{Deserialize, Serialize};

use super::addresses::address_of;
use super::process::Process;
use super::sight::Sight;
use crate::flags::is_other_token;

/// Most records in [`Generations`]. Those with the lowest generation give way.
const RECORDS_MAX: usize = 256;

/// A number that each addition, promotion and removal of a member raises. Unlike an index, it does not grow while a rolled-back
/// member serves.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Generation(usize);

impl Generation {
    fn new(members: usize, voters: usize, removed: usize) -> Generation {
        Generation(members + voters + 3 * removed)
    }

    pub(crate) fn of(cluster: &Cluster) -> Generation {
        Generation::new(
            cluster.members.len(),
            cluster.voters().count(),
            cluster.removed.len(),
        )
    }
}

/// A process has stated a generation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Stated {
    generation: Generation,
    id: MemberId,
    address: u64,
    token: Option<u64>,
}

/// The highest generation that each member has stated, for each of its addresses and tokens.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Generations(BTreeSet<Stated>);

impl Generations {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn merge(&mut self, other: &Generations) {
        let mut processes = BTreeSet::new();
        let all = &self.0 | &other.0;
        let highest = all
            .into_iter()
            .rev()
            .filter(|it| processes.insert((it.id, it.address, it.token)));
        self.0 = highest.take(RECORDS_MAX).collect();
    }

    fn at(&self, id: MemberId, urls: &[String]) -> impl Iterator<Item = &Stated> {
        let address = address_of(urls);
        self.0
            .iter()
            .filter(move |it| (it.id, it.address) == (id, address))
    }

    /// The highest generation of a member at these URLs, with any token.
    pub(crate) fn of(&self, id: MemberId, urls: &[String]) -> Generation {
        self.at(id, urls)
            .map(|it| it.generation)
            .max()
            .unwrap_or_default()
    }
}

/// What another process records about this member.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Testimony {
    pub(crate) generation: Generation,
    /// The URL of that process.
    pub(crate) url: String,
}

impl<'a> Sight<'a> {
    /// A witness and other programs may state a change before they have stored its commit.
    fn recorded_peers(&self) -> impl Iterator<Item = &Process<'a>> {
        self.peers().filter(|it| {
            it.running.joiner.as_ref().is_some_and(|it| !it.is_witness) && !it.is_older()
        })
    }

    /// What the peers of this member state.
    pub(crate) fn generations(&self) -> Generations {
        let stated = |it: &Process<'_>| Stated {
            generation: Generation::of(&it.running.cluster),
            id: it.id,
            address: address_of(&it.urls),
            token: it.token(),
        };
        Generations(self.recorded_peers().map(stated).collect())
    }

    /// Whether a peer will state a higher generation when it has applied what this member has.
    pub(crate) fn awaits_generation(&self) -> bool {
        self.recorded_peers().any(|it| {
            let (own, its) = (&self.own.running, &it.running);
            Generation::of(&its.cluster) < Generation::of(&own.cluster)
                && its.role().map(|it| it.applied) < own.role().map(|it| it.applied)
        })
    }

    /// Whether a bystander belongs to the cluster into which that of this member has grown, and not to a copy of that cluster.
    ///
    /// A copy is a mover at first. It then has a move of all voters in its past, which this member lacks.
    fn is_successor(&self, other: &Process<'_>) -> bool {
        let own = &self.own.standing;
        !other.is_misplaced()
            && other.standing.moves.iter().all(|it| own.moves.contains(it))
            // Several voters do not stop for a forgotten machine.
            && (own.listing.voters.len() == 1 || other.running.is_led())
    }

    /// The highest generation that the listed members and their successors record for this one.
    pub(crate) fn testimony(&self) -> Testimony {
        let own = &self.own;
        // Until it has a mark, a restore has the history of each earlier restore of its snapshot.
        if own.running.history.is_new_restore() || injected_bug!("rolled-back-voter-serves") {
            return Testimony::default();
        }
        let of = |source: &Process<'_>| {
            // A record with another token may be that of a copy with the same URLs in another network.
            let counts = |it: &&Stated| {
                own.lists(source)
                    || (self.is_successor(source) && !is_other_token(own.token(), it.token))
            };
            let records = &source.running.joiner.as_ref()?.orders.generations;
            let generation = records
                .at(own.id, &own.urls)
                .filter(counts)
                .max()?
                .generation;
            Some(Testimony {
                generation,
                url: source.url(),
            })
        };
        self.others
            .iter()
            .chain(&self.foreign)
            .filter_map(of)
            .max()
            .unwrap_or_default()
    }

    /// Whether this member may have served with voters that are all below this generation.
    pub(crate) fn has_quorum_before(&self, generation: Generation) -> bool {
        let is_earlier = |it: &&Process<'_>| Generation::of(&it.running.cluster) < generation;
        let earlier = || self.peers().chain([&self.own]).filter(is_earlier);
        let voters = || self.own.running.cluster.voters();
        let count = voters()
            .filter(|voter| earlier().any(|it| it.id == voter.id))
            .count();
        self.own.leads() || count > voters().count() / 2
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stated(id: u64, generation: usize) -> Generations {
        Generations(BTreeSet::from([Stated {
            generation: Generation(generation),
            id: MemberId(id),
            address: address_of(&[]),
            token: None,
        }]))
    }

    #[test]
    fn each_change_raises_the_generation() {
        let (three, learner, four) = ((3, 3, 0), (4, 3, 0), (4, 4, 0));
        for (before, after) in [
            (three, learner),
            (learner, four),
            (learner, (3, 3, 1)),
            (four, (3, 3, 1)),
        ] {
            assert!(
                Generation::new(before.0, before.1, before.2)
                    < Generation::new(after.0, after.1, after.2)
            );
        }
    }

    #[test]
    fn records_are_bounded_and_merge_in_any_order() {
        let all = Vec::from_iter((0..600).map(|at| stated(at as u64 % 300, at)));
        let (mut forward, mut backward) = (Generations::default(), Generations::default());
        all.iter().for_each(|it| forward.merge(it));
        all.iter().rev().for_each(|it| backward.merge(it));
        assert_eq!(forward, backward);
        assert_eq!(forward.0.len(), RECORDS_MAX);
        assert_eq!(forward.of(MemberId(299), &[]), Generation(599));
    }
}
