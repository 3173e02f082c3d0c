//! The events of a start.

use std::sync::Arc;
use std::time::Duration;

use ferrite_membership::{Cluster, ClusterId};
use ferrite_proto::LogIndex;

use super::state::{Machine, Phase};
use crate::answer::{Answer, Answers, Plan, Request, Starting};
use crate::clones::{listed_urls, real_member_at};
use crate::directory::Identity;
use crate::flags::Flags;
use crate::founder::{Care, shows_leader};
use crate::join::place::{Place, is_sole_voter, lists, of_cluster};
use crate::join::recovery::{Consent, Log};
use crate::join::replacement::rivals;
use crate::join::search::{Found, Greeting, Scope, Search};
use crate::join::{bootstrap, newcomer};
use crate::reason::Reason;
use crate::record::Record;
use crate::start::{self, Directory, LISTEN_TIME, Step};
use crate::succession::urls_of;
use crate::wait::Wait;

/// An order to bootstrap ends this long after its last request, so that it cannot act when its operator has gone.
const ORDER_LIFETIME: Duration = Duration::from_secs(3);

/// What an attempt without a usable log has found out.
#[derive(Debug)]
pub struct Survey<'a> {
    /// The flags.
    pub flags: &'a Flags,
    /// The data directory.
    pub directory: Directory,
    /// It has lost its log by a fault, and not by a removal.
    pub is_damaged: bool,
    /// `--auto-init`.
    pub auto_init: bool,
    /// A random number, if the system has given one.
    pub random: Option<u64>,
    /// The time since any fixed moment.
    pub now: Duration,
}

/// What that attempt does.
#[derive(Debug)]
pub enum StartAction {
    /// A step into the cluster that has given these answers.
    Enter(Step, Answers),
    /// A step towards a new cluster.
    Bootstrap(bootstrap::Step),
    /// Read the log again, and run with it.
    Run,
    /// Write the record, and pass it to [`Machine::found_record`].
    Store,
    /// Make the new cluster of a recovery.
    Recover(Consent),
    /// Ask again later.
    Wait(Reason),
}

/// A member that is about to run.
#[derive(Debug)]
pub struct Beginning<'a> {
    /// Its log.
    pub place: &'a Place,
    /// This start has created that log.
    pub is_new: bool,
    /// The flags have given it its ID, which they would also give to an empty data directory.
    pub is_founder: bool,
    /// This start or an earlier one has executed `--force-new-cluster`.
    pub is_forced: bool,
    /// What its data directory records.
    pub record: Record,
    /// The time since any fixed moment.
    pub now: Duration,
}

/// Why an order to bootstrap is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InitRefusal {
    /// Its flags say how it bootstraps.
    #[error("this member runs without --join")]
    NoFlag,
    /// It belongs to a cluster.
    #[error("this member has data")]
    HasData,
    /// Another member does.
    #[error("the member at {0} has data, or had it since this member was started")]
    DataAt(String),
}

impl Machine {
    /// What a starting member says about itself. An ordinary restart with static flags says nothing.
    pub fn starting(&self) -> Option<Starting> {
        let mut statement = self.start.statement.clone()?;
        if let Some(joiner) = &mut statement.joiner {
            let log = (self.start.place.as_ref())
                .and_then(|it| Log::new(it.log_end, &it.applied, &it.newest));
            joiner.holding = self.start.held.map(|it| self.holding(it, log));
        }
        Some(statement)
    }

    /// The new cluster that this member proposes, or is promised to.
    pub fn plan(&self) -> Option<&Plan> {
        self.start.plan.as_ref()
    }

    /// The URLs of the members that have called.
    pub fn callers(&self) -> Vec<String> {
        self.contacts.callers.iter().cloned().collect()
    }

    /// An attempt has found a log, and has not read it. A volume may have been mounted since the last one.
    pub fn found_log(&mut self, identity: Option<Identity>) {
        match &self.start.statement {
            None if !self.joins() => {}
            // The last attempt has found that this log is lost. Until this one decides, that statement holds.
            Some(it) if self.joins() && !it.is_empty && it.request.is_some() => {}
            _ => self.needs_others(identity),
        }
    }

    /// The URLs that a member with this membership calls, to find out whether it is a clone.
    pub fn own_urls(&self, own: Identity, cluster: &Cluster) -> Vec<String> {
        match self.joins() {
            true => self.settings.peer_urls.clone(),
            false => listed_urls(own, cluster),
        }
    }

    /// A member with a log has got these answers at its own peer URLs. Returns the wait of a clone.
    pub fn called_itself(&mut self, own: Identity, answers: &Answers) -> Option<Wait> {
        self.require(Phase::Starting);
        let before = self.start.cloned.take().map(|(_, url)| url);
        let url = real_member_at(own, self.settings.run, answers, before)?;
        self.needs_others(Some(own));
        self.start.cloned = Some((own, url.clone()));
        Some(Reason::Clone(url).wait())
    }

    /// The member of which this process is a clone, and the URL at which an earlier attempt has found that member.
    pub fn cloned_member(&self) -> Option<(Identity, String)> {
        self.start.cloned.clone()
    }

