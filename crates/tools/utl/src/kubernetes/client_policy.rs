//! Keeps an upgrade from closing the client port to other namespaces unnoticed. Helm refuses such an upgrade, but a rendered
//! manifest cannot.
//!
//! The network policy of the chart leaves a pod without the label open, and the template has the label. So replacing that pod would close it.

use ferrite_controller::{Decision, Step};

use super::observe::Objects;
use super::release::Release;

const LABEL: &str = "ferrite/client-policy";

/// Drops the steps that replace pods while a pod is open, and says how to go on.
pub fn keep_open_pods(release: &Release, objects: &Objects, decision: &mut Decision) {
    let mut pods = objects.pods.values();
    if pods.all(|it| it["metadata"]["labels"][LABEL] == "accepted") {
        return;
    }
    decision
        .steps
        .retain(|it| !matches!(it, Step::ReleaseTemplate | Step::Delete(_) | Step::Evict(_)));
    decision.waits.push(format!(
        "no pod is replaced, because that would cut off the clients in other namespaces. Set the value networkPolicy.clients, or \
         add those clients to the network policy {name} and run: kubectl -n {namespace} label pods -l app={name} {LABEL}=accepted",
        name = release.name,
        namespace = release.api.namespace,
    ));
}
