//! The records of the memberships that each member has had. They show that a disk was rolled back.

use std::collections::BTreeSet;

use ferrite_membership::Cluster;
use ferrite_proto::MemberId;
use serde::{Deserialize, Serialize};

use crate::join::addresses::address_of;

/// Most records in [`Generations`]. The earliest ones give way.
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

/// A process has stated a generation. A later statement is greater.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Stated {
    /// See [`Standing::epoch`](crate::record::Standing::epoch).
    pub(crate) epoch: u64,
    pub(crate) generation: Generation,
    pub(crate) id: MemberId,
    pub(crate) address: u64,
    pub(crate) instance: u64,
    pub(crate) token: Option<u64>,
}

/// The latest statement of each member, for each of its addresses and tokens.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Generations(pub(crate) BTreeSet<Stated>);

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

    pub(crate) fn at(&self, id: MemberId, urls: &[String]) -> impl Iterator<Item = &Stated> {
        let address = address_of(urls);
        self.0
            .iter()
            .filter(move |it| (it.id, it.address) == (id, address))
    }

    /// The latest generation of a member at these URLs, with any token.
    pub(crate) fn of(&self, id: MemberId, urls: &[String]) -> Generation {
        self.at(id, urls)
            .max()
            .map(|it| it.generation)
            .unwrap_or_default()
    }
}

/// What another process records about this member.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Testimony {
    pub(crate) epoch: u64,
    pub(crate) generation: Generation,
    /// The URL of that process.
    pub(crate) url: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stated(id: u64, generation: usize) -> Generations {
        Generations(BTreeSet::from([Stated {
            epoch: 0,
            generation: Generation(generation),
            id: MemberId(id),
            address: address_of(&[]),
            instance: 0,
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
