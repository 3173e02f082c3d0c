//! With which processes a running member exchanges raft messages. The [machine](crate::machine) makes this value, and the transport obeys it.

use std::collections::{BTreeMap, BTreeSet};

use ferrite_membership::Cluster;
use ferrite_proto::{LogIndex, MemberId, Term};

use crate::generation::Generation;
use crate::history::Introduction;
use crate::member_lists::MemberLists;
use crate::record::Places;
use crate::succession::{is_misplaced, real_urls, same_urls};

/// What a member must not do in elections.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Restraint {
    /// It is free.
    #[default]
    None,
    /// It neither campaigns nor leads. A sole voter needs no connection to serve.
    NoLeadership,
    /// It does not vote either, because it has lost entries that it has acknowledged.
    NoVote,
}

/// The default is the gate of a member with static flags, which admits what etcd admits.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Gate {
    /// The member has `--join`.
    pub(crate) joins: bool,
    /// It has executed `--force-new-cluster`, so members that it has never known may lead the old cluster.
    pub(crate) is_forced: bool,
    /// It stays out of its cluster.
    pub(crate) is_closed: bool,
    pub(crate) restraint: Restraint,
    pub(crate) committed: Option<(Term, LogIndex)>,
    pub(crate) moves: Vec<u64>,
    pub(crate) routes: Places,
    /// The digest of its `--initial-cluster-token`, or 0.
    pub(crate) token: u64,
    /// The other tokens with which members have last answered at their listed URLs.
    pub(crate) other_tokens: BTreeMap<MemberId, u64>,
    /// The other members that had `--join` when they last answered.
    pub(crate) joiners: BTreeSet<MemberId>,
    /// The IDs that this member does not know, and a listed one does.
    pub(crate) vouched: BTreeSet<MemberId>,
    /// What an untouched member has learned from the member lists of others.
    pub(crate) lists: MemberLists,
    /// What this member records for the listed ones.
    pub(crate) generations: BTreeMap<MemberId, Generation>,
    /// Up to this generation, a record of this member holds no news: the member is restrained, or the record does not count.
    pub(crate) considered: Generation,
}

impl Gate {
    /// The URLs to use instead of those in the applied membership. An empty list allows no connection.
    pub fn routes(&self) -> &Places {
        &self.routes
    }

    /// Whether the member must neither campaign nor lead.
    pub fn is_held(&self) -> bool {
        self.restraint != Restraint::None
    }

    /// What raft must not do.
    pub fn restraint(&self) -> Restraint {
        self.restraint
    }

    /// The entry at which the member's listing was applied, perhaps by another member. If the log holds it, raft commits the changes
    /// of the membership up to it.
    ///
    /// In any quorum of the listing's voters, the one with the newest log holds that entry. So that voter counts the votes by the same
    /// membership from which the routes and the moves follow.
    pub fn committed(&self) -> Option<(Term, LogIndex)> {
        self.committed
    }

    /// See [`Standing::moves`](crate::record::Standing::moves).
    pub fn moves(&self) -> &[u64] {
        &self.moves
    }

    /// What an untouched member has learned from the member lists of others.
    pub fn lists(&self) -> &MemberLists {
        &self.lists
    }

    /// The URLs at which a member with this applied membership reaches another one.
    pub fn urls_of(&self, cluster: &Cluster, id: MemberId) -> Option<Vec<String>> {
        let route = self.routes.get(&id).cloned();
        route.or_else(|| cluster.member(id).map(real_urls))
    }

    /// Completes what a member with this applied membership tells the member `to`.
    pub fn introduce(&self, cluster: &Cluster, to: MemberId, own: Introduction) -> Introduction {
        Introduction {
            joins: self.joins,
            token: Some(self.token),
            generation: self.joins.then(|| self.generation(cluster)),
            receiver_generation: self.generations.get(&to).copied(),
            ..own
        }
    }

    fn generation(&self, cluster: &Cluster) -> Generation {
        Generation::of(cluster).max(self.considered)
    }

    /// Whether the sender or this member is rolled back, and does not know it. That member then asks the other one.
    fn meets_unknown_rollback(
        &self,
        cluster: &Cluster,
        from: MemberId,
        sender: Introduction,
    ) -> bool {
        let is_behind = |its| Some(&its) < self.generations.get(&from);
        sender.generation.is_some_and(is_behind)
            || sender.receiver_generation > Some(self.generation(cluster))
    }

    /// A copy may still advertise the URLs of the member that it was copied from. So another token counts only once the process
    /// at those URLs has stated it, as in a rolling change of the token.
    fn has_unconfirmed_token(
        &self,
        cluster: &Cluster,
        from: MemberId,
        sender: Introduction,
    ) -> bool {
        let is_other = |token| token != self.token && self.other_tokens.get(&from) != Some(&token);
        let is_member = self.urls_of(cluster, from).is_some() || self.vouched.contains(&from);
        // Members with static flags may have any token, as in etcd.
        self.joins
            && (sender.joins || self.joiners.contains(&from) || !is_member)
            && sender.token.is_some_and(is_other)
    }

    /// Whether the sender has another token and is refused. Its history is then not judged, because a verdict can end this member.
    pub fn is_stranger(&self, cluster: &Cluster, from: MemberId, sender: Introduction) -> bool {
        self.has_unconfirmed_token(cluster, from, sender) && !cluster.is_removed(from)
    }

    /// Whether a request of the member `from` is served, which names these peer URLs. Only with `--join` are they those at which it runs.
    pub fn admits(
        &self,
        cluster: &Cluster,
        from: MemberId,
        sender: Introduction,
        urls: &[String],
    ) -> bool {
        let has_flag = self.joins && sender.joins;
        match self.urls_of(cluster, from) {
            _ if self.is_closed => false,
            // The transport tells it of its removal, and drops its messages.
            _ if cluster.is_removed(from) => true,
            _ if self.is_stranger(cluster, from, sender) => false,
            None if has_flag => false,
            None if self.joins || (self.is_forced && sender.history.parent_mark.is_none()) => {
                self.vouched.contains(&from)
            }
            Some(place) if has_flag => {
                same_urls(&place, urls) && !self.meets_unknown_rollback(cluster, from, sender)
            }
            Some(place) if self.joiners.contains(&from) => {
                same_urls(&place, urls) && !is_misplaced(cluster, from, urls)
            }
            _ => true,
        }
    }

    /// Whether the member `to` must refuse requests if it has lost `--join`, because one of the two runs at a URL that is not applied.
    pub fn has_moved_for(
        &self,
        cluster: &Cluster,
        own: (MemberId, &[String]),
        to: MemberId,
    ) -> bool {
        let has_moved = |urls: &Vec<String>| is_misplaced(cluster, to, urls);
        self.joiners.contains(&to)
            && (self.routes.get(&to).is_some_and(has_moved) || is_misplaced(cluster, own.0, own.1))
    }
}
