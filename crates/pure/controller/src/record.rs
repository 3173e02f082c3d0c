//! What must outlive the volumes. The controller keeps it in a config map, which Helm does not manage.

use std::collections::{BTreeMap, BTreeSet};

use ferrite_membership::ClusterId;
use ferrite_proto::{LogIndex, Term};
use serde::{Deserialize, Serialize};

use crate::facts::{Facts, RecoveryOrder};

/// The record of a release.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Record {
    /// The ID of the cluster, once a member has stated one.
    pub cluster_id: Option<ClusterId>,
    /// A leader or an order to recover has confirmed that ID. Before, it may come from an outdated volume.
    pub is_confirmed: bool,
    /// The ordinals of its voters. Without a leader, these are all that any member has listed since the last one.
    pub voters: BTreeSet<usize>,
    /// Where the cluster may begin, until it has an ID.
    pub permit: Option<Permit>,
    /// What the pods have stated since the quorum was lost, by ordinal. A pod that restarts is silent, and still has its log.
    pub logs: BTreeMap<usize, StatedLog>,
    /// The recovery that is under way.
    pub recovery: Option<Recovery>,
    /// The operator's orders that were taken or rejected.
    pub past_orders: BTreeSet<RecoveryOrder>,
    /// The IDs of the clusters that recoveries have replaced.
    pub replaced: BTreeSet<ClusterId>,
    /// The revisions of the templates with which no member has served.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub unproven: BTreeSet<String>,
}

/// The log on a volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StatedLog {
    /// The UID of the claim.
    pub claim: String,
    /// The term and the index of its end.
    pub end: (Term, LogIndex),
}

/// The permit to bootstrap or to restore.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Permit {
    /// The UID of the first pod's claim. It never changes.
    pub claim: String,
    /// The UID of the pod that uses this claim.
    pub pod: String,
}

/// A recovery of the cluster that the record names.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recovery {
    /// Its order.
    pub order: RecoveryOrder,
    /// Its progress.
    pub phase: Phase,
}

/// The progress of a recovery.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Phase {
    /// New pods wait in their init container.
    Announced,
    /// The pods with these UIDs may not have seen that, and must end.
    Stopping(BTreeSet<String>),
    /// The survivor recovers its data directory.
    Recovering,
    /// The order was withdrawn, perhaps too late. Only the survivor starts, and states which cluster it has.
    Withdrawn,
}

impl Record {
    /// Notes a template before a pod gets it, until a member serves with it or the rollout is complete.
    pub(crate) fn note_templates(&mut self, facts: &Facts) {
        for pod in facts.pods.values().filter(|it| it.serves) {
            self.unproven.remove(&pod.template);
        }
        if facts.troubles().is_empty() {
            self.unproven.clear();
        }
        if !facts.pods.is_empty() && !facts.pods.values().any(|it| it.is_current) {
            self.unproven.insert(facts.template.clone());
        }
    }

    /// Notes the cluster and its voters.
    pub(crate) fn learn(&mut self, facts: &Facts) {
        let mut stated = facts.pods.values().filter_map(|it| it.cluster_id());
        self.cluster_id = self.cluster_id.or_else(|| stated.next());
        let running = facts.pods.values().filter_map(|it| it.running());
        let listed = running
            .filter(|it| Some(it.cluster.id) == self.cluster_id)
            .flat_map(|it| it.cluster.voters());
        self.voters
            .extend(listed.filter_map(|it| facts.ordinal(it)));
        if let Some(view) = facts
            .view()
            .filter(|it| !self.replaced.contains(&it.cluster.id))
        {
            // A new record learns the earlier recoveries here too.
            self.replaced
                .extend(view.joiner.iter().flat_map(|it| &it.orders.recovered_from));
            let old = self.cluster_id.replace(view.cluster.id);
            self.recovery
                .take_if(|_| old.is_some_and(|it| self.replaced.contains(&it)));
            self.is_confirmed = true;
            self.voters = view
                .cluster
                .voters()
                .filter_map(|it| facts.ordinal(it))
                .collect();
        }
        self.permit.take_if(|_| self.cluster_id.is_some());
    }
}
