//! Finds disks that were rolled back to an earlier membership. Raft cannot if they are a quorum of it, because they need no newer member.
//!
//! Members record the [`Generation`] that each peer has stated at its address. A member applies a change only when it has stored the
//! commit, so a lower generation at that address proves a rollback. A copy runs at another address, and so causes no such record.

use std::collections::BTreeSet;

use ferrite_injected_bugs::injected_bug;
use ferrite_membership::Cluster;
use ferrite_proto::MemberId;
use serde::{Deserialize, Serialize};

use super::addresses::address_of;
use super::process::Process;
use super::sight::Sight;
use crate::flags::is_other_token;
use crate::record::Listing;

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

    fn of_listing(listing: &Listing) -> Generation {
        Generation::new(
            listing.places.len(),
            listing.voters.len(),
            listing.removed.len(),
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
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Testimony {
    pub(crate) generation: Generation,
    /// The URL of that process.
    pub(crate) url: String,
}

impl<'a> Sight<'a> {
    /// Other programs may apply a change before they have stored its commit.
    fn recorded_peers(&self) -> impl Iterator<Item = &Process<'a>> {
        self.peers().filter(|it| it.joins() && !it.is_older())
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

    /// The highest generation that the listed members record for a process. A sole voter hears bystanders too, because it may list
    /// nobody else. Their record of another token may be that of a copy with the same URLs in another network.
    pub(crate) fn testimony(&self, subject: &Process<'_>) -> Testimony {
        let is_sole = self.own.standing.listing.voters.iter().eq([&self.own.id]);
        let of = |source: &Process<'_>| {
            let counts = |it: &&Stated| {
                (self.own.lists(source) || (is_sole && !is_other_token(subject.token(), it.token)))
                    && !injected_bug!("rolled-back-voter-serves")
            };
            let records = &source.running.joiner.as_ref()?.orders.generations;
            let generation = records
                .at(subject.id, &subject.urls)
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

    /// Whether this member is rolled back, and may have served with others that are.
    pub(crate) fn is_outgrown(&self) -> bool {
        let is_rolled_back = |it: &Process<'_>| {
            Generation::of_listing(&it.standing.listing) < self.testimony(it).generation
        };
        let counts =
            |id| id == self.own.id || self.peers().any(|it| it.id == id && is_rolled_back(it));
        is_rolled_back(&self.own)
            && (self.own.leads() || self.own.standing.listing.is_quorum(counts))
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
