//! The rounds of a running member: whom it asks, and what it concludes about itself.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ferrite_injected_bugs::injected_bug;
use ferrite_membership::Cluster;
use ferrite_proto::{LogIndex, MemberId, Term};

use super::event::{Action, Event, Task, Work};
use super::state::{Machine, Phase};
use super::tasks::of_own_history;
use crate::answer::{Answer, Answers, running_at};
use crate::founder::Care;
use crate::gate::Gate;
use crate::join::admission::newcomer;
use crate::join::newcomer::with_token;
use crate::join::place::{is_removed, is_sole_voter, lists, outgrown_at};
use crate::join::recovery::Step;
use crate::join::replacement::{Replacement, announces, has_leader, recovered_at};
use crate::join::restored::voter_with_newer_log;
use crate::join::search::{Found, Greeting, Scope};
use crate::observation::Observation;
use crate::reason::Reason;
use crate::record::Record;
use crate::succession::{returning_voter, same_urls, urls_of};
use crate::wait::Topic;

/// An outsider is forgotten after this time without a request. An attempt that waits for silent members takes less.
const OUTSIDER_LIFETIME: Duration = Duration::from_secs(10);

impl Machine {
    /// Takes an event of a running member. `now` is the time since any fixed moment.
    pub fn handle(&mut self, event: Event, seen: &Observation, now: Duration) -> Vec<Action> {
        self.require(Phase::Running);
        self.follow_log(seen);
        let actions = match event {
            Event::Tick => self.tick(seen, now),
            Event::Searched(found) => self.searched(seen, &found, now),
            Event::Requested(request) => self.requested(seen, request),
            Event::Answered(task, answers) => self.decide(task, seen, &answers, now),
            Event::Executed(task, Ok(true)) => self.begin(task, seen),
            Event::Executed(task, outcome) => self.end(&task, seen, outcome.err()),
            Event::Stored(outcome) => self.stored(outcome),
        };
        self.set_gate(seen.id(), &seen.cluster);
        actions
    }

    /// A round has ended, and the member knows of this commit index. Returns the pause before the next [`Event::Tick`].
    pub fn pause(&mut self, committed: LogIndex) -> Duration {
        self.run.next_goal = Some(committed);
        if self.run.listens_until.is_some() && self.gate.is_held {
            self.backoff.reset();
        }
        self.backoff.pause()
    }

    /// Takes what the member's own log has told it.
    fn follow_log(&mut self, seen: &Observation) {
        // The log in memory may be ahead of the disk, so a floor stays in the record.
        let is_caught_up = |it: &mut Care| it.is_over(seen.log_end) && self.record == self.stored;
        if self.run.care.take_if(is_caught_up).is_some() {
            self.set_wait(Topic::Founder, None);
        }
        if self.joins() {
            self.record.owner = Some(seen.identity);
            (self.record.orders).note_voters(&seen.cluster, seen.applied.1);
            self.record.is_restored &= seen.settled_leader().is_none();
            if let Some(urls) = self.listed_urls(seen) {
                self.record.standing.addresses = vec![urls.clone()];
            }
        }
    }

