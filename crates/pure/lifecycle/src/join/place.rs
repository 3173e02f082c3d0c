//! Whether a data directory still has its place in the cluster.
//!
//! An ID has one address. A process checks its own at the start, and takes part in raft only there. So each process in raft is
//! the member that it claims to be, and what it states about the membership is believed.

use std::collections::BTreeSet;

use ferrite_injected_bugs::injected_bug;
use ferrite_membership::{Cluster, Member};
use ferrite_proto::{LogIndex, MemberId, Term};

use crate::answer::{Answer, Answers, Running};
use crate::directory::Identity;
use crate::succession::same_urls;

/// A sound log, as a start has read it.
#[derive(Debug, Clone)]
pub struct Place {
    /// Its IDs and its history.
    pub identity: Identity,
    /// The membership that it has applied.
    pub applied: Cluster,
    /// The index of that membership.
    pub applied_index: LogIndex,
    /// The membership after all changes in the log. The last one may never be committed.
    pub newest: Cluster,
    /// The term and the index of the last entry.
    pub log_end: (Term, LogIndex),
}

/// What a process at an unlisted address learns from the voters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum News {
    /// Nothing that gives it its ID.
    None,
    /// `member update` has given its ID this address.
    Updated,
    /// The same, but a process with that ID still runs at this URL.
    Occupied(String),
}

impl Place {
    /// The URLs at which this log lists its member, unless a process at `own_urls` may run with it. `recorded` stands in while the
    /// log does not name the member.
    pub fn listed_elsewhere(
        &self,
        own_urls: &[String],
        recorded: Option<&Vec<String>>,
    ) -> Option<Vec<String>> {
        let entries = [&self.newest, &self.applied].map(|it| it.member(self.identity.member_id));
        let mut listed = Vec::from_iter(entries.into_iter().flatten().map(|it| &it.peer_urls));
        if listed.is_empty() {
            listed.extend(recorded);
        }
        let is_listed = listed.iter().any(|urls| same_urls(urls, own_urls))
            || injected_bug!("any-address-is-accepted");
        listed.first().filter(|_| !is_listed).copied().cloned()
    }

    /// Decides for a process at `own_urls`, which this log does not list.
    pub fn news(&self, own_urls: &[String], answers: &Answers) -> News {
        let id = self.identity.member_id;
        let mut members = of_cluster(self.identity, answers);
        let has_update = |(_, it): (_, &Running)| {
            // etcd states neither its ID nor an index.
            let is_newer_voter = it.role().is_none_or(|role| {
                role.applied > self.applied_index && it.cluster.voters().any(|it| it.id == role.id)
            });
            is_newer_voter && lists(it, id, own_urls)
        };
        if !members.clone().any(has_update) {
            return News::None;
        }
        let original = members.find(|(_, it)| it.role().is_some_and(|role| role.id == id));
        original.map_or(News::Updated, |(url, _)| News::Occupied(url.clone()))
    }
}

/// The running members of the cluster and the history of `own`, each with its URL.
pub(crate) fn of_cluster(
    own: Identity,
    answers: &Answers,
) -> impl Iterator<Item = (&String, &Running)> + Clone {
    let agreeing = answers.iter().filter(move |(_, it)| !it.contradicts(own));
    agreeing.filter_map(|(url, it)| Some((url, it.running()?)))
}

/// Whether a member lists the ID at these URLs.
pub(crate) fn lists(member: &Running, id: MemberId, urls: &[String]) -> bool {
    (member.cluster.member(id)).is_some_and(|it| same_urls(&it.peer_urls, urls))
}

/// Whether so many voters of `cluster` state the removal of a member, or have left too, that the rest is no quorum. `refusing` have
/// told its transport so.
pub(crate) fn is_removed(
    own: Identity,
    cluster: &Cluster,
    answers: &Answers,
    refusing: &BTreeSet<MemberId>,
) -> bool {
    let says_so = |it: &&Running| {
        it.cluster.id == own.cluster_id
            && it.history.continues(own.history)
            && it.cluster.is_removed(own.member_id)
    };
    let stating = Vec::from_iter(answers.values().filter_map(Answer::running).filter(says_so));
    let is_out = |voter: &Member| {
        let states = |it: &&Running| it.role().is_some_and(|role| role.id == voter.id);
        // `--force-new-cluster` removes voters that may go on without its member.
        let has_removed =
            |it: &&Running| !it.history.contradicts(own.history) && it.cluster.is_removed(voter.id);
        let has_no_log = |url| answers.get(url).and_then(Answer::request).is_some();
        refusing.contains(&voter.id)
            || stating.iter().any(|it| states(it) || has_removed(it))
            || voter.peer_urls.iter().any(has_no_log)
    };
    let rest = (cluster.voters()).filter(|it| it.id == own.member_id || !is_out(it));
    let is_stated = !stating.is_empty() || cluster.voters().any(|it| refusing.contains(&it.id));
    is_stated && rest.count() <= cluster.voters().count() / 2
}

/// Returns the URL of a member that lists an ID which a sole voter has never had. That voter would have committed the addition, so
/// its disk is from before the cluster grew. `cluster` must have all committed changes, and be newer than the answers.
/// `logged` are further IDs in its log.
pub(crate) fn outgrown_at(
    own: Identity,
    cluster: &Cluster,
    logged: &[MemberId],
    answers: &Answers,
) -> Option<String> {
    let is_unknown = |id: &MemberId| {
        cluster.member(*id).is_none() && !cluster.is_removed(*id) && !logged.contains(id)
    };
    let found = of_cluster(own, answers).find(|(_, it)| it.cluster.members.keys().any(is_unknown));
    found
        .filter(|_| is_sole_voter(cluster, own.member_id))
        .filter(|_| !injected_bug!("rolled-back-voter-serves"))
        .map(|(url, _)| url.clone())
}

/// Whether this ID is the only voter.
pub(crate) fn is_sole_voter(cluster: &Cluster, id: MemberId) -> bool {
    cluster.voters().map(|it| it.id).eq([id])
}
