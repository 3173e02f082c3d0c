//! The cluster's side of a rejoin: the membership changes that give a new ID to a member without its log.
//!
//! 1. When a quorum of the others is current, the lost member is removed. That entry names its successor, which tells it from an
//!    operator's removal. So the old directory rejoins too if it returns.
//! 2. The successor is added as a learner.
//! 3. When it has caught up, it is promoted, unless the lost member was a learner.

use std::collections::{BTreeMap, BTreeSet};

use ferrite_injected_bugs::injected_bug;
use ferrite_membership::{Cluster, ConfChangeContext, Member};
use ferrite_proto::MemberId;
use ferrite_proto::raftpb::{ConfChange, ConfChangeType};

use crate::answer::{Answer, Answers, Request, Running, running_at};
use crate::history::{has_begun, has_published};
use crate::succession::{
    Entries, listed_predecessor, returning_voter, same_urls, unused_successor, urls_of,
};

/// What a member knows about its connection to another one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Link {
    /// The connection is recent.
    Recent,
    /// It has lasted for a while, or leads to the member itself.
    Stable,
}

/// What a running member knows.
#[derive(Debug)]
pub struct Facts<'a> {
    /// The ID of this member.
    pub id: MemberId,
    /// Its leader; see [`Role::leader`](crate::answer::Role::leader).
    pub leader: Option<MemberId>,
    /// The membership that it has applied.
    pub cluster: &'a Cluster,
    /// The members that are connected.
    pub links: &'a BTreeMap<MemberId, Link>,
    /// The members that are known to lack entries which were committed before this round began.
    pub behind: &'a BTreeSet<MemberId>,
    /// The `CORRUPT` alarm is raised.
    pub is_corrupt: bool,
    /// The answers at the URLs from [`urls_to_ask`].
    pub answers: &'a Answers,
}

/// One change of the membership.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// Add this learner.
    Add(Member),
    /// Remove a member, and name its successor if no other entry keeps its place.
    Remove(MemberId, Option<Member>),
    /// Promote a learner.
    Promote(MemberId),
}

impl Change {
    /// Like [`Change::encode`], with the proposer's limit for learners.
    pub fn encode_with(&self, max_learners: usize) -> ConfChange {
        let mut change = self.encode();
        if let Change::Add(new) = self {
            change.context = ConfChangeContext::for_learner(new, max_learners).into();
        }
        change
    }

    /// The entry for raft, without a request ID.
    pub fn encode(&self) -> ConfChange {
        let (kind, node_id, context) = match self {
            Change::Add(new) => (
                ConfChangeType::ConfChangeAddLearnerNode,
                new.id,
                new.to_json(),
            ),
            Change::Remove(id, named) => {
                let context = named.as_ref().map(Member::to_json).unwrap_or_default();
                (ConfChangeType::ConfChangeRemoveNode, *id, context)
            }
            Change::Promote(id) => {
                let context = ConfChangeContext::for_promotion(*id);
                (ConfChangeType::ConfChangeAddNode, *id, context)
            }
        };
        ConfChange {
            id: 0,
            change_type: kind as i32,
            node_id,
            context: context.into(),
        }
    }
}

/// What a member does next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Nothing is left to do.
    Done,
    /// Propose this change, unless the term or the membership has changed since the facts were gathered.
    Propose(Change),
    /// Ask the leader for the leadership, because its program does not take these steps.
    Lead,
    /// Ask the leader at these URLs to promote this member, because its program does not do that by itself.
    AskForPromotion(Vec<String>),
}

/// Why a rejoin does not advance.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The member was removed, or never added.
    #[error("the cluster has no member with these peer URLs: it was removed, or never added")]
    Unknown,
    /// The URLs are those of another member.
    #[error("these peer URLs are those of the member {0:?}")]
    OtherName(String),
    /// The process at the URLs has not made this request.
    #[error("the member has not confirmed the request at its peer URLs")]
    Unconfirmed,
    /// Only the leader takes the steps.
    #[error("only a leader of Ferrite that can apply its log gives out an ID")]
    NotLeader,
    /// Only one member rejoins at a time.
    #[error("member {0:x} is rejoining, and must be a voter first")]
    Busy(MemberId),
    /// The successor would exceed the limit.
    #[error("the cluster has as many learners as it allows")]
    TooManyLearners,
    /// The successor would be another witness.
    #[error("a cluster has at most one witness, and {0} is one")]
    SecondWitness(String),
    /// The old ID is still in use.
    #[error("member {0:x} is still connected to the leader")]
    Connected(MemberId),
    /// The successor might copy wrong data.
    #[error("the CORRUPT alarm is raised")]
    Corrupt,
    /// The successor could not join, and the lost voter may return.
    #[error("a downgrade is under way, which etcdctl downgrade cancel ends")]
    Downgrade,
    /// The successor is absent or behind.
    #[error("the member at {0} has lost its log, and its successor has not caught up")]
    Behind(String),
    /// The cluster cannot do without the member.
    #[error("{healthy} of the other voters are healthy, and {needed} are needed")]
    NoQuorum {
        /// Number of the other voters that are healthy.
        healthy: usize,
        /// Size of a quorum.
        needed: usize,
    },
}

