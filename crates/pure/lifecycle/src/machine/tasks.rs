//! The changes of the membership that a running member makes: it asks, decides one step, and asks again.

use std::time::Duration;

use ferrite_membership::Member;
use ferrite_proto::{LogIndex, MemberId};

use super::event::{Action, Failure, Outsider, Task, Work};
use super::state::Machine;
use crate::answer::{Answer, Answers, Request, running_at};
use crate::join::admission::{Admission, Refusal, newcomer, next_newcomer_id};
use crate::join::{departure, permission};
use crate::observation::Observation;
use crate::reason::Reason;
use crate::rejoin::{self, Change, Step};
use crate::succession::urls_of;
use crate::wait::Topic;

/// Most outsiders that are remembered, and most URLs of a request that are asked.
const OUTSIDERS_MAX: usize = 32;

/// Returns the answers with silence in place of other clusters and histories.
pub(super) fn of_own_history(seen: &Observation, all: &Answers) -> Answers {
    let own = |it: &Answer| match it.contradicts(seen.identity) {
        true => Answer::Silent("another cluster runs there".into()),
        false => it.clone(),
    };
    all.iter().map(|(url, it)| (url.clone(), own(it))).collect()
}

impl Machine {
    /// The URLs of the connected members. A decision between two rounds does not wait for absent ones.
    pub fn connected_urls(seen: &Observation) -> Vec<String> {
        let others = seen.links.keys().filter(|id| **id != seen.id());
        urls_of(others.filter_map(|id| seen.cluster.member(*id)))
    }

    /// Takes the orders that the other members know, and which of them have `--join`.
    pub fn note_orders(&mut self, seen: &Observation, all: &Answers) {
        let answers = of_own_history(seen, all);
        let (orders, size) = self.with_admission(seen, &answers, LogIndex::ZERO, |it| {
            (it.orders(), it.size())
        });
        self.record.orders.merge(&orders);
        self.run.size = Some(size);
        let has_flag = |member: &&Member| {
            running_at(&answers, &member.peer_urls)
                .map_or(self.record.joiners.contains(&member.id), |it| {
                    it.joiner.is_some()
                })
        };
        let others = seen
            .cluster
            .members
            .values()
            .filter(|it| it.id != seen.id());
        self.record.joiners = others.filter(has_flag).map(|it| it.id).collect();
    }

    /// Decides for a leader whether a member may leave. Also returns whether that member has answered.
    ///
    /// # Errors
    /// Why it may not.
    pub fn decide_departure(
        seen: &Observation,
        all: &Answers,
        goal: LogIndex,
        id: MemberId,
    ) -> Result<(departure::Step, bool), departure::Refusal> {
        seen.with_applied_facts(&of_own_history(seen, all), goal, |facts| {
            Ok((
                departure::leave(facts, id)?,
                facts.statement_of(id).is_some(),
            ))
        })
    }

