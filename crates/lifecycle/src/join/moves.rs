//! Where a member sends its messages when others have new peer URLs, and how the membership follows them.
//!
//! [`super::addresses`] keeps raft safe on any route between members with `--join`. Other members count every message, so a
//! member that has moved sends them none until they list its URLs.

use std::collections::{BTreeMap, BTreeSet};

use ferrite_membership::{Cluster, Member};
use ferrite_proto::{LogIndex, MemberId};

use super::search::joiners;
use crate::answer::{Answer, running_at};
use crate::rejoin::{Change, Facts};
use crate::succession::{is_vacated, real_urls, returning_voter, same_urls};
use crate::wait::Wait;

/// By ID: the URLs to use instead of those in the membership. An empty list allows no connection.
pub type Routes = BTreeMap<MemberId, Vec<String>>;

/// Whether `cluster` lists a member with other URLs than these.
pub fn is_misplaced(cluster: &Cluster, id: MemberId, urls: &[String]) -> bool {
    cluster
        .member(id)
        .is_some_and(|it| !same_urls(&real_urls(it), urls))
}

/// The routes of a member that has asked no other one.
pub fn first_routes(cluster: &Cluster, id: MemberId, own_urls: &[String]) -> Routes {
    let others = cluster
        .members
        .keys()
        .filter(|other| **other != id && is_misplaced(cluster, id, own_urls));
    others.map(|other| (*other, Vec::new())).collect()
}

/// The routes that allow no connection.
pub fn closed_routes(cluster: &Cluster) -> Routes {
    cluster.members.keys().map(|id| (*id, Vec::new())).collect()
}

/// The URLs of each process with `--join` that has a log with this ID.
pub(super) fn places_of<'a>(
    facts: &Facts<'a>,
    id: MemberId,
) -> impl Iterator<Item = &'a Vec<String>> {
    let ids = Some((facts.cluster.id, id));
    let found = joiners(facts.answers)
        .filter(move |(_, it)| it.identity.map(|it| (it.cluster_id, it.member_id)) == ids);
    found.map(|(_, it)| &it.peer_urls)
}

/// What a running member with `--join` knows about addresses. The answers are those of its own history.
#[derive(Debug)]
pub struct Moves<'a> {
    /// The facts of the round.
    pub facts: &'a Facts<'a>,
    /// The peer URLs that it advertises.
    pub own_urls: &'a [String],
    /// Its applied index.
    pub applied: LogIndex,
    /// Its routes.
    pub routes: &'a Routes,
    /// The other members that had `--join` when they last answered.
    pub joiners: &'a BTreeSet<MemberId>,
}