impl Refusal {
    /// Whether asking again is of no use.
    pub fn is_final(&self) -> bool {
        matches!(self, Refusal::Unknown | Refusal::OtherName(_))
    }
}

/// Returns the URLs whose answers a decision needs. A request cannot add a URL that the membership does not record.
pub fn urls_to_ask(
    cluster: &Cluster,
    other_leader: Option<MemberId>,
    request: Option<&Request>,
) -> Vec<String> {
    let leader = other_leader.and_then(|id| cluster.member(id));
    let mut urls = urls_of(leader);
    if let Some(request) = request.filter(|request| check_known(cluster, request).is_ok()) {
        urls.extend_from_slice(&request.peer_urls);
    }
    if !urls.is_empty() {
        urls.extend(urls_of(returning_voter(cluster)));
    }
    urls
}

/// Decides the next step for a request. [`Step::Done`] means that the URLs have another ID than the lost one.
///
/// # Errors
/// [`Refusal`].
pub fn answer_request(facts: &Facts<'_>, request: &Request) -> Result<Step, Refusal> {
    match change_for(facts, request) {
        Ok(Some(change)) => facts.step_for(change),
        // The membership of a follower may be outdated.
        Ok(None) if !facts.leads() => Err(Refusal::NotLeader),
        Err(refusal) if refusal.is_final() && !facts.leads() => Err(Refusal::NotLeader),
        other => other.map(|_| Step::Done),
    }
}

fn check_known(cluster: &Cluster, request: &Request) -> Result<(), Refusal> {
    let entries = || Entries::at(cluster, &request.peer_urls).iter();
    if let Some(other) = entries().find(|m| m.is_started() && m.plain_name() != request.name) {
        return Err(Refusal::OtherName(other.name.clone()));
    }
    entries().next().map(drop).ok_or(Refusal::Unknown)
}

fn change_for(facts: &Facts<'_>, request: &Request) -> Result<Option<Change>, Refusal> {
    let (cluster, urls) = (facts.cluster, &request.peer_urls);
    check_known(cluster, request)?;
    let confirms = |url| match facts.answers.get(url) {
        Some(Answer::Starting(its)) => its.request.as_ref() == Some(request),
        _ => false,
    };
    if !urls.iter().any(confirms) && !injected_bug!("any-caller-rejoins") {
        return Err(Refusal::Unconfirmed);
    }
    replace(facts, request)
}

/// The next change for a confirmed request whose URLs the membership records.
pub(crate) fn replace(facts: &Facts<'_>, request: &Request) -> Result<Option<Change>, Refusal> {
    let (cluster, urls) = (facts.cluster, &request.peer_urls);
    let entries = Entries::at(cluster, urls);
    if entries
        .holder
        .is_some_and(|holder| holder.id != request.lost_id)
    {
        return Ok(None);
    }
    if let Some(used) = entries.iter().find(|m| facts.links.contains_key(&m.id)) {
        return Err(Refusal::Connected(used.id));
    }
    check_downgrade(cluster)?;
    facts.check_quorum(|id| facts.links.get(&id) == Some(&Link::Stable))?;
    if request.is_witness
        && let Some(other) = cluster
            .witnesses()
            .find(|it| entries.iter().all(|own| own.id != it.id))
    {
        return Err(Refusal::SecondWitness(other.plain_name().to_owned()));
    }
    if let Some(lost) = entries.holder.filter(|holder| holder.is_learner) {
        return Ok(Some(remove_learner(cluster, lost, &request.name, urls)));
    }
    if let Some(other) = returning_voter(cluster) {
        // A dead successor gives way. Its member asks again when it returns.
        let is_silent = |url| matches!(facts.answers.get(url), Some(Answer::Silent(_)));
        return match !facts.links.contains_key(&other.id) && other.peer_urls.iter().all(is_silent) {
            true => Ok(Some(remove_learner(
                cluster,
                other,
                other.plain_name(),
                &other.peer_urls,
            ))),
            false => Err(Refusal::Busy(other.id)),
        };
    }
    check_learner_limit(cluster)?;
    let Some(lost) = entries.holder else {
        let named = entries.named.ok_or(Refusal::Unknown)?;
        return Ok(Some(Change::Add(learner(named.id, urls))));
    };
    facts.check_quorum(|id| facts.is_current(id) || injected_bug!("remove-without-quorum"))?;
    let named = Member {
        name: request.name.clone(),
        ..learner(unused_successor(cluster, lost.id, true), urls)
    };
    Ok(Some(Change::Remove(lost.id, Some(named))))
}

