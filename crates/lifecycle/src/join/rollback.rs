//! Finds disks that were rolled back to an earlier membership. Raft cannot if they are a quorum of it, because they need no newer member.
//!
//! Members record the [`Generation`] that each peer has stated at its address. A member applies a change only when it has stored the
//! commit, so a lower generation at that address proves a rollback. The records in a copy of the cluster do not count.

use ferrite_injected_bugs::injected_bug;

use super::addresses::address_of;
use super::process::Process;
use super::sight::Sight;
use crate::flags::is_other_token;
use crate::generation::{Generation, Generations, Stated, Testimony};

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
