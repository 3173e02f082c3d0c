//! The rounds of a running member: whom it asks, and what it concludes about itself.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ferrite_injected_bugs::injected_bug;
use ferrite_proto::{LogIndex, MemberId};

use super::event::{Action, Event, Task, Work};
use super::state::{Machine, Phase};
use super::tasks::of_own_history;
use crate::answer::{Answer, Answers};
use crate::directory::Identity;
use crate::generation::{Generation, Generations, Testimony};
use crate::join::admission::newcomer;
use crate::join::hindrance::Hindrance;
use crate::join::replacement::{Replacement, announces, has_leader, recovered_at};
use crate::join::search::{Found, Greeting, Scope};
use crate::join::sight::{Sight, is_removed};
use crate::observation::Observation;
use crate::record::Record;
use crate::rejoin::is_under_way;
use crate::succession::returning_voter;
use crate::wait::Topic;

/// An outsider is forgotten after this time without a request. An attempt that waits for silent members takes less.
const OUTSIDER_LIFETIME: Duration = Duration::from_secs(10);

impl Machine {
    /// Takes an event of a running member. `now` is the time since any fixed moment.
    pub fn handle(&mut self, event: Event, seen: &Observation, now: Duration) -> Vec<Action> {
        self.require(Phase::Running);
        if self.joins() {
            self.follow_log(seen);
        }
        let actions = match event {
            Event::Tick => self.tick(seen, now),
            Event::Searched(found, trusted) => self.searched(seen, &found, trusted, now),
            Event::Requested(request) => self.requested(seen, request),
            Event::Answered(task, answers) => self.decide(task, seen, &answers, now),
            Event::Executed(task, Ok(true)) => self.begin(task, seen),
            Event::Executed(task, outcome) => self.end(&task, seen, outcome.err()),
            Event::Stored(outcome) => self.stored(outcome),
        };
        self.set_gate(seen.id(), &seen.cluster, seen.has_leader());
        actions
    }

    /// A round has ended, and the member knows of this commit index. Returns the pause before the next [`Event::Tick`].
    pub fn pause(&mut self, committed: LogIndex) -> Duration {
        self.run.next_goal = Some(committed);
        if self.run.listens_until.is_some() && self.gate.is_held() {
            self.backoff.reset();
        }
        self.backoff.pause()
    }

    fn tick(&mut self, seen: &Observation, now: Duration) -> Vec<Action> {
        let run = &mut self.run;
        run.ticked_at = now;
        run.goal = run.next_goal.unwrap_or(seen.committed);
        run.outsiders
            .retain(|_, it| now.saturating_sub(it.asked_at) < OUTSIDER_LIFETIME);
        // A member that restarts with other flags publishes itself, which gives a new membership.
        let links: BTreeSet<MemberId> = seen.links.keys().copied().collect();
        let before = run
            .last
            .replace((Arc::clone(&seen.cluster), links.clone(), seen.leader));
        if !before.is_some_and(|it| {
            Arc::ptr_eq(&it.0, &seen.cluster) && (it.1, it.2) == (links, seen.leader)
        }) {
            run.is_complete = false;
            self.backoff.reset();
        }
        if self.joins() && self.may_end(seen.identity) {
            return vec![Action::End];
        }
        let mut actions = Vec::from_iter(self.store());
        match is_under_way(&seen.cluster) && !self.settings.is_witness {
            true => actions.extend(self.begin(self.task(Work::Rejoin(None)), seen)),
            false => self.set_wait(Topic::Rejoin, None),
        }
        if self.has_questions(seen) {
            actions.push(self.search(seen));
        }
        actions
    }

    /// Whether a member with `--join` may give up its log. That it has applied its own removal is not enough: the remaining voters
    /// may need this member to learn of the commit.
    pub fn may_end(&self, own: Identity) -> bool {
        let (standing, refusing) = (&self.record.standing, &self.run.refusing);
        self.run.is_removal_stated
            || is_removed(own, standing, &Answers::new(), refusing)
            || (self.record.trusted.is_some() && self.record == self.stored)
    }

