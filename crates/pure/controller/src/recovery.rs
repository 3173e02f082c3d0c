//! The controller's side of a recovery. [`crate::preparation`] has that of the pods.

use ferrite_lifecycle::answer::{Answer, Answers};
use ferrite_lifecycle::join::recovery::Gathering;
use ferrite_membership::ClusterId;
use ferrite_proto::{LogIndex, Term};

use crate::beginning::WITHOUT_DATA;
use crate::size::absent_voters;
use crate::{Decision, Facts, Phase, Pod, Record, Recovery, RecoveryOrder, Stage, StatedLog, Step};

/// Returns whether a recovery is under way, during which nothing else is decided.
pub(crate) fn decide(facts: &Facts, is_lost: bool, decision: &mut Decision) -> bool {
    match decision.record.recovery.take() {
        Some(recovery) => {
            decision.record.recovery =
                advance(facts, &recovery, decision).map(|phase| Recovery { phase, ..recovery });
        }
        None => take_order(facts, is_lost, decision),
    }
    decision.record.recovery.is_some()
}

/// The position of a pod's log, if its member states one of this cluster.
fn log_end(pod: &Pod, cluster_id: Option<ClusterId>) -> Option<(Term, LogIndex)> {
    let end = match pod.running() {
        Some(running) => running.role().map(|it| it.log_end).unwrap_or_default(),
        None => pod.outside_raft()?.log.as_ref()?.end,
    };
    (pod.cluster_id() == cluster_id).then_some(end)
}

/// The order for a restored namespace, where all pods are at unlisted addresses.
///
/// A majority is not enough there: volumes that were saved one after another are outdated copies, and any of them may be the newest.
fn own_order(facts: &Facts, record: &Record) -> Option<RecoveryOrder> {
    let ordinals = (0..facts.replicas)
        .chain(record.voters.iter().copied())
        .chain(facts.pods.keys().copied());
    let mut answers = Answers::new();
    for at in ordinals {
        let pod = facts.pods.get(&at)?;
        // With a promise, an operator runs `etcdutl recover`.
        let is_waiting = pod.outside_raft()?.promise.is_none();
        if !is_waiting || pod.cluster_id() != record.cluster_id || !facts.claims.contains_key(&at) {
            return None;
        }
        let answer = pod.answer.as_ref()?;
        answers.insert(answer.joiner()?.peer_urls.first()?.clone(), answer.clone());
    }
    let gathering = Gathering::new(answers.values().next()?.joiner()?, false, &answers);
    let proposal = gathering.and_then(|it| it.propose()).ok()?;
    let (all, best) = (&proposal.participants, &proposal.survivor);
    let mut voters = best.log.as_ref()?.voters.iter();
    let is_whole = all.len() == answers.len() && voters.all(|id| all.iter().any(|it| it.id == *id));
    let is_best = |pod: &Pod| {
        let joiner = pod.answer.as_ref().and_then(Answer::joiner);
        joiner.is_some_and(|it| it.peer_urls == best.peer_urls)
    };
    let (survivor, _) = (facts.pods.range(..facts.replicas)).find(|(_, it)| is_best(it))?;
    (is_whole && proposal.loss.is_none()).then_some(RecoveryOrder {
        survivor: *survivor,
        attempt: RecoveryOrder::OWN_ATTEMPT,
    })
}

/// The operator's order, unless it was taken or rejected.
fn new_order(facts: &Facts, record: &Record) -> Option<RecoveryOrder> {
    let order = facts.settings.recovery;
    order.filter(|it| !record.past_orders.contains(it))
}

/// A log is forgotten only with its claim, or when its member states that it lacks it.
fn note_logs(facts: &Facts, record: &mut Record) {
    record.logs.retain(|at, it| {
        facts.claims.get(at) == Some(&it.claim) && !facts.pods.get(at).is_some_and(Pod::lacks_log)
    });
    record.logs.extend(facts.pods.iter().filter_map(|(at, it)| {
        let (claim, end) = (
            facts.claims.get(at)?.clone(),
            log_end(it, record.cluster_id)?,
        );
        Some((*at, StatedLog { claim, end }))
    }));
}

fn take_order(facts: &Facts, is_lost: bool, decision: &mut Decision) {
    let record = &mut decision.record;
    let order = new_order(facts, record);
    if facts.pods.values().any(|it| it.has_leader) {
        // The order must not wait for a later outage.
        record.past_orders.extend(order);
        record.logs.clear();
        return;
    }
    note_logs(facts, record);
    // A surplus voter may restore the quorum, so its stand-in comes first.
    if !is_lost || absent_voters(facts, record).next().is_some() {
        return;
    }
    let named = facts.settings.recovery.map(|it| it.survivor);
    let survivors = facts
        .pods
        .iter()
        .filter(|(at, _)| facts.claims.contains_key(at))
        .filter_map(|(at, it)| Some((log_end(it, record.cluster_id)?, named == Some(*at), *at)));
    let Some((end, _, best)) = survivors.max() else {
        let have_all_stated = (0..facts.replicas).all(|at| facts.pods.contains_key(&at))
            && facts
                .pods
                .values()
                .all(|it| it.lacks_log() || it.running().is_some() || it.outside_raft().is_some());
        if have_all_stated && record.cluster_id.is_some() {
            decision.waits.push(format!("no pod has the data of a voter, and this release has begun a cluster before. {WITHOUT_DATA}"));
        }
        return;
    };
    if let Some((at, _)) = record.logs.iter().find(|(_, it)| it.end > end) {
        let name = facts.pod_name(*at);
        decision.waits.push(format!(
            "there is no leader, and {name} has the newest log but does not answer. To give its writes up, delete the claim data-{name}"
        ));
        return;
    }
    let taken = match order {
        Some(it) => (it.survivor == best && best < facts.replicas).then_some(it),
        None => own_order(facts, record),
    };
    if let Some(taken) = taken {
        record.past_orders.extend(order);
        record.is_confirmed = true;
        record.recovery = Some(Recovery {
            order: taken,
            phase: Phase::Announced,
        });
        return;
    }
    let (name, values) = (facts.pod_name(best), values_for(facts, record, best));
    decision.waits.push(format!(
        "the cluster has no quorum, and {name} has the newest log in reach. If the other members cannot return, upgrade the release with --set {values}"
    ));
}