    /// The URLs at which the cluster lists this member, once it has applied what earlier leaders have committed.
    fn listed_urls<'a>(&self, seen: &'a Observation) -> Option<&'a Vec<String>> {
        let own = seen.settled_leader().and(seen.cluster.member(seen.id()))?;
        (seen.applied.1 >= seen.committed && self.joins()).then_some(&own.peer_urls)
    }

    /// Derives the gate of the member `id`, which has this applied membership.
    pub(super) fn set_gate(&mut self, id: MemberId, applied: &Cluster) {
        let is_sole_joiner = self.joins() && is_sole_voter(applied, id);
        let gate = Gate {
            is_sole_joiner,
            is_forced: self.gate.is_forced,
            is_closed: self.stays_out(),
            is_held: self.record.is_restored
                || (is_sole_joiner && self.run.listens_until.is_some()),
            // A restart must not take the entries that a floor has let in for those of a first leader.
            care: self.run.care.map(|care| match care {
                Care::Floor(_) if self.stored.care != Some(care) => Care::Late,
                _ => care,
            }),
            vouched: self.run.vouched.clone(),
            lists: self.run.lists.clone(),
        };
        if gate != *self.gate {
            self.gate = Arc::new(gate);
        }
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
        if self.joins() && (self.has_promised() || self.may_end(seen)) {
            return vec![Action::End];
        }
        let mut actions = Vec::from_iter(self.store());
        match returning_voter(&seen.cluster).is_some() && !self.settings.is_witness {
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
    fn may_end(&mut self, seen: &Observation) -> bool {
        self.run.is_given_up |= is_removed(
            seen.identity,
            &seen.cluster,
            &Answers::new(),
            &self.run.refusing,
        ) || (self.record.trusted.is_some() && self.record == self.stored);
        self.run.is_given_up
    }

    /// Whether a member with `--join` has decided to give up its log.
    pub fn is_given_up(&self) -> bool {
        self.run.is_given_up
    }

    /// Whether the member has synced its promise to a recovery. It keeps its log, and starts again outside raft.
    pub fn has_promised(&self) -> bool {
        self.stored.promised.is_some()
    }

    fn task(&self, work: Work) -> Task {
        Task {
            work,
            proof: None,
            goal: self.run.goal,
        }
    }

    fn store(&self) -> Option<Action> {
        (self.record != self.stored).then_some(Action::Store)
    }

    /// Whether anything calls for questions. A whole cluster asks none.
    fn has_questions(&self, seen: &Observation) -> bool {
        let cluster = &*seen.cluster;
        if self.command.is_some() || self.run.care.is_some() {
            return true;
        } else if !self.joins() {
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
            || self.contacts.has_news()
            || self.run.health.has_absence()
            // If `--join` names no member of the cluster, newcomers find the leader only when it calls them.
            || (seen.leads() && self.size() > Some(cluster.voters().count()))
            || cluster.members.keys().any(is_missing)
            || newcomer(cluster).or(returning_voter(cluster)).is_some()
    }

    fn search(&mut self, seen: &Observation) -> Action {
        let (id, listed) = (
            seen.identity.cluster_id,
            urls_of(seen.cluster.members.values()),
        );
        let mut search = self.contacts.search(
            &self.settings.peer_urls,
            self.settings.run,
            Scope::Cluster(id),
        );
        search.add(listed.clone(), Scope::Member(id));
        search.add(self.trusted_url(), Scope::Cluster(id));
        if self.run.care.is_some() {
            search.add(
                self.run.roll.missing().flatten().cloned(),
                Scope::Cluster(id),
            );
        }
        if listed.is_empty() {
            search.add(self.settings.listed_urls.clone(), Scope::Cluster(id));
        }
        for outsider in self.run.outsiders.values() {
            search.greet(&outsider.request.peer_urls, Greeting::Flag);
            search.add(outsider.request.peer_urls.clone(), Scope::Any);
        }
        if self.replacement().ends_round_early(seen.has_leader()) && self.record.ignored.is_empty()
        {
            search.end_at_recovery(id, listed);
        }
        Action::Search(Box::new(search), self.run.goal)
    }

    fn searched(&mut self, seen: &Observation, found: &Found, now: Duration) -> Vec<Action> {
        let answers = of_own_history(seen, &found.answers);
        // Members with static flags may have any token, as in etcd.
        let believed = match self.joins() {
            true => with_token(self.settings.token, &found.answers),
            false => found.answers.clone(),
        };
        self.run.vouched = vouched(&seen.cluster, &answers);
        if seen.is_untouched {
            (self.run.lists).note(seen.id(), &answers, self.contacts.asked());
        }
        if is_removed(seen.identity, &seen.cluster, &believed, &self.run.refusing) {
            self.run.is_given_up = true;
            return vec![Action::End];
        }
        self.attend_to_trust(seen, &found.answers);
        self.call_the_roll(seen, &answers);
        let own = self.statement(seen).joiner;
        if let Some(Step::Promise(it)) =
            self.attend(own.as_deref(), seen.has_leader(), &found.answers)
        {
            self.record.promised.get_or_insert(it);
        }
        self.pay_reply();
        if !self.joins() {
            return Vec::from_iter(self.store());
        }
        // A learner may apply an addition before its leader does.
        let has_replayed = seen.applied.1 >= seen.committed.max(LogIndex(1));
        let outgrown = outgrown_at(seen.identity, &seen.cluster, &self.run.logged, &believed)
            .filter(|_| has_replayed);
        self.record.is_outgrown |= outgrown.is_some();
        self.run.outgrown_at = outgrown.or(self.run.outgrown_at.take());
        self.note_recovery(seen, &found.answers);
        let is_shared = |url: &String| {
            let member = answers.get(url).and_then(Answer::running);
            member.is_some_and(|it| lists(it, seen.id(), &self.settings.peer_urls))
        };
        self.contacts
            .note(found, now, self.settings.pause_max(), is_shared);
        // This search has asked all that had called by then.
        let heard_until = match self.contacts.has_news() {
            true => self.run.ticked_at,
            false => now,
        };
        (self.run.listens_until).take_if(|end| seen.has_leader() || heard_until >= *end);
        self.note_orders(seen, &answers);
        let (run, timeout) = (&mut self.run, self.settings.election_timeout);
        let (has_all_answers, newer) = seen.with_applied_facts(&answers, run.goal, |facts| {
            run.health.observe(facts, now, timeout);
            let mut others = seen.cluster.members.keys().filter(|id| **id != facts.id);
            let has_all_answers = others.all(|id| facts.statement_of(*id).is_some());
            (has_all_answers, voter_with_newer_log(facts, seen.log_end))
        });
        self.record.is_restored &= newer.is_some() || !has_replayed || seen.log_end.0 == Term::ZERO;
        self.run.hindrance = self.hindrance(seen, newer, &found.answers);
        self.run.is_complete = has_all_answers && self.run.hindrance.is_none();
        let mut actions = Vec::from_iter(self.store());
        actions.extend(self.decide(self.task(Work::Advance), seen, &answers, now));
        actions
    }

    /// Takes the answers for a careful founder.
    fn call_the_roll(&mut self, seen: &Observation, answers: &Answers) {
        let Some(before) = self.run.care else { return };
        let care = self.run.roll.note(before, seen.identity, answers);
        self.run.care = Some(care);
        self.record.care = Some(care).filter(|it| *it != Care::First);
        let missing = Vec::from_iter(self.run.roll.missing().map(|urls| urls.join(",")));
        let wait = match care {
            Care::First => None,
            Care::Late if self.run.roll.is_between_passes() => None,
            Care::Late if missing.is_empty() => Some(Reason::Unvouched("the other voters".into())),
            Care::Late => Some(Reason::Unvouched(missing.join(", "))),
            // A leader reaches it within a heartbeat.
            Care::Floor(_) => (care == before && !seen.has_leader()).then_some(Reason::BelowFloor),
        };
        self.set_wait(Topic::Founder, wait.map(|it| it.wait()));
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
        let urls = urls_of(seen.cluster.members.values());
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

    /// What keeps the member from its cluster, or needs an operator although it serves. The voter `newer` may have a newer log.
    fn hindrance(
        &self,
        seen: &Observation,
        newer: Option<MemberId>,
        all: &Answers,
    ) -> Option<Reason> {
        let (record, own_urls) = (&self.record, &self.settings.peer_urls);
        let is_stranger = |it: &Answer| {
            let is_lost = |id| record.orders.recovered_from.contains(&id) && !has_leader(id, all);
            it.contradicts(seen.identity) && it.running().is_some_and(|it| !is_lost(it.cluster.id))
        };
        let stranger = all.iter().find(|(_, it)| is_stranger(it));
        let outgrown_at = || self.run.outgrown_at.clone().unwrap_or("another URL".into());
        let relisted = self.listed_urls(seen).filter(|it| !same_urls(it, own_urls));
        let recovered = recovered_at(record.cluster_id, all).cloned();
        (record.replaced_at.clone().map(Reason::Replaced))
            .or(record.is_outgrown.then(|| Reason::Outgrown(outgrown_at())))
            .or(newer.filter(|_| record.is_restored).map(Reason::Restored))
            .or(relisted.map(|it| Reason::Relisted(it.join(","))))
            .or(recovered.map(Reason::Recovered))
            .or(stranger.map(|(url, _)| Reason::Stranger(url.clone())))
    }

    fn stored(&mut self, outcome: Result<Box<Record>, String>) -> Vec<Action> {
        if self.stays_out() {
            let wait = self.run.hindrance.as_ref().map(Reason::wait);
            self.set_wait(Topic::Join, wait);
        }
        match outcome {
            Ok(record) => self.stored = *record,
            Err(error) => {
                self.set_wait(Topic::Record, Some(Reason::Unstored(error).wait()));
                return Vec::new();
            }
        }
        self.set_wait(Topic::Record, None);
        self.pay_reply();
        Vec::from_iter(self.has_promised().then_some(Action::End))
    }
}

/// The IDs that `cluster` has never had, and that one of its members lists.
fn vouched(cluster: &Cluster, answers: &Answers) -> BTreeSet<MemberId> {
    let members = cluster.members.values();
    let named = members.filter_map(|it| running_at(answers, &it.peer_urls));
    let ids = named.flat_map(|it| it.cluster.members.keys().copied());
    ids.filter(|id| cluster.member(*id).is_none() && !cluster.is_removed(*id))
        .collect()
}
