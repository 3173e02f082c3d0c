//! Finds disks that were rolled back to an earlier membership. Raft cannot if they are a quorum of it, because they need no newer member.
//!
//! Members record the [`Generation`] that each peer has stated at its address. A member applies a change only when it has stored the
//! commit, so a lower generation at that address proves a rollback. The records in a copy of the cluster do not count.

use ferrite_injected_bugs::injected_bug;

use super::addresses::address_of;
use super::process::Process;
use super::sight::Sight;
use crate::answer::Joiner;
use crate::flags::is_other_token;
use crate::generation::{Generation, Generations, Stated, Testimony};

impl<'a> Sight<'a> {
    /// A learner may have entered a drill's move before the last one.
    fn knows_past_of(&self, other: &Process<'_>) -> bool {
        let (own, its) = (&self.own.standing, &other.standing);
        match self.own.distrusts(other) {
            true => its.moves.iter().all(|it| own.moves.contains(it)),
            false => own.has_moves_of(its),
        }
    }

    fn peers_with_same_past(&self) -> impl Iterator<Item = (&Process<'a>, &Joiner)> {
        let peers = self.peers().filter(|it| self.knows_past_of(it));
        peers.filter_map(|it| Some((it, it.running.joiner.as_deref()?)))
    }

    /// What the peers of this member state about themselves, and what they record.
    pub(crate) fn generations(&self) -> Generations {
        let mut all = Generations::default();
        for (peer, joiner) in self.peers_with_same_past() {
            // A witness may state a change before it has stored its commit.
            if !joiner.is_witness {
                all.0.insert(Stated {
                    epoch: peer.standing.epoch,
                    generation: Generation::of(&peer.running.cluster),
                    id: peer.id,
                    address: address_of(&peer.urls),
                    instance: peer.standing.instance,
                    token: peer.token(),
                });
            }
            all.merge(&joiner.orders.generations);
        }
        all
    }

    /// Whether a peer will state a higher generation when it has applied what this member has.
    pub(crate) fn awaits_generation(&self) -> bool {
        self.peers_with_same_past().any(|(it, _)| {
            let (own, its) = (&self.own.running, &it.running);
            Generation::of(&its.cluster) < Generation::of(&own.cluster)
                && its.role().map(|it| it.applied) < own.role().map(|it| it.applied)
        })
    }

    /// Whether a record of this member's ID and address is about this disk, and comes from its cluster and not from a copy.
    ///
    /// A copy is a mover at first. It then has a move of all voters in its past, which has taken this ID to another directory.
    fn believes(&self, source: &Process<'_>, record: &Stated) -> bool {
        let own = &self.own;
        let has_stayed = source.lists(own) && record.instance == own.standing.instance;
        let is_later_member = !source.is_misplaced()
            // With another token, the record may be that of a copy with the same URLs in another network.
            && !is_other_token(own.token(), record.token)
            // Several voters do not stop for a forgotten machine.
            && (own.standing.listing.voters.len() == 1 || source.running.is_led());
        (self.knows_past_of(source) || has_stayed) && (own.lists(source) || is_later_member)
    }

    /// The latest record that its cluster has of this member.
    pub(crate) fn testimony(&self) -> Testimony {
        let own = &self.own;
        let of = |source: &Process<'_>| {
            let counts = |it: &&Stated| {
                self.believes(source, it) && !injected_bug!("rolled-back-voter-serves")
            };
            let records = &source.running.joiner.as_ref()?.orders.generations;
            let record = records.at(own.id, &own.urls).filter(counts).max()?;
            Some(Testimony {
                epoch: record.epoch,
                generation: record.generation,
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

    /// The highest generation that a listed process records for this member, also if that record does not count.
    pub(crate) fn highest_record(&self) -> Generation {
        let own = &self.own;
        let listed = self.others.iter().filter(|it| own.lists(it));
        listed
            .filter_map(|it| it.running.joiner.as_ref())
            .map(|it| it.orders.generations.of(own.id, &own.urls))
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