pub(crate) fn check_downgrade(cluster: &Cluster) -> Result<(), Refusal> {
    let is_under_way = cluster.downgrade.as_ref().is_some_and(|it| it.enabled);
    (!is_under_way).then_some(()).ok_or(Refusal::Downgrade)
}

pub(crate) fn check_learner_limit(cluster: &Cluster) -> Result<(), Refusal> {
    // etcd before 3.6 has no flag for the limit, and each member applies its own.
    let has_flag =
        (cluster.version).is_some_and(|version| (version.major, version.minor) >= (3, 6));
    let learners = cluster.learners().count();
    (learners < cluster.max_learners && (learners == 0 || has_flag))
        .then_some(())
        .ok_or(Refusal::TooManyLearners)
}

pub(crate) fn learner(id: MemberId, urls: &[String]) -> Member {
    Member {
        id,
        peer_urls: urls.to_vec(),
        is_learner: true,
        ..Member::default()
    }
}

/// Removes a learner so that the member at `urls` can ask for another ID.
pub(crate) fn remove_learner(
    cluster: &Cluster,
    lost: &Member,
    name: &str,
    urls: &[String],
) -> Change {
    let votes = returning_voter(cluster) == Some(lost);
    let named = Member {
        name: name.to_owned(),
        ..learner(unused_successor(cluster, lost.id, votes), urls)
    };
    Change::Remove(lost.id, Some(named))
}

/// Decides the next step of the rejoins that the membership records. These steps need no request.
///
/// # Errors
/// What the rejoin waits for.
pub fn advance(facts: &Facts<'_>) -> Result<Step, Refusal> {
    let Some(new) = returning_voter(facts.cluster) else {
        return Ok(Step::Done);
    };
    // A follower knows the progress only from the statement. It must not take the leadership during a transfer.
    let role = (new.peer_urls.iter()).find_map(|url| match facts.answers.get(url)? {
        Answer::Running(it) => it.role(),
        _ => None,
    });
    let is_applying = role.is_none_or(|role| role.leader.is_some());
    if !(is_applying && has_published(new) && facts.is_current(new.id)) {
        return Err(Refusal::Behind(new.peer_urls.join(",")));
    }
    match listed_predecessor(facts.cluster, new.id) {
        None => facts.step_for(Change::Promote(new.id)),
        Some(lost) => {
            facts.check_quorum(|id| id != lost.id && facts.is_current(id))?;
            facts.step_for(Change::Remove(lost.id, None))
        }
    }
}

impl Facts<'_> {
    pub(crate) fn leads(&self) -> bool {
        self.leader == Some(self.id)
    }

    fn is_current(&self, id: MemberId) -> bool {
        self.links.contains_key(&id) && !self.behind.contains(&id)
    }

    /// The statement of another member, if it runs at the URLs that the membership lists.
    pub fn statement_of(&self, id: MemberId) -> Option<&Running> {
        let urls = &self.cluster.member(id)?.peer_urls;
        let running = running_at(self.answers, urls).filter(|it| it.is_member(self.cluster.id, id));
        running.filter(|it| {
            it.joiner
                .as_ref()
                .is_none_or(|it| same_urls(&it.peer_urls, urls))
        })
    }

    /// Whether a member is current and has just answered. A stopped process stays connected for some seconds.
    pub(crate) fn is_healthy(&self, id: MemberId) -> bool {
        self.is_current(id) && (id == self.id || self.statement_of(id).is_some())
    }

    pub(crate) fn check_quorum(&self, counts: impl Fn(MemberId) -> bool) -> Result<(), Refusal> {
        let healthy = self.cluster.voters().filter(|m| counts(m.id)).count();
        let needed = self.cluster.voters().count() / 2 + 1;
        match healthy >= needed {
            true if self.is_corrupt => Err(Refusal::Corrupt),
            true => Ok(()),
            false => Err(Refusal::NoQuorum { healthy, needed }),
        }
    }

    /// Returns what this member can do for a change that is due.
    pub(crate) fn step_for(&self, change: Change) -> Result<Step, Refusal> {
        if self.leads() {
            // The first publication defines the mark only if no change precedes it; see `mark_of`. The leader is about to publish.
            return match has_begun(self.cluster) {
                true => Ok(Step::Propose(change)),
                false => Err(Refusal::NotLeader),
            };
        }
        let leader = self.leader.and_then(|id| self.cluster.member(id));
        let urls = urls_of(leader);
        let is_voter = self.cluster.voters().any(|voter| voter.id == self.id);
        match running_at(self.answers, &urls).filter(|leader| leader.role().is_none()) {
            Some(_) if change == Change::Promote(self.id) => Ok(Step::AskForPromotion(urls)),
            Some(_) if is_voter => Ok(Step::Lead),
            _ => Err(Refusal::NotLeader),
        }
    }
}
