//! How the membership records an unfinished rejoin, so that any leader can continue it.
//!
//! etcd stores nothing about a member but its ID, URLs, name and role. So the ID of a successor follows from that of its predecessor,
//! whose removal names it.

use std::iter::successors;

use ferrite_membership::{Cluster, Member, member_id};
use ferrite_proto::MemberId;

/// A data directory finds its way back after at most this many rejoins in each role. The limit bounds the search.
const GENERATIONS_MAX: usize = 32;

/// The peer URLs of these members.
pub fn urls_of<'a>(members: impl IntoIterator<Item = &'a Member>) -> Vec<String> {
    let members = members.into_iter();
    members.flat_map(|it| it.peer_urls.clone()).collect()
}

/// Whether two lists have the same URLs in any order.
pub fn same_urls(one: &[String], other: &[String]) -> bool {
    one.len() == other.len() && one.iter().all(|url| other.contains(url))
}

/// The ID that follows a lost one. It tells whether the member is to vote.
fn successor(lost_id: MemberId, votes: bool) -> MemberId {
    let role = match votes {
        true => "rejoined voter",
        false => "rejoined learner",
    };
    member_id(&[format!("{lost_id:x}")], role, None)
}

/// The first ID after `lost_id` that the cluster has never had.
pub(crate) fn unused_successor(cluster: &Cluster, lost_id: MemberId, votes: bool) -> MemberId {
    let mut id = successor(lost_id, votes);
    while cluster.is_removed(id) || cluster.member(id).is_some() {
        id = successor(id, votes);
    }
    id
}

/// Whether rejoins lead from one of the two IDs to the other. An ID from `member add` is related to no earlier one.
pub fn are_related(one: MemberId, other: MemberId) -> bool {
    let line = |first, votes| successors(Some(first), move |id| Some(successor(*id, votes)));
    // An operator can promote a learner, and a voter never becomes a learner.
    let descendants = |first| {
        let learners = line(first, false).take(GENERATIONS_MAX);
        learners.flat_map(move |id| line(id, true).take(GENERATIONS_MAX))
    };
    (descendants(one).zip(descendants(other))).any(|(a, b)| a == other || b == one)
}

/// Returns the learner that succeeds a voter, and is to be promoted.
pub fn returning_voter(cluster: &Cluster) -> Option<&Member> {
    cluster.learners().find(|it| succeeds_voter(cluster, it.id))
}

/// Whether a rejoin has derived this ID for a member that is to vote.
pub fn succeeds_voter(cluster: &Cluster, id: MemberId) -> bool {
    let mut lost_ids = cluster.removed.iter().chain(cluster.members.keys());
    lost_ids.any(|lost| successor(*lost, true) == id)
}

/// The voter that this ID succeeds, if it is still listed. A stored membership can have both.
pub(crate) fn listed_predecessor(cluster: &Cluster, id: MemberId) -> Option<&Member> {
    cluster.voters().find(|it| are_related(it.id, id))
}

/// The entries of a membership that belong to one set of peer URLs.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Entries<'a> {
    /// The member that has these URLs.
    pub(crate) holder: Option<&'a Member>,
    /// The successor that a removal has named, until it is added.
    pub(crate) named: Option<&'a Member>,
}

impl<'a> Entries<'a> {
    pub(crate) fn at(cluster: &'a Cluster, urls: &[String]) -> Entries<'a> {
        let same = |its: &[String]| same_urls(its, urls);
        Entries {
            holder: (cluster.members.values()).find(|m| same(&m.peer_urls)),
            named: cluster.successors.values().find(|m| same(&m.peer_urls)),
        }
    }

    pub(crate) fn iter(self) -> impl Iterator<Item = &'a Member> {
        [self.holder, self.named].into_iter().flatten()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_rejoins_relate_ids() {
        let promoted = successor(successor(MemberId(7), false), false);
        let last = successor(successor(promoted, true), true);
        assert!(are_related(MemberId(7), last) && are_related(last, MemberId(7)));
        assert!(!are_related(MemberId(8), last));
    }
}
