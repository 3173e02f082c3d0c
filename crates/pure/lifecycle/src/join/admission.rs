//! The cluster's side of a join: a newcomer becomes a learner, takes the place of a dead voter if there is no other, and is promoted.
//!
//! The ID of that learner tells any leader that it is to vote. Spares stay outside the membership.

use ferrite_injected_bugs::injected_bug;
use ferrite_membership::{Cluster, Member, member_id};
use ferrite_proto::MemberId;

use super::departure::{displace, needed_admission};
use super::health::Health;
use super::permission::{TokenRefusal, lacks_admission};
use crate::answer::{Answer, Joiner, Request};
use crate::flags::is_same_token;
use crate::history::has_published;
use crate::orders::Orders;
use crate::rejoin::{self, Change, Facts, Step, learner, remove_learner};
use crate::succession::{Entries, returning_voter, succeeds_voter};

/// Why a newcomer does not advance.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// A reason that holds for a rejoin too.
    #[error(transparent)]
    Rejoin(#[from] rejoin::Refusal),
    /// The newcomer is a spare.
    #[error("the cluster admits {0} voters, and has no seat for another one")]
    Full(usize),
    /// An operator has removed it.
    #[error("this member has left or was removed, and returns after etcdctl member admit {0}")]
    Left(String),
    /// Joining hands out all data.
    #[error("the member at {0} runs without --join")]
    Closed(String),
    /// That voter may know a newer size.
    #[error("the member at {0} is connected, and has not answered")]
    Unanswered(String),
    /// An order must name one member.
    #[error("the member at {0} has the same name, and is not dead")]
    NameInUse(String),
    /// The member may be on its way to another address.
    #[error("a peer URL is that of the member {0:?}, which is not dead")]
    UrlInUse(String),
    /// Only one member joins at a time.
    #[error("the member at {0} is joining, and must be a voter first; if it is stuck, stop it")]
    Busy(String),
    /// The learner is absent or behind, or has just caught up.
    #[error("the learner at {0} votes when it has caught up and stayed so for some seconds")]
    Unsteady(String),
    /// With that flag, the newcomer would lower the size, or apply the log differently.
    #[error("this member needs {0}={1}, as the cluster has it")]
    Flag(&'static str, usize),
    /// The request does not prove the token.
    #[error(transparent)]
    Token(#[from] TokenRefusal),
    /// Nothing shows that the process at these URLs may read what users and roles protect.
    #[error(
        "the cluster has authentication and no peer certificates, so this member enters after etcdctl member admit {0}"
    )]
    NotAdmitted(String),
    /// A member that keeps failing must not keep a sound one out.
    #[error("this member was removed for its absence, so the member {0:?} enters first")]
    Queued(String),
    /// The learner has applied the log differently.
    #[error(
        "the learner at {0} lists other members than the leader; start it empty, with the highest --max-learners that the cluster has had"
    )]
    Differs(String),
    /// The size admits no successor.
    #[error(
        "the voter {0} is dead, but the cluster has more voters than the {1} that it admits; run etcdctl member leave or etcdctl cluster resize"
    )]
    Oversize(String, usize),
    /// With two voters, the loss of either is fatal.
    #[error("a second voter needs a third machine to be present, or a size of 2")]
    NoThird,
}

/// The ID of the newcomer that a cluster gets after it has had this many IDs.
fn newcomer_id(cluster: &Cluster, count: usize) -> MemberId {
    member_id(&[format!("{:x} {count}", cluster.id)], "newcomer", None)
}

fn id_count(cluster: &Cluster) -> usize {
    cluster.members.len() + cluster.removed.len()
}

pub(crate) fn next_newcomer_id(cluster: &Cluster) -> MemberId {
    newcomer_id(cluster, id_count(cluster))
}

/// Returns the learner that has joined by itself.
pub fn newcomer(cluster: &Cluster) -> Option<&Member> {
    cluster.learners().find(|it| {
        (0..id_count(cluster))
            .rev()
            .any(|count| newcomer_id(cluster, count) == it.id)
    })
}

/// What a running member with `--join` knows. It has asked at least the connected members and the newcomers.
#[derive(Debug)]
pub struct Admission<'a> {
    /// The facts of the round.
    pub facts: &'a Facts<'a>,
    /// Its own statement.
    pub own: &'a Joiner,
    /// What it has observed in earlier rounds.
    pub health: &'a Health,
}