impl Moves<'_> {
    /// The newest membership in sight.
    pub fn newest(&self) -> &Cluster {
        let running = self.facts.answers.values().filter_map(Answer::running);
        let stated = running.filter_map(|it| Some((it.role()?.applied, &it.cluster)));
        let newer = stated
            .filter(|(applied, it)| *applied > self.applied && it.id == self.facts.cluster.id);
        newer
            .max_by_key(|(applied, _)| *applied)
            .map_or(self.facts.cluster, |(_, it)| it)
    }

    /// The next value of [`Moves::joiners`].
    pub fn next_joiners(&self) -> BTreeSet<MemberId> {
        let has_flag = |id: &MemberId| match self.facts.statement_of(*id) {
            Some(it) => it.joiner.is_some(),
            None => self.joiners.contains(id) || places_of(self.facts, *id).next().is_some(),
        };
        self.facts
            .cluster
            .members
            .keys()
            .copied()
            .filter(has_flag)
            .collect()
    }

    /// The next value of [`Moves::routes`].
    pub fn next_routes(&self) -> Routes {
        let others = self
            .facts
            .cluster
            .members
            .values()
            .filter(|it| it.id != self.facts.id);
        others
            .filter_map(|it| Some((it.id, self.route_to(it)?)))
            .collect()
    }

    fn route_to(&self, member: &Member) -> Option<Vec<String>> {
        let (facts, current) = (self.facts, self.routes.get(&member.id));
        let listed = real_urls(self.newest().member(member.id).unwrap_or(member));
        let without_flag = running_at(facts.answers, &listed)
            .filter(|it| it.joiner.is_none() && it.is_member(facts.cluster.id, member.id));
        let places = places_of(facts, member.id).filter(|_| without_flag.is_none());
        let place = places.max_by_key(|urls| (same_urls(urls, &listed), current == Some(urls)));
        // A copy must not displace a connected member that was only slow to answer.
        let is_slow = facts.links.contains_key(&member.id)
            && current
                .unwrap_or(&listed)
                .iter()
                .any(|url| matches!(facts.answers.get(url), Some(Answer::Silent(_))));
        let view = without_flag.map_or(self.newest(), |it| &it.cluster);
        match place {
            Some(urls) if same_urls(urls, &listed) || !is_slow => Some(urls.clone()),
            _ if is_slow => current.cloned(),
            _ => is_misplaced(view, facts.id, self.own_urls).then(Vec::new),
        }
    }

    /// Returns a member that would count the old address of a mover, or would misread the change.
    fn member_without_flag<'c>(&self, cluster: &'c Cluster) -> Option<&'c Member> {
        let is_old = self
            .facts
            .cluster
            .version
            .is_some_and(|it| (it.major, it.minor) < (3, 7));
        let mut members = cluster
            .members
            .values()
            .filter(|it| is_old || !it.is_learner);
        members.find(|it| it.id != self.facts.id && !self.joiners.contains(&it.id))
    }

    /// The next change that a leader proposes.
    pub fn change(&self) -> Option<Change> {
        let (facts, cluster) = (self.facts, self.facts.cluster);
        if !facts.leads() || self.member_without_flag(cluster).is_some() {
            return None;
        }
        let place = |id| match id == facts.id {
            true => Some(self.own_urls),
            false => places_of(facts, id)
                .find(|urls| self.routes.get(&id) == Some(urls))
                .map(Vec::as_slice),
        };
        // A move in the log keeps the old address from counting, so it must be able to commit.
        let stays = |id| place(id).is_some_and(|urls| !is_misplaced(cluster, id, urls));
        let present = || {
            cluster
                .voters()
                .map(|it| it.id)
                .filter(|id| place(*id).is_some() && facts.links.contains_key(id))
        };
        let voters = cluster.voters().count();
        if present().count() < voters && present().filter(|id| stays(*id)).count() <= voters / 2 {
            return None;
        }
        // A rejoin is undone first.
        let mut members = cluster
            .members
            .values()
            .filter(|it| !is_vacated(it) || returning_voter(cluster).is_none());
        members.find_map(|member| {
            let urls = place(member.id).filter(|urls| is_misplaced(cluster, member.id, urls))?;
            let mut others = cluster.members.values().filter(|it| it.id != member.id);
            match others.find(|it| it.peer_urls.iter().any(|url| urls.contains(url))) {
                None => Some(Change::Move(member.id, urls.to_vec())),
                // Members can swap their addresses, and no two may have the same URL.
                Some(holder) => {
                    let has_gone = place(holder.id)
                        .map_or(!facts.links.contains_key(&holder.id), |its| {
                            its.iter().all(|url| !urls.contains(url))
                        });
                    has_gone.then(|| {
                        Change::Move(holder.id, vec![format!("unix://moved-{:x}:0", holder.id)])
                    })
                }
            }
        })
    }

    /// What this member waits for, if the cluster lists it with other URLs.
    pub fn wait(&self) -> Option<Wait> {
        let (cluster, id) = (self.newest(), self.facts.id);
        let listed = real_urls(
            cluster
                .member(id)
                .filter(|_| is_misplaced(cluster, id, self.own_urls))?,
        );
        let (why, way_out) = if places_of(self.facts, id).any(|urls| same_urls(urls, &listed)) {
            (
                "another process runs there with its ID".into(),
                "This data directory is a copy, or was copied. Stop this member, or start it with an empty directory and a name of its own",
            )
        } else if let Some(other) = self.member_without_flag(cluster) {
            (
                format!(
                    "the member at {} is not known to run with --join",
                    real_urls(other).join(",")
                ),
                "Start that member with --join, or correct --initial-advertise-peer-urls. Otherwise stop the process at the old URLs, and run etcdctl member update with this ID and the new ones",
            )
        } else {
            (
                "a move needs a quorum of the voters that have not moved, or all voters".into(),
                "Start the other members, and check that they reach the new URLs. If a voter is lost for good, start this member at its old URLs until that voter is replaced, or see docs/recover/disaster-recovery.md",
            )
        };
        let reason = format!(
            "member {id:x} runs at {}, and is listed at {}: {why}",
            self.own_urls.join(","),
            listed.join(",")
        );
        Some(Wait {
            state: "move",
            reason,
            way_out,
        })
    }
}