    fn task(&self, work: Work) -> Task {
        Task {
            work,
            goal: self.run.goal,
        }
    }

    fn store(&self) -> Option<Action> {
        (self.joins() && (self.record != self.stored || self.run.owes_confirmation))
            .then_some(Action::Store)
    }

    /// Whether anything calls for questions. A whole cluster asks none.
    fn has_questions(&self, seen: &Observation) -> bool {
        let cluster = &*seen.cluster;
        if !self.joins() {
            // A log without members has no connections, so no member tells it of its removal.
            let has_callers = !self.contacts.callers.is_empty();
            let is_refusing = self.gate.is_forced && has_callers;
            return (!seen.has_leader() && (is_refusing || cluster.members.is_empty()))
                || (seen.is_untouched && has_callers);
        }
        let is_missing =
            |id: &MemberId| !seen.links.contains_key(id) || seen.is_behind(*id, self.run.goal);
        !self.run.is_complete
            || !seen.has_leader()
            || !self.gate.routes().is_empty()
            || self.contacts.has_news()
            || self.run.health.has_absence()
            // If `--join` names no member of the cluster, newcomers find the leader only when it calls them.
            || (seen.leads() && self.size() > Some(cluster.voters().count()))
            || cluster.members.keys().any(is_missing)
            || newcomer(cluster).or(returning_voter(cluster)).is_some()
    }

    fn search(&mut self, seen: &Observation) -> Action {
        let (id, standing) = (seen.identity.cluster_id, self.standing(seen));
        let mut search = self.contacts.search(
            &self.settings.peer_urls,
            self.settings.run,
            Scope::Cluster(id),
        );
        let listed: Vec<String> = standing
            .places()
            .flat_map(|(_, urls)| urls.clone())
            .collect();
        search.add(listed.clone(), Scope::Member(id));
        if listed.is_empty() {
            search.add(self.settings.listed_urls.clone(), Scope::Cluster(id));
        }
        if !standing.expects(seen.id(), &self.settings.peer_urls) || !standing.agreed.is_empty() {
            search.greet(&listed, Greeting::Urls);
        }
        for outsider in self.run.outsiders.values() {
            search.greet(&outsider.request.peer_urls, Greeting::Flag);
            search.add(outsider.request.peer_urls.clone(), Scope::Any);
        }
        if self.joins() && !self.run.has_cut_search {
            // Rolled-back members could elect a leader while they wait for a silent address.
            search.end_at_rollback(seen.id(), Generation::of(&seen.cluster));
        }
        if self.replacement().ends_round_early(seen.has_leader()) && self.record.ignored.is_empty()
        {
            search.end_at_recovery(id, listed);
        }
        Action::Search(Box::new(search), self.run.goal)
    }

