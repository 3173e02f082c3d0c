//! Makes the membership follow the number of pods.

use ferrite_lifecycle::answer::{Answer, Running};
use ferrite_lifecycle::join::departure::needed_admission;
use ferrite_lifecycle::join::permission::lacks_admission;

use crate::{Decision, Facts, Record, Step};

pub(crate) fn decide(facts: &Facts, is_lost: bool, decision: &mut Decision) {
    let voters = &decision.record.voters;
    let surplus = facts
        .pods
        .range(facts.replicas..)
        .filter(|(_, it)| it.is_stand_in && !it.is_terminating);
    let needless = surplus.filter(|(at, _)| facts.replicas == 0 || !voters.contains(at));
    decision
        .steps
        .extend(needless.map(|(at, _)| Step::Delete(*at)));
    if is_lost {
        decision
            .steps
            .extend(absent_voters(facts, &decision.record).map(Step::StandIn));
    }
    if let Some(view) = facts.view().filter(|_| facts.replicas > 0) {
        remove_surplus(facts, view, decision);
        admit_missing(facts, view, decision);
    }
}

/// The surplus voters that have a volume and no pod.
pub(crate) fn absent_voters(facts: &Facts, record: &Record) -> impl Iterator<Item = usize> {
    let surplus = record.voters.range(facts.replicas..).copied();
    surplus.filter(|at| facts.claims.contains_key(at) && !facts.pods.contains_key(at))
}

/// The leader refuses a removal that would cost the quorum. An unhealthy member goes first, because it may be the reason.
fn remove_surplus(facts: &Facts, view: &Running, decision: &mut Decision) {
    let members = view
        .cluster
        .members
        .values()
        .filter_map(|it| Some((facts.ordinal(it)?, it.id)));
    let surplus = members.filter(|(at, _)| *at >= facts.replicas);
    if let Some((at, id)) =
        surplus.max_by_key(|(at, _)| (!facts.pods.get(at).is_some_and(|it| it.serves), *at))
    {
        decision.steps.push(Step::Leave(id));
        decision
            .waits
            .push(format!("{} is still a member", facts.pod_name(at)));
    }
}

fn admit_missing(facts: &Facts, view: &Running, decision: &mut Decision) {
    let Some(joiner) = &view.joiner else { return };
    let mut flags = facts
        .pods
        .values()
        .filter_map(|it| Some(it.answer.as_ref()?.joiner()?.size));
    // Without an order, a member enters only with the flag of the others.
    let agreed = Some(joiner.size).filter(|size| flags.all(|it| it == *size));
    let size = joiner.orders.size.map(|it| it.voters).or(agreed);
    // The last voter cannot leave before another one has entered.
    let are_all_surplus = view
        .cluster
        .voters()
        .all(|it| facts.ordinal(it).is_some_and(|at| at >= facts.replicas));
    let wanted = facts.replicas.max(1 + usize::from(are_all_surplus));
    if size != Some(wanted) {
        decision.steps.push(Step::Resize(wanted));
        decision
            .waits
            .push(format!("the size of the cluster is to be {wanted}"));
    }
    let staying = facts
        .pods
        .range(..facts.replicas)
        .filter(|(_, it)| !it.is_terminating);
    for (at, pod) in staying {
        let Some(request) = pod.answer.as_ref().and_then(Answer::request) else {
            continue;
        };
        let (cluster, orders) = (&view.cluster, &joiner.orders);
        let former = needed_admission(cluster, orders, request);
        decision.steps.extend(former.map(Step::Admit));
        if joiner.requires_admission && lacks_admission(cluster, orders, request) {
            decision.steps.push(Step::AdmitPod(*at));
        }
    }
}