    /// An attempt has found a log with which it cannot run by itself.
    pub fn needs_others(&mut self, identity: Option<Identity>) {
        self.require(Phase::Starting);
        self.start.statement = Some(Starting {
            joiner: self.joiner(identity),
            run: self.settings.run,
            ..Starting::default()
        });
    }

    /// An attempt has found no usable log. An empty directory may hold a promise; a plan that this process coordinates has no file.
    pub fn found_no_log(&mut self, directory: Directory, promise: Option<Plan>) {
        self.require(Phase::Starting);
        let is_empty = directory == Directory::Empty;
        self.start.held = match directory {
            Directory::Used(identity) => identity,
            Directory::Empty | Directory::Recovered => None,
        };
        (self.start.place).take_if(|it| Some(it.identity) != self.start.held);
        if is_empty {
            let own = self
                .start
                .plan
                .take()
                .filter(|it| it.coordinator == self.settings.name);
            self.start.plan = promise.or(own);
        }
        // The leader counts on a spare whose request stands.
        let request = self.start.statement.take().and_then(|it| it.request);
        self.start.statement = Some(Starting {
            is_empty,
            request: request.filter(|_| self.joins()),
            joiner: self.joiner(None),
            run: self.settings.run,
        });
    }

    /// An attempt has read or written the record of a data directory with which it does not run.
    pub fn found_record(&mut self, record: Record, identity: Option<Identity>) {
        self.require(Phase::Starting);
        self.record = identity.into_iter().fold(record, Record::owned_by);
        self.stored = self.record.clone();
    }

    /// The member has passed its checks, and sends this request. Without one, it withdraws the last.
    pub fn requesting(&mut self, request: Option<Request>) {
        if let Some(statement) = &mut self.start.statement {
            statement.request = request;
        }
    }

    /// Returns a request as the member sends it to this cluster: with the proof of its token.
    pub fn with_proof(&self, request: &Request, cluster_id: ClusterId) -> Request {
        let token = self.settings.secret_token.as_ref();
        Request {
            proof: token.map(|it| it.proof(cluster_id, &request.peer_urls)),
            ..request.clone()
        }
    }

    /// The member has begun to coordinate a plan, or has given its plan or promise up.
    pub fn planned(&mut self, plan: Option<Plan>) {
        self.require(Phase::Starting);
        self.start.plan = plan;
    }

    /// An operator orders a member that serves no clients to bootstrap.
    ///
    /// # Errors
    /// [`InitRefusal`].
    pub fn ordered_to_bootstrap(&mut self, now: Duration) -> Result<(), InitRefusal> {
        let has_data = match self.phase {
            Phase::Starting => (self.start.statement.as_ref()).is_some_and(|it| !it.is_empty),
            Phase::Running => self.run.is_restart,
        };
        let outcome = match &self.start.data_at {
            _ if !self.joins() => Err(InitRefusal::NoFlag),
            _ if has_data => Err(InitRefusal::HasData),
            Some(url) => Err(InitRefusal::DataAt(url.clone())),
            None => Ok(()),
        };
        self.start.ordered_until = outcome.is_ok().then_some(now + ORDER_LIFETIME);
        outcome
    }

    /// The questions of an attempt with `--join`. A member whose log is sound has an identity.
    pub fn begin_search(&mut self, identity: Option<Identity>) -> Search {
        self.require(Phase::Starting);
        let scope = identity.map_or(Scope::Any, |it| Scope::Cluster(it.cluster_id));
        let mut search = self
            .contacts
            .search(&self.settings.peer_urls, self.settings.run, scope);
        if identity.is_none() {
            search.add(self.contacts.other_caller.clone(), Scope::Listing);
        }
        if let Some(own) = self.start.held {
            let place = self.start.place.iter();
            let listed = urls_of(place.flat_map(|it| it.newest.members.values()));
            search.greet(&listed, Greeting::Urls);
            let known = listed.into_iter().chain(self.contacts.other_caller.clone());
            search.add(known, Scope::Cluster(own.cluster_id));
        }
        for urls in self.stored.promised.iter().flat_map(|it| &it.participants) {
            search.greet(urls, Greeting::Flag);
            search.add(urls.clone(), Scope::Any);
        }
        search.add(
            self.record.trusted.clone(),
            Scope::Cluster(self.record.cluster_id),
        );
        search
    }

    /// The search of a member with a damaged database has ended. Returns whether it is a newcomer, because it is removed or unlisted.
    pub fn searched_for_donors(&mut self, own: Identity, found: &Found, now: Duration) -> bool {
        let answers = newcomer::with_token(self.settings.token, &found.answers);
        let members = || of_cluster(own, &answers);
        let donors = || members().filter(|it| lists(it.1, own.member_id, &self.settings.peer_urls));
        let is_donor = |url: &String| donors().any(|(at, _)| at == url);
        self.contacts
            .note(found, now, self.settings.pause_max(), is_donor);
        self.has_promised() || (donors().next().is_none() && members().any(|it| it.1.is_led()))
    }