    fn searched(
        &mut self,
        seen: &Observation,
        found: &Found,
        trusted: Option<String>,
        now: Duration,
    ) -> Vec<Action> {
        let (own, answers) = (self.statement(seen), of_own_history(seen, &found.answers));
        let believes_bystanders = self.joins() && !self.gate.is_forced;
        self.run.vouched = self
            .sight(seen, &own, &answers)
            .vouched(believes_bystanders);
        if seen.is_untouched {
            (self.run.lists).note(seen.id(), &answers, self.contacts.asked());
        }
        if is_removed(
            seen.identity,
            &self.standing(seen),
            &found.answers,
            &self.run.refusing,
        ) {
            self.run.is_removal_stated = true;
            return vec![Action::End];
        }
        if !self.joins() {
            return Vec::new();
        }
        self.note_rollback(seen, &self.sight(seen, &own, &answers));
        if found.has_ended_at_rollback {
            self.run.has_cut_search = true;
            return vec![self.search(seen)];
        }
        let recorded = self.sight(seen, &own, &answers).highest_record();
        self.run.considered = recorded.max(self.record.testimony.generation);
        if let Some(url) = trusted {
            self.trust(url, &self.sight(seen, &own, &answers), &found.answers);
        }
        self.note_recovery(seen, &found.answers);
        let before = (self.run.proposed.clone(), self.record.standing.clone());
        self.follow_answers(seen, &own, &answers);
        // A dropped move may be a drill's, and so may the records about other disks. The peers state the real ones again.
        // A voter without a leader has only withdrawn from a move, and may hold the last record of a rollback.
        let standing = &self.record.standing;
        let has_dropped_move = before.1.moves.iter().any(|it| !standing.moves.contains(it));
        if has_dropped_move && (seen.has_leader() || standing.listing.has_learner(seen.id())) {
            self.record.orders.generations = Generations::default();
            self.stored.orders.generations = Generations::default();
        }
        if (&before.0, &before.1) != (&self.run.proposed, &self.record.standing) {
            self.backoff.reset();
        }
        let sight = self.sight(seen, &own, &answers);
        let is_shared = |url: &String| {
            sight
                .others
                .iter()
                .any(|it| it.urls.contains(url) && it.accepts(&sight.own))
        };
        self.contacts
            .note(found, now, self.settings.pause_max(), is_shared);
        // This search has asked all that had called by then.
        let heard_until = if self.contacts.has_news() {
            self.run.ticked_at
        } else {
            now
        };
        self.run
            .listens_until
            .take_if(|end| seen.has_leader() || heard_until >= *end);
        self.note_orders(seen, &answers);
        self.record.is_restored &= sight.voter_with_newer_log().is_some();
        self.run.hindrance = self.hindrance(seen, &sight, &found.answers);
        let (run, timeout) = (&mut self.run, self.settings.election_timeout);
        let has_all_answers = seen.with_applied_facts(&answers, run.goal, |facts| {
            run.health.observe(facts, now, timeout);
            let mut others = seen.cluster.members.keys().filter(|id| **id != facts.id);
            others.all(|id| facts.statement_of(*id).is_some())
        });
        let knows_copies = run
            .doubles
            .iter()
            .all(|it| self.record.standing.copies.contains(it));
        run.is_complete = has_all_answers
            && knows_copies
            && !sight.awaits_generation()
            && run.hindrance.is_none();
        let mut actions = Vec::from_iter(self.store());
        actions.extend(self.decide(self.task(Work::Advance), seen, &answers, now));
        actions
    }

    fn note_rollback(&mut self, seen: &Observation, sight: &Sight<'_>) {
        // Until it has a mark, a restore has the history of each earlier restore of its snapshot.
        if seen.identity.history.is_new_restore() {
            return;
        }
        self.record.orders.generations.merge(&sight.generations());
        let (record, testimony) = (&mut self.record, sight.testimony());
        // A disk that was rolled back has an earlier epoch too.
        record.standing.epoch = record.standing.epoch.max(testimony.epoch);
        if testimony.epoch == record.standing.epoch
            && testimony.generation > Generation::of(&seen.cluster)
            && (testimony.epoch, testimony.generation)
                >= (record.testimony.epoch, record.testimony.generation)
        {
            record.testimony = testimony;
        }
        self.record.is_outgrown |= self.rolled_back_at(seen).is_some()
            && sight.has_quorum_before(self.record.testimony.generation);
    }

    /// The URL of a process that has known this member with a later membership than its log holds.
    fn rolled_back_at(&self, seen: &Observation) -> Option<String> {
        let has_replayed = seen.leads() || seen.applied.1 >= seen.committed;
        (has_replayed && self.is_rolled_back(&seen.cluster))
            .then(|| self.record.testimony.url.clone())
    }

    fn replacement(&self) -> Replacement {
        self.record
            .replaced_at
            .as_ref()
            .map_or(self.run.sighting, |_| Replacement::Replaced)
    }

