//! What a member with `--join` stores in its file `orders`. See `docs/reference/formats/join.md`.

use std::collections::{BTreeMap, BTreeSet};

use ferrite_membership::{Cluster, ClusterId};
use ferrite_proto::{LogIndex, MemberId, Term};
use serde::{Deserialize, Serialize};

use crate::directory::Identity;
use crate::generation::Testimony;
use crate::orders::Orders;
use crate::succession::{real_urls, same_urls};

/// Most items in each list of a [`Standing`]. The oldest one gives way.
const ITEMS_MAX: usize = 32;

/// Peer URLs by ID.
pub type Places = BTreeMap<MemberId, Vec<String>>;

/// The content of the file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Record {
    /// The cluster for which the rest holds.
    pub cluster_id: ClusterId,
    /// The orders of operators.
    pub orders: Orders,
    /// The other members that had `--join` when they last answered.
    pub joiners: BTreeSet<MemberId>,
    /// The listed URL at which this member, while it had no leader, has seen the cluster that replaces its own.
    pub replaced_at: Option<String>,
    /// The highest generation that another process has recorded for this member, while this member has a lower one.
    pub testimony: Testimony,
    /// It may have served with that lower generation, and so it must not catch up.
    pub is_outgrown: bool,
    /// The recovered clusters that do not stop this member, because an operator has said so.
    pub ignored: BTreeSet<ClusterId>,
    /// A URL of the cluster for which an operator has given this log up.
    pub trusted: Option<String>,
    /// The volume is from a backup, and a voter may have a newer one.
    pub is_restored: bool,
    /// The member for which the standing holds.
    pub owner: Option<Identity>,
    /// Where it expects the members.
    pub standing: Standing,
}

impl Record {
    /// Whether the standing was written for this log.
    pub(crate) fn belongs_to(&self, own: Identity) -> bool {
        self.owner
            .is_some_and(|it| it.member_id == own.member_id && !it.contradicts(own))
    }
}

/// The IDs and addresses in one membership.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Listing {
    /// An index at which the membership was applied.
    pub index: LogIndex,
    /// The term of the entry at that index, or 0 if it is unknown.
    pub term: Term,
    /// The peer URLs of all members.
    pub places: Places,
    /// The members that vote.
    pub voters: BTreeSet<MemberId>,
    /// The removed IDs.
    pub removed: BTreeSet<MemberId>,
}

impl Listing {
    pub(crate) fn of(cluster: &Cluster, index: LogIndex) -> Listing {
        Listing {
            index,
            term: Term::ZERO,
            places: cluster
                .members
                .values()
                .map(|it| (it.id, real_urls(it)))
                .collect(),
            voters: cluster.voters().map(|it| it.id).collect(),
            removed: cluster.removed.clone(),
        }
    }

    pub(crate) fn has_same_members(&self, other: &Listing) -> bool {
        (&self.places, &self.voters, &self.removed)
            == (&other.places, &other.voters, &other.removed)
    }

    pub(crate) fn knows(&self, id: MemberId) -> bool {
        self.places.contains_key(&id) || self.removed.contains(&id)
    }

    pub(crate) fn has_learner(&self, id: MemberId) -> bool {
        self.places.contains_key(&id) && !self.voters.contains(&id)
    }

    /// Whether changes of the membership can lead from `earlier` to this one.
    pub(crate) fn continues(&self, earlier: &Listing) -> bool {
        let has_voted = |id| self.voters.contains(id) || self.removed.contains(id);
        earlier.removed.is_subset(&self.removed)
            && earlier.places.keys().all(|id| self.knows(*id))
            && earlier.voters.iter().all(has_voted)
    }

    /// Whether the voters for which `counts` holds are a majority.
    pub(crate) fn is_quorum(&self, counts: impl Fn(MemberId) -> bool) -> bool {
        self.voters.iter().filter(|id| counts(**id)).count() > self.voters.len() / 2
    }
}

/// Where a data directory expects the members, and where it has run itself.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Standing {
    /// The newest membership that it has applied, or has taken from another member.
    pub listing: Listing,
    /// The addresses in a move of all voters, until the membership has them. They outrank the listing.
    pub agreed: Places,
    /// The end of the log and the past moves before that agreement.
    pub before: ((Term, LogIndex), Vec<u64>),
    /// The listing before that agreement.
    pub listing_before: Option<Listing>,
    /// The end of the log at the latest agreement. The addresses can change again before a move is complete.
    pub agreed_at: Option<(Term, LogIndex)>,
    /// The last move under which the log was written before the latest agreement, or under which the listing was written.
    pub earlier_move: Option<u64>,
    /// A digest of each move of all voters in its past. Copies of a cluster differ from that cluster by one.
    pub moves: Vec<u64>,
    /// The peer URLs at which it has run since it last was in its place. The current ones come last.
    pub addresses: Vec<Vec<String>>,
    /// How many of its rollbacks an operator has accepted. Records from an earlier epoch do not count.
    pub epoch: u64,
    /// A random number for this directory at its current address.
    pub instance: u64,
    /// The instances that it has seen beside their originals. Its own may be among them.
    pub copies: Vec<u64>,
}