    /// The questions of an attempt without a usable log have ended.
    pub fn surveyed(&mut self, survey: &Survey<'_>, found: Found) -> StartAction {
        self.require(Phase::Starting);
        if let Some(action) = self.step_outside_raft(survey, &found) {
            return action;
        }
        let (step, answers) = match self.joins() {
            true => self.step_of_newcomer(survey, &found),
            false => (
                start::decide(survey.flags, survey.directory, &found.answers),
                found.answers.clone(),
            ),
        };
        let members = answers.values().filter_map(Answer::running);
        self.start.is_late |=
            (members.filter(|it| it.cluster.id == survey.flags.listed.id)).any(shows_leader);
        if !matches!(step, Step::Rejoin { .. }) {
            self.requesting(None);
        }
        match self.step_to_bootstrap(survey, &found.answers) {
            Some(step) => StartAction::Bootstrap(step),
            None => StartAction::Enter(step, answers),
        }
    }

    fn step_of_newcomer(&mut self, survey: &Survey<'_>, found: &Found) -> (Step, Answers) {
        let selected = newcomer::select(self.settings.token, &found.answers);
        let answers = selected.clone().unwrap_or_default();
        let cluster_at = |url: &String| answers.get(url).and_then(Answer::cluster_id);
        let rival = rivals(&answers, self.start.sees_rivals).and_then(|(_, url)| cluster_at(url));
        self.start.sees_rivals = rival.is_some();
        let is_shared = |url: &String| {
            answers.contains_key(url) && (rival.is_none() || cluster_at(url) != rival)
        };
        self.contacts
            .note(found, survey.now, self.settings.pause_max(), is_shared);
        let mut step = match selected {
            Ok(_) => newcomer::decide(survey.flags, survey.directory, &answers, rival.is_some()),
            Err(obstacle) => Step::Wait(obstacle),
        };
        if self
            .settings
            .join
            .as_ref()
            .is_some_and(|it| !it.replaces_lost_id)
        {
            let is_given_up = survey.is_damaged || self.record.trusted.is_some();
            step = newcomer::without_auto_rejoin(step, is_given_up, &answers);
        }
        (step, answers)
    }

    /// Returns `None` if the member must enter a cluster that exists.
    fn step_to_bootstrap(
        &mut self,
        survey: &Survey<'_>,
        answers: &Answers,
    ) -> Option<bootstrap::Step> {
        let own = self
            .joiner(None)
            .filter(|_| survey.directory == Directory::Empty)?;
        let start = &mut self.start;
        start.has_seen_cluster |= answers.values().any(|it| it.running().is_some());
        let is_ordered =
            survey.auto_init || start.ordered_until.is_some_and(|end| survey.now < end);
        let order = survey
            .random
            .filter(|_| is_ordered && !start.has_seen_cluster);
        match bootstrap::decide(&own, order, answers) {
            bootstrap::Step::Wait(_) if start.has_seen_cluster && own.plan.is_none() => None,
            bootstrap::Step::Enter(url) => {
                start.data_at = own.plan.is_none().then_some(url);
                None
            }
            step => {
                start.data_at = None;
                Some(step)
            }
        }
    }

    /// The start has succeeded.
    pub fn started(&mut self, beginning: Beginning<'_>) {
        self.require(Phase::Starting);
        let (place, record) = (beginning.place, beginning.record);
        let own = place.identity;
        (self.phase, self.start.plan, self.start.place) = (Phase::Running, None, None);
        self.stored = record.clone();
        self.record = match beginning.is_new {
            true => record.for_new_log(own),
            false => record.owned_by(own),
        };
        self.record.is_copy = false;
        self.run.began_empty = place.log_end.1 == LogIndex::ZERO;
        (self.run.is_restart, self.run.logged) = (!beginning.is_new, place.newest.member_ids());
        Arc::make_mut(&mut self.gate).is_forced = beginning.is_forced;
        let is_sole = is_sole_voter(&place.newest, own.member_id);
        let first = match self.start.is_late {
            true => Care::Late,
            false => Care::First,
        };
        self.run.care = (self.record.care.or(beginning.is_founder.then_some(first)))
            .filter(|it| !is_sole && !it.is_over(place.log_end));
        // A restart must not forget the leader that the start has heard of.
        self.record.care = (self.record.care).or(self.run.care.filter(|it| *it != Care::First));
        if self.joins() {
            self.record.standing.addresses = vec![self.settings.peer_urls.clone()];
            if is_sole {
                self.record.orders.place_survivor(&self.settings.peer_urls);
            }
            // A recovery or a restore that has never run has no later members.
            let may_be_outgrown = self.run.is_restart && !own.history.is_new_restore();
            self.run.listens_until = may_be_outgrown.then_some(beginning.now + LISTEN_TIME);
        } else {
            // Without `--join`, only a late founder needs the file.
            let cluster_id = self.record.cluster_id;
            let only_care = |care| Record {
                cluster_id,
                care,
                ..Record::default()
            };
            (self.record, self.stored) = (only_care(self.record.care), only_care(self.stored.care));
        }
        self.set_gate(own.member_id, &place.applied);
    }
}
