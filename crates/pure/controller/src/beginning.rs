//! When empty pods may form a cluster, by a bootstrap or by a restore.

use ferrite_lifecycle::answer::Answer;

use crate::{Decision, Facts, Permit, Pod, Stage, Step};

/// The way out if no volume has the cluster.
pub(crate) const WITHOUT_DATA: &str = "Bring the volumes back, or uninstall the release, delete its claims and install it again, with the values `restore` if there is a backup";

pub(crate) fn decide(facts: &Facts, decision: &mut Decision) {
    let (settings, record) = (&facts.settings, &mut decision.record);
    if record.cluster_id.is_some() {
        return;
    }
    let is_outside = |at| {
        facts
            .pods
            .get(&at)
            .filter(|it| it.is_current && !it.is_terminating)
            .is_some_and(|pod| match &pod.answer {
                Some(Answer::Starting(_)) => true,
                // The init container looks at the volume itself.
                _ => at == 0 && settings.restores && pod.stage == Stage::Preparing,
            })
    };
    let (Some(first), Some(claim)) = (facts.pods.get(&0), facts.claims.get(&0)) else {
        return;
    };
    if facts.replicas == 0 || !(0..facts.replicas).all(is_outside) {
        return;
    }
    if let Some((last, _)) = facts.claims.range(facts.replicas..).next_back() {
        let (name, members) = (facts.pod_name(*last), last + 1);
        decision.waits.push(format!(
            "no pod has a cluster, but the claim data-{name} may hold one. Run its pod with at least --set members={members}, or delete it"
        ));
        return;
    }
    let has_files = |pod: &Pod| matches!(&pod.answer, Some(Answer::Starting(it)) if !it.is_empty);
    if let Some((at, _)) = facts.pods.iter().find(|(_, it)| has_files(it)) {
        let name = facts.pod_name(*at);
        decision.waits.push(format!(
            "{name} has the files of a member, so no new cluster begins. If its log says that it cannot use them: {WITHOUT_DATA}"
        ));
        return;
    }
    if record.permit.as_ref().is_some_and(|it| it.claim != *claim) {
        decision.waits.push(format!(
            "all volumes are empty, and this release has begun a cluster before. {WITHOUT_DATA}"
        ));
        return;
    }
    record.permit = Some(Permit {
        claim: claim.clone(),
        pod: first.uid.clone(),
    });
    // A change of the size restarts no pod, but members bootstrap only with equal flags.
    let resized = facts.pods.iter().filter(|(_, it)| {
        !it.is_terminating
            && it
                .answer
                .as_ref()
                .and_then(Answer::joiner)
                .is_some_and(|it| it.size != settings.members)
    });
    decision
        .steps
        .extend(resized.map(|(at, _)| Step::Delete(*at)));
    if settings.restores {
        decision.waits.push(format!(
            "the restore runs: kubectl logs -l app={}-restore",
            settings.name
        ));
    } else if decision.steps.is_empty() {
        decision.steps.push(Step::Init);
    }
}
