//! How empty members form a cluster.
//!
//! The member that has the order is the coordinator. It states a [`Plan`], and forgets it when its process ends. Each other member of
//! the plan syncs a promise. The coordinator bootstraps when all have promised, and the others when they see that. A promise ends
//! only when its coordinator states that it has given the plan up.

use std::collections::BTreeMap;

use ferrite_injected_bugs::injected_bug;
use ferrite_membership::{ClusterId, Member, member_id};

use super::search::joiners;
use crate::answer::{Answer, Answers, Joiner, Plan};
use crate::flags::is_same_token;
use crate::reason::Reason;
use crate::succession::same_urls;

/// What an empty member does next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// The member at this URL has data, so [`super::newcomer`] decides.
    Enter(String),
    /// State this plan as its coordinator.
    Propose(Plan),
    /// Sync a promise to this plan, and then state it.
    Promise(Plan),
    /// Give the plan or the promise up.
    Release,
    /// Create the log of this cluster.
    Bootstrap(Plan),
    /// Ask again later.
    Wait(Reason),
}

/// Decides the next step. `own` was stated before the questions. An `order` to bootstrap comes with a random number.
pub fn decide(own: &Joiner, order: Option<u64>, answers: &Answers) -> Step {
    let has_data = |answer: &Answer| match answer {
        Answer::Silent(_) => false,
        Answer::Starting(it) => !it.is_empty,
        Answer::Running(_) => true,
    };
    let data = answers.iter().find(|(_, it)| has_data(it));
    match (&own.plan, data) {
        (Some(plan), _) if plan.coordinator != own.name => keep_promise(plan, answers),
        (Some(plan), None) if order.is_some() => coordinate(plan, answers),
        (Some(_), _) => Step::Release,
        (None, Some((url, _))) => Step::Enter(url.clone()),
        (None, None) => {
            let is_own =
                |it: &Member| it.name == own.name && same_urls(&it.peer_urls, &own.peer_urls);
            match first_proposal(answers).filter(|plan| plan.members.iter().any(is_own)) {
                Some(plan) => Step::Promise(plan.clone()),
                None => propose(own, order, answers),
            }
        }
    }
}

/// The plan that prevails among those which their coordinators state.
fn first_proposal(answers: &Answers) -> Option<&Plan> {
    let proposals = joiners(answers)
        .filter_map(|(_, it)| it.plan.as_ref().filter(|plan| plan.coordinator == it.name));
    proposals.min_by_key(|plan| &plan.coordinator)
}

fn propose(own: &Joiner, order: Option<u64>, answers: &Answers) -> Step {
    let mut others: BTreeMap<&str, &Joiner> = BTreeMap::new();
    for (url, other) in joiners(answers) {
        let earlier = others.insert(&other.name, other);
        if other.name == own.name || earlier.is_some_and(|it| it.peer_urls != other.peer_urls) {
            return Step::Wait(Reason::SameName(url.clone(), other.name.clone()));
        }
        if other.size != own.size {
            return Step::Wait(Reason::OtherSize(url.clone(), other.size, own.size));
        }
        if !is_same_token(own.token, other.token) {
            return Step::Wait(Reason::OtherToken(url.clone()));
        }
        if let Some(plan) = &other.plan {
            return wait_for_coordinator(url, plan);
        }
    }
    // A cluster has at most one witness, which is the first choice from a size of three.
    let witness = [own]
        .into_iter()
        .chain(others.values().copied())
        .find(|it| it.is_witness && own.size > 1);
    others.retain(|_, it| !it.is_witness || Some(*it) == witness);
    let mut chosen: Vec<&Joiner> = others.values().copied().collect();
    chosen.sort_by_key(|it| it.is_witness != (own.size > 2));
    let Some(random) = order.filter(|_| others.len() + 1 >= own.size) else {
        return wait_for_order(own, &others, answers);
    };
    let member = |it: &Joiner| Member {
        id: member_id(&it.peer_urls, &format!("{random:x}"), None),
        name: it.name.clone(),
        peer_urls: it.peer_urls.clone(),
        ..Member::default()
    };
    Step::Propose(Plan {
        cluster_id: ClusterId(random.max(1)),
        coordinator: own.name.clone(),
        members: [own]
            .into_iter()
            .chain(chosen)
            .take(own.size)
            .map(member)
            .collect(),
    })
}

fn wait_for_order(own: &Joiner, others: &BTreeMap<&str, &Joiner>, answers: &Answers) -> Step {
    let seen = [own].into_iter().chain(others.values().copied());
    let seen: Vec<String> = seen
        .map(|it| format!("{} at {}", it.name, it.peer_urls.join(",")))
        .collect();
    let mut reason = format!(
        "{} of {} empty members: {}",
        seen.len(),
        own.size,
        seen.join(", ")
    );
    for (url, answer) in answers {
        if let Answer::Silent(error) = answer {
            reason.push_str(&format!("; no answer at {url} ({error})"));
        }
    }
    Step::Wait(Reason::NoCluster(reason))
}

fn wait_for_coordinator(who: &str, plan: &Plan) -> Step {
    Step::Wait(Reason::Promised(
        who.to_owned(),
        plan.cluster_id,
        plan.coordinator.clone(),
    ))
}

fn coordinate(plan: &Plan, answers: &Answers) -> Step {
    let statement = |member: &Member| {
        joiners(answers).find(|(_, it)| it.name == member.name && it.peer_urls == member.peer_urls)
    };
    let others = plan.members.iter().filter(|it| it.name != plan.coordinator);
    let statements: Option<Vec<_>> = others.map(statement).collect();
    let has_rival =
        first_proposal(answers).is_some_and(|rival| rival.coordinator <= plan.coordinator);
    let Some(statements) = statements.filter(|_| !has_rival) else {
        return Step::Release;
    };
    if let Some((url, other)) = joiners(answers)
        .find_map(|(url, it)| Some((url, it.plan.as_ref().filter(|its| *its != plan)?)))
    {
        return wait_for_coordinator(url, other);
    }
    match statements
        .iter()
        .find(|(_, it)| it.plan.is_none() && !injected_bug!("bootstrap-without-promises"))
    {
        Some((url, _)) => Step::Wait(Reason::NoPromise((*url).clone())),
        None => Step::Bootstrap(plan.clone()),
    }
}

fn keep_promise(plan: &Plan, answers: &Answers) -> Step {
    let running = answers
        .iter()
        .filter_map(|(url, it)| Some((url, it.running()?)));
    let started = running.filter(|(_, it)| it.cluster.id == plan.cluster_id);
    let has_given_up = |(url, it): (&String, &Joiner)| {
        let is_empty = matches!(answers.get(url), Some(Answer::Starting(it)) if it.is_empty);
        let is_elsewhere = it
            .identity
            .is_some_and(|its| its.cluster_id != plan.cluster_id);
        it.name == plan.coordinator && it.plan.as_ref() != Some(plan) && (is_empty || is_elsewhere)
    };
    match started.min_by_key(|(_, it)| it.is_untouched) {
        Some((_, it)) if it.is_untouched => Step::Bootstrap(plan.clone()),
        // The ID may have been in use on a volume that is not mounted.
        Some((url, _)) => Step::Enter(url.clone()),
        None if joiners(answers).any(has_given_up) || injected_bug!("silence-ends-promise") => {
            Step::Release
        }
        None => wait_for_coordinator("this member", plan),
    }
}