impl Standing {
    /// Whether its past has the other one's last move of all voters, and so the earlier ones. A copy of its cluster has a further one.
    pub(crate) fn has_moves_of(&self, other: &Standing) -> bool {
        other.moves.last().is_none_or(|it| self.moves.contains(it))
    }

    /// The digest of the agreed move, while that move is not complete.
    pub(crate) fn open_digest(&self) -> Option<u64> {
        let is_open = !self.agreed.is_empty() && self.agreed_at.is_some();
        self.moves.last().copied().filter(|_| is_open)
    }

    /// Records a move of all voters, for a log with this end.
    pub(crate) fn agree(&mut self, places: Places, digest: Option<u64>, log_end: (Term, LogIndex)) {
        if self.agreed.is_empty() {
            self.before = (log_end, self.moves.clone());
            self.listing_before = Some(self.listing.clone());
        }
        self.earlier_move = self.written_move(log_end);
        (self.agreed, self.agreed_at) = (places, digest.map(|_| log_end));
        if let Some(digest) = digest {
            self.set_open_digest(digest);
        }
    }

    /// Ends the agreement, because the listing has the addresses.
    pub(crate) fn end_move(&mut self) {
        (self.agreed, self.listing_before) = Default::default();
    }

    /// Returns to the state before the agreement.
    pub(crate) fn withdraw(&mut self) {
        self.agreed.clear();
        self.moves = std::mem::take(&mut self.before).1;
        if let Some(listing) = self.listing_before.take() {
            self.listing = listing;
        }
    }

    /// Records the digest of the open move. It comes last, also if an earlier agreement had it.
    pub(crate) fn set_open_digest(&mut self, digest: u64) {
        self.moves.retain(|it| *it != digest);
        remember(&mut self.moves, digest);
    }

    /// Notes the move under which another member's listing was written, when this one takes it. Others may take it from here in turn.
    pub(crate) fn note_written(&mut self, digest: Option<u64>) {
        let position = |digest| self.moves.iter().position(|it| Some(*it) == digest);
        if !self.agreed.is_empty() && position(digest) > position(self.earlier_move) {
            self.earlier_move = digest;
        }
    }

    /// The last move under which the listing, or a log with this end, was written. An agreed move may never begin.
    pub(crate) fn written_move(&self, log_end: (Term, LogIndex)) -> Option<u64> {
        match self.agreed.is_empty() || self.agreed_at.is_some_and(|at| log_end > at) {
            true => self.moves.last().copied(),
            false => self.earlier_move,
        }
    }

    /// The URLs at which it expects a member.
    pub(crate) fn place(&self, id: MemberId) -> Option<&Vec<String>> {
        let listed = self.listing.places.get(&id)?;
        Some(self.agreed.get(&id).unwrap_or(listed))
    }

    /// Whether it expects a member at these URLs.
    pub(crate) fn expects(&self, id: MemberId, urls: &[String]) -> bool {
        self.place(id).is_some_and(|place| same_urls(place, urls))
    }

    /// The URLs at which it expects each member.
    pub(crate) fn places(&self) -> impl Iterator<Item = (MemberId, &Vec<String>)> {
        (self.listing.places.keys()).filter_map(|id| Some((*id, self.place(*id)?)))
    }

    /// Notes the start of a process at these URLs. A copy stays one at any address.
    pub(crate) fn arrive(&mut self, id: MemberId, urls: &[String], random: u64) {
        if self
            .addresses
            .last()
            .is_some_and(|last| same_urls(last, urls))
        {
            return;
        }
        // A sole voter that `member update` has moved needs no agreement, and may be a copy too.
        if !self.addresses.is_empty()
            && self.listing.voters.iter().eq([&id])
            && self.expects(id, urls)
        {
            remember(&mut self.moves, random);
        }
        if self.copies.contains(&self.instance) {
            remember(&mut self.copies, random);
        }
        if let Some(place) = self.place(id).cloned() {
            remember(&mut self.addresses, place);
        }
        self.addresses.retain(|it| !same_urls(it, urls));
        remember(&mut self.addresses, urls.to_vec());
        self.instance = random;
    }
}

/// Adds an item to a list of a [`Standing`], unless it is there.
pub(crate) fn remember<T: PartialEq>(list: &mut Vec<T>, item: T) {
    if !list.contains(&item) {
        list.push(item);
        list.drain(..list.len().saturating_sub(ITEMS_MAX));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_move_counts_from_its_first_entry_until_a_later_move_has_one() {
        let end = |index| (Term(2), LogIndex(index));
        let places = || Places::from([(MemberId(1), Vec::new())]);
        let mut standing = Standing::default();
        standing.agree(places(), Some(7), end(10));
        assert_eq!(standing.written_move(end(10)), None);
        for digest in [8, 9] {
            standing.agree(places(), Some(digest), end(11));
            assert_eq!(standing.written_move(end(11)), Some(7));
        }
        assert_eq!(standing.written_move(end(12)), Some(9));
    }
}
