//! Which outdated pod is replaced next. Kubernetes replaces none by itself.

use ferrite_lifecycle::answer::{Answer, Running};

use crate::{Decision, Facts, Pod, Record, Stage, Step};

pub(crate) fn decide(facts: &Facts, is_lost: bool, decision: &mut Decision) {
    if !facts.is_template_released {
        decision.steps.push(Step::ReleaseTemplate);
        return;
    }
    // The init container sets such data aside.
    let replaced = &decision.record.replaced;
    let has_replaced_data = |pod: &Pod| pod.cluster_id().is_some_and(|it| replaced.contains(&it));
    let is_outdated = |at: usize, pod: &Pod| match at < facts.replicas {
        true => !pod.is_current || pod.is_stand_in || has_replaced_data(pod),
        false => !pod.is_current && pod.is_stand_in,
    };
    let outdated = || {
        facts
            .pods
            .iter()
            .filter(|(at, it)| !it.is_terminating && is_outdated(**at, it))
    };
    let view = facts.view();
    let has_spare_quorum =
        view.is_some_and(|view| sound_voters(facts, view) > view.cluster.voters().count() / 2);
    let useless = outdated().filter(|(_, it)| {
        is_lost || !may_vote(it) || (!it.serves && !it.is_ready && has_spare_quorum)
    });
    let (free, exposed): (Vec<_>, Vec<_>) =
        useless.partition(|(at, it)| !needs_trial(facts, &decision.record, **at, it));
    let trial = trial_pod(facts, &decision.record).or(free.first().map(|(at, _)| **at));
    decision
        .steps
        .extend(free.into_iter().map(|(at, _)| Step::Delete(*at)));
    let least_useful = exposed.into_iter().min_by_key(|(_, it)| {
        (
            !it.has_crashed,
            may_vote(it),
            it.answer.is_some(),
            it.stage == Stage::Running,
        )
    });
    match (least_useful, trial) {
        (Some((at, _)), None) => decision.steps.push(Step::Delete(*at)),
        (Some(_), Some(trial)) => decision.waits.push(format!(
            "no further pod gets the new template until it works in {}. Correct the values. If they are right, delete the other pods one at a time",
            facts.pod_name(trial)
        )),
        (None, _) => {}
    }

    let is_changing = decision
        .steps
        .iter()
        .any(|it| matches!(it, Step::Delete(_) | Step::Leave(_)));
    if let Some(view) = view.filter(|_| !is_changing)
        && can_lose_one(facts, view)
        // The leader goes last, so that the leadership moves once.
        && let Some((at, _)) = outdated().max_by_key(|(at, it)| (!it.is_leader, **at))
    {
        // A disruption budget refuses everything while a pod is not ready or not in the stateful set.
        let has_budget = facts.pods.values().all(|it| it.is_ready && !it.is_stand_in);
        decision.steps.push(if has_budget {
            Step::Evict(*at)
        } else {
            Step::Delete(*at)
        });
    }
}

/// A voter that has the newest template, or is about to get it.
fn trial_pod(facts: &Facts, record: &Record) -> Option<usize> {
    record.voters.range(..facts.replicas).copied().find(|at| {
        facts
            .pods
            .get(at)
            .is_none_or(|it| it.is_current || it.is_terminating)
    })
}

/// Whether a voter would lose a template that has worked, for one that has not come as far in any pod.
fn needs_trial(facts: &Facts, record: &Record, at: usize, pod: &Pod) -> bool {
    let runs_voter = pod.stage == Stage::Running && may_vote(pod);
    let proves = |other: &Pod| {
        other.is_current
            && other.running().is_some()
            && (!runs_voter || other.serves || !other.links.is_empty())
    };
    record.voters.contains(&at)
        && !pod.is_current
        && !record.unproven.contains(&pod.template)
        && !facts.pods.values().any(proves)
}

/// A silent member may vote whatever its kubelet has reported, because reports lag.
fn may_vote(pod: &Pod) -> bool {
    !matches!(pod.answer, Some(Answer::Starting(_)))
}

/// The number of voters that are healthy, and connected to each other.
fn sound_voters(facts: &Facts, view: &Running) -> usize {
    let healthy = |id| (facts.pods.values()).find(|it| it.is_healthy() && it.member_id == id);
    let voters = view.cluster.voters();
    let up = voters.filter(|it| facts.ordinal(it).is_none() || healthy(it.id).is_some());
    let sound = ferrite_diagnosis::connected(up.map(|it| it.id).collect(), |from, to| {
        healthy(*from).is_some_and(|pod| {
            pod.running().and_then(Running::role).is_some() && !pod.links.contains(to)
        })
    });
    sound.len()
}

/// All voters must be sound, also where the quorum needs fewer. So a bad template takes one member down, and no more.
fn can_lose_one(facts: &Facts, view: &Running) -> bool {
    let voters = view.cluster.voters().count();
    // A cluster of one or two is interrupted in any case, unless it grows first.
    let grows = voters < facts.replicas.min(3)
        && facts
            .pods
            .values()
            .filter_map(Pod::running)
            .all(|it| it.joiner.is_some());
    sound_voters(facts, view) == voters && !grows
}