    /// Only a listed address can announce a recovery, or refute one.
    fn note_recovery(&mut self, seen: &Observation, all: &Answers) {
        let (record, mut listed) = (&self.record, all.clone());
        let urls: Vec<String> = record
            .standing
            .places()
            .flat_map(|(_, urls)| urls.clone())
            .collect();
        listed.retain(|url, answer| {
            let counts = |id| {
                id == record.cluster_id
                    || (announces(answer, record.cluster_id, &urls)
                        && !record.ignored.contains(&id))
            };
            (urls.contains(url) || injected_bug!("bystander-announces-recovery"))
                && answer.cluster_id().is_some_and(counts)
        });
        let url = record
            .replaced_at
            .as_ref()
            .or(recovered_at(record.cluster_id, &listed))
            .cloned();
        let had_leader = seen.has_leader()
            || self
                .run
                .last
                .as_ref()
                .is_some_and(|it| it.2 != MemberId::NONE);
        match self
            .replacement()
            .next(&seen.cluster, &listed, url.is_some(), had_leader)
        {
            Replacement::Replaced => self.record.replaced_at = url,
            sighting => (self.record.replaced_at, self.run.sighting) = (None, sighting),
        }
    }

    /// An operator names the cluster to believe by the URL of a member: this one, or one that has another leader.
    fn trust(&mut self, url: String, sight: &Sight<'_>, all: &Answers) {
        let record = &mut self.record;
        let is_outgrown = record.is_outgrown;
        // A voter that its own cluster may need does not give its data up.
        let is_free = sight.own.standing.listing.voters.iter().eq([&sight.own.id])
            || !sight.has_own_cluster();
        let mut others =
            (sight.rivals().filter(|_| is_free)).chain(sight.others.iter().filter(|_| is_outgrown));
        if sight.own.urls.contains(&url) {
            let recovered = all
                .values()
                .filter(|it| it.is_recovered_from(record.cluster_id));
            record
                .ignored
                .extend(recovered.filter_map(Answer::cluster_id));
            if record.testimony != Testimony::default() {
                record.standing.epoch = record.standing.epoch.saturating_add(1);
            }
            (record.replaced_at, record.testimony, record.is_outgrown) = Default::default();
            record.standing.copies.clear();
            record.is_restored = false;
        } else if others.any(|it| it.urls.contains(&url) && it.running.is_led()) {
            record.trusted = Some(url);
        } else {
            return;
        }
        self.run.owes_confirmation = true;
    }

    fn hindrance(&self, seen: &Observation, sight: &Sight<'_>, all: &Answers) -> Option<Hindrance> {
        let record = &self.record;
        let is_stranger = |it: &Answer| {
            let is_lost = |id| record.orders.recovered_from.contains(&id) && !has_leader(id, all);
            it.contradicts(seen.identity) && it.running().is_some_and(|it| !is_lost(it.cluster.id))
        };
        let stranger = all.iter().find(|(_, it)| is_stranger(it));
        (record.replaced_at.clone().map(Hindrance::Replaced))
            .or(record
                .is_outgrown
                .then(|| Hindrance::Outgrown(record.testimony.url.clone())))
            .or_else(|| Hindrance::of(sight, &record.joiners))
            .or(self.rolled_back_at(seen).map(Hindrance::RolledBack))
            .or(sight
                .voter_with_newer_log()
                .filter(|_| record.is_restored)
                .map(Hindrance::Restored))
            .or(recovered_at(record.cluster_id, all)
                .cloned()
                .map(Hindrance::Recovered))
            .or_else(|| Hindrance::of_candidates(sight).filter(|_| !seen.has_leader()))
            .or(stranger.map(|(url, _)| Hindrance::Stranger(url.clone())))
    }

    fn stored(&mut self, outcome: Result<Box<Record>, String>) -> Vec<Action> {
        if self.stays_out() {
            let wait = self.run.hindrance.as_ref().map(Hindrance::wait);
            self.set_wait(Topic::Join, wait);
        }
        match outcome {
            Ok(record) => self.stored = *record,
            Err(error) => {
                self.set_wait(Topic::Record, Some(Hindrance::Unstored(error).wait()));
                return Vec::new();
            }
        }
        self.set_wait(Topic::Record, None);
        let confirms =
            self.stored == self.record && std::mem::take(&mut self.run.owes_confirmation);
        Vec::from_iter(confirms.then_some(Action::ConfirmTrust))
    }
}