/// Whether a template has started in no pod. It may be the cause of the outage, and a recovery gives the newest one to all pods.
pub(crate) fn suspects_template(facts: &Facts, record: &Record) -> bool {
    record.unproven.iter().any(|template| {
        let pods = || facts.pods.values().filter(|it| it.template == *template);
        (*template == facts.template || pods().next().is_some())
            && pods().all(|it| it.answer.is_none())
    })
}

/// The values that give a new order. The chart refuses a survivor outside the stateful set.
fn values_for(facts: &Facts, record: &Record, survivor: usize) -> String {
    let orders = (1..).map(|attempt| RecoveryOrder { survivor, attempt });
    let past = orders.take_while(|it| record.past_orders.contains(it));
    let (name, attempt) = (facts.pod_name(survivor), past.count() + 1);
    let values = format!("recovery.survivor={name},recovery.attempt={attempt}");
    match survivor < facts.replicas {
        true => values,
        false => format!("{values},members={}", survivor + 1),
    }
}

/// The status while the survivor recovers its data directory.
fn describe(facts: &Facts, record: &Record, order: RecoveryOrder, has_failed: bool) -> String {
    let name = facts.pod_name(order.survivor);
    let logs = format!("kubectl logs {name} -c prepare");
    if !has_failed {
        return format!("{name} recovers the cluster: {logs}");
    } else if !order.is_own() {
        return format!(
            "{name} cannot recover the cluster. Remove the value or name another survivor: {logs}"
        );
    }
    let next = (record.logs.iter()).max_by_key(|(at, it)| (**at != order.survivor, it.end));
    let values = values_for(facts, record, next.map_or(order.survivor, |(at, _)| *at));
    format!(
        "{name} cannot recover the cluster: {logs}. To withdraw this recovery, upgrade the release with --set {values}"
    )
}

/// Returns the next phase, or `None` if the recovery is given up.
fn advance(facts: &Facts, recovery: &Recovery, decision: &mut Decision) -> Option<Phase> {
    let (survivor, name) = (
        facts.pods.get(&recovery.order.survivor),
        facts.pod_name(recovery.order.survivor),
    );
    let is_ordered = match recovery.order.is_own() {
        // An operator withdraws the controller's order by another one, or by a size without the survivor.
        true => {
            new_order(facts, &decision.record).is_none() && recovery.order.survivor < facts.replicas
        }
        false => facts.settings.recovery == Some(recovery.order),
    };
    let is_needed = is_ordered && !facts.pods.values().any(|it| it.has_leader);
    let earlier = match &recovery.phase {
        Phase::Recovering if !is_ordered => return Some(Phase::Withdrawn),
        Phase::Recovering => {
            let has_failed = survivor.is_some_and(|it| it.stage == Stage::PreparationFailed);
            let wait = describe(facts, &decision.record, recovery.order, has_failed);
            decision.waits.push(wait);
            None
        }
        Phase::Withdrawn => {
            // A report of the kubelet proves nothing, because a later attempt may have succeeded.
            if survivor
                .is_some_and(|it| it.lacks_log() || it.cluster_id() == decision.record.cluster_id)
            {
                return None;
            }
            let members = recovery.order.survivor + 1;
            decision.waits.push(format!("the recovery is withdrawn, and the other pods wait until {name} states whether it has recovered. That needs at least --set members={members}. If its volume is the obstacle, delete its claim and its pod"));
            None
        }
        _ if !is_needed => return None,
        Phase::Announced if facts.is_template_released => {
            return Some(Phase::Stopping(
                facts.pods.values().map(|it| it.uid.clone()).collect(),
            ));
        }
        Phase::Announced => None,
        Phase::Stopping(uids) => Some(uids),
    };
    let must_end = |pod: &Pod| !pod.is_current || earlier.is_some_and(|it| it.contains(&pod.uid));
    if earlier.is_some() {
        if !facts.pods.values().any(must_end) {
            return Some(Phase::Recovering);
        }
        decision.waits.push("the recovery waits until all pods have ended. If the node of one is switched off for good, run kubectl delete pod --force".into());
    }
    match facts.is_template_released {
        false => decision.steps.push(Step::ReleaseTemplate),
        true => {
            let ending = facts
                .pods
                .iter()
                .filter(|(_, it)| !it.is_terminating && must_end(it));
            decision
                .steps
                .extend(ending.map(|(at, _)| Step::Delete(*at)));
        }
    }
    Some(recovery.phase.clone())
}