    fn with_admission<T>(
        &self,
        seen: &Observation,
        answers: &Answers,
        goal: LogIndex,
        decide: impl FnOnce(&Admission<'_>) -> T,
    ) -> T {
        let mut own = self.running_joiner(seen).unwrap_or_default();
        // The statement has the stored orders. Those still list an admission as unused until the round after its promotion.
        (own.orders.admitted_urls).clone_from(&self.record.orders.admitted_urls);
        let (own, health) = (&own, &self.run.health);
        seen.with_applied_facts(answers, goal, |facts| {
            decide(&Admission { facts, own, health })
        })
    }

    pub(super) fn requested(&self, seen: &Observation, mut request: Request) -> Vec<Action> {
        let proof = request.proof.take();
        let (mut actions, work) = match request.joins && self.joins() {
            // Under writes, no follower has applied what was committed just now.
            true => (vec![Action::Pause], Work::Admit(request)),
            false => (Vec::new(), Work::Rejoin(Some(request))),
        };
        actions.extend(self.begin(
            Task {
                work,
                proof,
                goal: seen.committed,
            },
            seen,
        ));
        actions
    }

    /// Returns the questions for the next step of a task.
    pub(super) fn begin(&self, task: Task, seen: &Observation) -> Vec<Action> {
        let other_leader = seen.settled_leader().filter(|_| !seen.leads());
        let urls = match &task.work {
            Work::Rejoin(request) => {
                let mut urls = rejoin::urls_to_ask(&seen.cluster, other_leader, request.as_ref());
                // The other voters may state a token.
                if request.is_some() && self.joins() && self.settings.secret_token.is_none() {
                    urls.extend(Machine::connected_urls(seen));
                }
                urls
            }
            Work::Admit(request) => {
                let its = request.peer_urls.iter().take(OUTSIDERS_MAX).cloned();
                its.chain(Machine::connected_urls(seen)).collect()
            }
            Work::Advance => Machine::connected_urls(seen),
        };
        match task.work {
            // A deposed leader must give no final answer.
            Work::Rejoin(Some(_)) if seen.leads() => {
                vec![Action::ConfirmLeadership, Action::Ask(task, urls)]
            }
            _ => vec![Action::Ask(task, urls)],
        }
    }

    /// A member with `--join` checks the token of each request, also of one that claims static flags.
    fn check_token(&self, task: &Task, seen: &Observation, all: &Answers) -> Result<(), Refusal> {
        match &task.work {
            Work::Rejoin(Some(request)) | Work::Admit(request) if self.joins() => {
                seen.with_facts(&of_own_history(seen, all), task.goal, |facts| {
                    let own = self.settings.secret_token.as_ref();
                    Ok(permission::check_token(
                        facts,
                        own,
                        &request.peer_urls,
                        task.proof,
                    )?)
                })
            }
            _ => Ok(()),
        }
    }

    pub(super) fn decide(
        &mut self,
        task: Task,
        seen: &Observation,
        all: &Answers,
        now: Duration,
    ) -> Vec<Action> {
        if let Err(refusal) = self.check_token(&task, seen, all) {
            // Only the flags of the leader count.
            let refusal = match seen.leads() {
                true => refusal,
                false => rejoin::Refusal::NotLeader.into(),
            };
            return self.end(&task, seen, Some(Failure::Refused(refusal)));
        }
        let step = match &task.work {
            _ if self.settings.is_witness => Ok(Step::Done),
            Work::Rejoin(request) => seen.with_facts(all, task.goal, |facts| match request {
                None => Ok(rejoin::advance(facts)?),
                Some(request) => Ok(rejoin::answer_request(facts, request)?),
            }),
            Work::Admit(request) => {
                let answers = of_own_history(seen, all);
                let step =
                    self.with_admission(seen, &answers, task.goal, |it| it.answer_request(request));
                self.queue(seen, request, step, now)
            }
            Work::Advance => {
                self.with_admission(seen, &of_own_history(seen, all), task.goal, |it| {
                    it.advance()
                })
            }
        };
        match step {
            Ok(Step::Done) => self.end(&task, seen, None),
            Ok(step) => vec![Action::Execute(task, step, seen.applied)],
            Err(refusal) => self.end(&task, seen, Some(Failure::Refused(refusal))),
        }
    }

    /// Lets a newcomer wait for its turn, and remembers it while it is refused.
    fn queue(
        &mut self,
        seen: &Observation,
        request: &Request,
        mut step: Result<Step, Refusal>,
        now: Duration,
    ) -> Result<Step, Refusal> {
        let (health, outsiders) = (&self.run.health, &mut self.run.outsiders);
        if step == Err(rejoin::Refusal::Unconfirmed.into()) {
            return step;
        }
        outsiders.remove(&request.name);
        let is_earlier = |it: &&Outsider| {
            matches!(
                it.refusal,
                Refusal::Busy(_) | Refusal::Full(_) | Refusal::Queued(_)
            ) && it.request.is_witness == request.is_witness
                && health.turn_of(&it.request.peer_urls) < health.turn_of(&request.peer_urls)
        };
        if matches!(&step, Ok(Step::Propose(Change::Add(new))) if new.id == next_newcomer_id(&seen.cluster))
            && let Some(first) = outsiders.values().find(is_earlier)
        {
            step = Err(Refusal::Queued(first.request.name.clone()));
        }
        if let Err(refusal) = &step
            && *refusal != rejoin::Refusal::NotLeader.into()
            && outsiders.len() < OUTSIDERS_MAX
        {
            let outsider = Outsider {
                request: request.clone(),
                refusal: refusal.clone(),
                asked_at: now,
            };
            outsiders.insert(request.name.clone(), outsider);
        }
        step
    }

    /// Ends a task. A request gets the failure, and a round publishes it as a wait.
    pub(super) fn end(
        &mut self,
        task: &Task,
        seen: &Observation,
        failure: Option<Failure>,
    ) -> Vec<Action> {
        let own = (failure.as_ref())
            .filter(|it| **it != Failure::Refused(rejoin::Refusal::NotLeader.into()));
        match task.work {
            Work::Rejoin(Some(_)) | Work::Admit(_) => {
                return Vec::from_iter(failure.map(Action::Deny));
            }
            Work::Rejoin(None) => {
                let wait = own.map(|it| Reason::Rejoin(it.to_string()).wait());
                self.set_wait(Topic::Rejoin, wait);
            }
            // An operator who reads that the member stays out may stop it at once. So `Event::Stored` publishes that wait.
            Work::Advance if self.stays_out() && self.record != self.stored => {}
            Work::Advance => {
                // Only the leader knows why, and only the learner is concerned.
                let reason = match newcomer(&seen.cluster) {
                    Some(it) if it.id == seen.id() => Some("this member is a learner, and the leader names what its promotion waits for".to_owned()),
                    _ => own.filter(|it| seen.leads() && matches!(it, Failure::Refused(_))).map(Failure::to_string),
                };
                let joining = reason.map(|reason| Reason::Join(reason).wait());
                self.set_wait(
                    Topic::Join,
                    self.run.hindrance.as_ref().map(Reason::wait).or(joining),
                );
            }
        }
        Vec::new()
    }
}