impl Admission<'_> {
    fn joiner(&self, member: &Member) -> Option<&Joiner> {
        // A listed process that is not connected may have taken the orders of a copy of the cluster.
        // One with the ID of this member is its original.
        self.facts
            .links
            .get(&member.id)
            .filter(|_| member.id != self.facts.id)?;
        self.facts.statement_of(member.id)?.joiner.as_deref()
    }

    /// The orders that this member and the others know.
    pub fn orders(&self) -> Orders {
        let mut orders = self.own.orders.clone();
        self.facts
            .cluster
            .members
            .values()
            .filter_map(|it| self.joiner(it))
            .for_each(|it| orders.merge(&it.orders));
        orders
    }

    /// The number of voters that are admitted. Of different flags the smallest counts, so that a typing error admits no member.
    pub fn size(&self) -> usize {
        let flags = self
            .facts
            .cluster
            .voters()
            .filter_map(|it| Some(self.joiner(it)?.size));
        self.orders()
            .size
            .map_or(flags.fold(self.own.size, usize::min), |it| it.voters)
    }

    fn is_dead(&self, id: MemberId) -> bool {
        self.health.dead.contains(&id) && id != self.facts.id
    }

    fn check_open(&self) -> Result<(), Refusal> {
        let facts = self.facts;
        for voter in facts
            .cluster
            .voters()
            .filter(|it| it.id != facts.id && facts.links.contains_key(&it.id))
        {
            match facts.statement_of(voter.id) {
                None if self.is_dead(voter.id) => {}
                None => return Err(Refusal::Unanswered(voter.peer_urls.join(","))),
                Some(it) if it.role().is_some() && it.joiner.is_none() => {
                    return Err(Refusal::Closed(voter.peer_urls.join(",")));
                }
                Some(_) => {}
            }
        }
        Ok(())
    }

    fn check_name(&self, name: &str) -> Result<(), Refusal> {
        let mut members = self.facts.cluster.members.values();
        let namesake = members.find(|it| it.plain_name() == name && !self.is_dead(it.id));
        namesake.map_or(Ok(()), |it| Err(Refusal::NameInUse(it.peer_urls.join(","))))
    }

    /// Returns the dead voter whose place a newcomer with this name takes, or none if it gets a free place. Only a witness
    /// replaces a witness, and nothing else: the two kinds of machines are at different sites.
    fn place_for(&self, name: &str, is_witness: bool) -> Result<Option<MemberId>, Refusal> {
        let (cluster, size) = (self.facts.cluster, self.size());
        let dead = cluster
            .voters()
            .filter(|it| self.is_dead(it.id) && it.is_witness() == is_witness)
            .max_by_key(|it| it.plain_name() == name);
        let other = cluster.witnesses().find(|it| is_witness && !it.is_learner);
        match cluster.voters().count() {
            voters if other.is_some() => dead
                .filter(|_| voters <= size)
                .map(|it| Some(it.id))
                .ok_or(Refusal::Full(size)),
            // A dead voter goes first, because the failure of a newcomer beside it could be fatal.
            voters if voters < size || (voters == size && dead.is_some()) => {
                Ok(dead.map(|it| it.id))
            }
            _ => Err(dead.map_or(Refusal::Full(size), |it| {
                Refusal::Oversize(it.name.clone(), size)
            })),
        }
    }

    /// Decides the next step for a request. [`Step::Done`] means that its URLs have an ID to join under.
    ///
    /// # Errors
    /// [`Refusal`].
    pub fn answer_request(&self, request: &Request) -> Result<Step, Refusal> {
        match self.change_for(request)? {
            Some(change) => Ok(self.facts.step_for(change)?),
            None if self.facts.leads() => Ok(Step::Done),
            None => Err(rejoin::Refusal::NotLeader.into()),
        }
    }

    fn change_for(&self, request: &Request) -> Result<Option<Change>, Refusal> {
        let (facts, cluster, urls) = (self.facts, self.facts.cluster, &request.peer_urls);
        if !urls
            .iter()
            .any(|url| facts.answers.get(url).and_then(Answer::request) == Some(request))
        {
            return Err(rejoin::Refusal::Unconfirmed.into());
        }
        let orders = self.orders();
        if let Some(member) = needed_admission(cluster, &orders, request) {
            return Err(Refusal::Left(member));
        }
        if self.own.requires_admission && lacks_admission(cluster, &orders, request) {
            return Err(Refusal::NotAdmitted(urls.join(",")));
        }
        for stated in urls
            .iter()
            .filter_map(|url| facts.answers.get(url)?.joiner())
        {
            // A request that is only stated has no proof, and must not count as a third machine for another cluster's token.
            if !is_same_token(self.own.token, None) && !is_same_token(self.own.token, stated.token)
            {
                return Err(TokenRefusal::OtherToken.into());
            }
            if stated.max_learners < self.own.max_learners {
                return Err(Refusal::Flag("--max-learners", self.own.max_learners));
            }
            if stated.size < self.size() && orders.size.is_none() {
                return Err(Refusal::Flag("--cluster-size", self.size()));
            }
        }
        let mut entries = Entries::at(cluster, urls);
        if let Some(holder) = entries.holder.filter(|it| newcomer(cluster) == Some(it)) {
            return match facts.links.contains_key(&holder.id) {
                true => Err(rejoin::Refusal::Connected(holder.id).into()),
                false => Ok((holder.id == request.lost_id).then(|| displace(holder.id))),
            };
        }
        // A voter that a rejoin has removed keeps no place. It is a newcomer unless there is a free one.
        entries.named.take_if(|it| {
            succeeds_voter(cluster, it.id) && cluster.voters().count() >= self.size()
        });
        if let Some(other) = entries
            .iter()
            .find(|it| it.is_started() && it.plain_name() != request.name)
        {
            if cluster.member(other.id).is_some() && !self.is_dead(other.id) {
                return Err(Refusal::UrlInUse(other.name.clone()));
            }
            self.check_name(&request.name)?;
            self.check_open()?;
        }
        if entries.iter().next().is_some() {
            return Ok(rejoin::replace(facts, request)?);
        }
        if let Some(other) = cluster
            .members
            .values()
            .find(|it| it.peer_urls.iter().any(|url| urls.contains(url)))
        {
            return Err(Refusal::UrlInUse(other.name.clone()));
        }
        self.check_name(&request.name)?;
        self.place_for(&request.name, request.is_witness)?;
        self.check_open()?;
        if let Some(other) = newcomer(cluster).or(returning_voter(cluster)) {
            return Err(Refusal::Busy(other.peer_urls.join(",")));
        }
        facts.check_quorum(|id| facts.is_healthy(id))?;
        rejoin::check_downgrade(cluster)?;
        rejoin::check_learner_limit(cluster)?;
        Ok(Some(Change::Add(learner(next_newcomer_id(cluster), urls))))
    }

    /// Decides the next step for the learner that is to vote. These steps need no request.
    ///
    /// # Errors
    /// What the learner waits for.
    pub fn advance(&self) -> Result<Step, Refusal> {
        let cluster = self.facts.cluster;
        let change = match (returning_voter(cluster), newcomer(cluster)) {
            (Some(it), _) if self.is_dead(it.id) => {
                remove_learner(cluster, it, it.plain_name(), &it.peer_urls)
            }
            (_, None) => return Ok(Step::Done),
            (_, Some(new)) if self.is_dead(new.id) => displace(new.id),
            (Some(it), _) => return Err(Refusal::Busy(it.peer_urls.join(","))),
            (None, Some(new)) => self.change_for_learner(new)?,
        };
        match self.facts.step_for(change)? {
            // A leader of etcd checks neither the size nor the quorum.
            Step::AskForPromotion(_) => Err(rejoin::Refusal::NotLeader.into()),
            step => Ok(step),
        }
    }

    fn change_for_learner(&self, new: &Member) -> Result<Change, Refusal> {
        let (facts, voters) = (self.facts, self.facts.cluster.voters().count());
        self.check_open()?;
        let dead = match self.place_for(new.plain_name(), new.is_witness()) {
            // Its kind is unknown.
            Err(_) if !has_published(new) => None,
            // A new leader may not have seen an absent voter for long enough, so the learner stays beside one.
            Err(_)
                if voters > self.size()
                    || facts.cluster.voters().all(|it| facts.is_healthy(it.id)) =>
            {
                return Ok(displace(new.id));
            }
            place => place?,
        };
        // A third voter leaves the quorum as it is, and ends a state in which any loss is fatal.
        let is_steady = voters == 2 || self.health.steady.contains(&new.id);
        let is_ready = is_steady && has_published(new) && facts.is_healthy(new.id);
        if !is_ready && !injected_bug!("replace-before-catch-up") {
            return Err(Refusal::Unsteady(new.peer_urls.join(",")));
        }
        facts.check_quorum(|id| facts.is_healthy(id) && Some(id) != dead)?;
        // The learner may not have applied the last removal.
        let lacks = |its: &Cluster| {
            facts
                .cluster
                .members
                .keys()
                .any(|id| its.member(*id).is_none())
        };
        if facts
            .statement_of(new.id)
            .is_some_and(|it| lacks(&it.cluster))
        {
            return Err(Refusal::Differs(new.peer_urls.join(",")));
        }
        if voters == 1 && self.size() > 2 && !self.has_third() && !injected_bug!("grow-to-two") {
            return Err(Refusal::NoThird);
        }
        Ok(dead.map_or(Change::Promote(new.id), displace))
    }

    /// Whether a member waits for nothing but the place of the learner.
    fn has_third(&self) -> bool {
        let mut requests = self.facts.answers.values().filter_map(Answer::request);
        // While the learner holds the place, a newcomer is refused with `Busy`, and a member that rejoins with `TooManyLearners`.
        let waits = |request| {
            matches!(
                self.change_for(request),
                Err(Refusal::Busy(_) | Refusal::Rejoin(rejoin::Refusal::TooManyLearners))
            )
        };
        requests.any(|it| it.joins && waits(it))
    }
}
