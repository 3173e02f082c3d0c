//! What Kubernetes and the members state in one round.

use std::collections::{BTreeMap, BTreeSet};

use ferrite_lifecycle::answer::{Answer, Running};
use ferrite_lifecycle::join::recovery::Holding;
use ferrite_membership::{ClusterId, Member};
use ferrite_proto::MemberId;
use serde::{Deserialize, Serialize};

/// An order to recover.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RecoveryOrder {
    /// The ordinal of the survivor.
    pub survivor: usize,
    /// Tells orders with the same survivor apart.
    pub attempt: u64,
}

impl RecoveryOrder {
    /// The attempt in an order of the controller. The chart's values begin at 1.
    pub(crate) const OWN_ATTEMPT: u64 = 0;

    /// Whether the controller has given the order, and not an operator.
    pub fn is_own(self) -> bool {
        self.attempt == Self::OWN_ATTEMPT
    }
}

/// The values of the chart that concern the controller.
#[derive(Debug, Clone, Default)]
pub struct Settings {
    /// The name of the stateful set.
    pub name: String,
    /// The `--cluster-size` of new pods.
    pub members: usize,
    /// The cluster begins with a restore.
    pub restores: bool,
    /// The order to recover.
    pub recovery: Option<RecoveryOrder>,
}

/// How far the kubelet has come with a pod.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Stage {
    /// No container runs.
    #[default]
    Stopped,
    /// The init container runs.
    Preparing,
    /// The init container has failed, and does not run.
    PreparationFailed,
    /// The member runs, or did so when the kubelet last reported.
    Running,
}

/// A pod and its member.
#[derive(Debug, Clone, Default)]
pub struct Pod {
    /// Its UID.
    pub uid: String,
    /// The revision of its template.
    pub template: String,
    /// It has the newest template.
    pub is_current: bool,
    /// The controller has created it.
    pub is_stand_in: bool,
    /// It was deleted.
    pub is_terminating: bool,
    /// Its node is in the preferred zone.
    pub is_in_leader_zone: bool,
    /// The report of its kubelet.
    pub stage: Stage,
    /// Its kubelet reports that the member has ended, and waits before the next start.
    pub has_crashed: bool,
    /// Its kubelet reports it as ready.
    pub is_ready: bool,
    /// The statement at its peer port.
    pub answer: Option<Answer>,
    /// The ID of the member, or 0.
    pub member_id: MemberId,
    /// The member knows a leader.
    pub has_leader: bool,
    /// The member leads.
    pub is_leader: bool,
    /// The member has served a linearizable read in this round.
    pub serves: bool,
    /// The members to which it is connected.
    pub links: BTreeSet<MemberId>,
    /// What the member or Kubernetes gives as the reason for a wait.
    pub reason: String,
}

impl Pod {
    pub(crate) fn running(&self) -> Option<&Running> {
        self.answer.as_ref()?.running()
    }

    /// The statement of a member that has a sound log and stays out of raft, as at an unlisted address.
    pub(crate) fn outside_raft(&self) -> Option<&Holding> {
        let answer = self.answer.as_ref()?;
        let holding = answer.holding().filter(|it| it.log.is_some());
        holding.filter(|_| matches!(answer, Answer::Starting(_)))
    }

    pub(crate) fn cluster_id(&self) -> Option<ClusterId> {
        let held = self.outside_raft().map(|it| it.identity.cluster_id);
        held.or(self.answer.as_ref()?.cluster_id())
    }

    /// Whether its member states that it has no log. One that asks for a new ID at an unlisted address still has its log.
    pub(crate) fn lacks_log(&self) -> bool {
        self.answer.as_ref().is_some_and(Answer::lacks_log) && self.outside_raft().is_none()
    }

    /// Whether clients get answers from it through the service.
    pub(crate) fn is_healthy(&self) -> bool {
        self.serves && self.is_ready && !self.is_terminating
    }
}

/// The facts of a round.
#[derive(Debug, Clone, Default)]
pub struct Facts {
    /// The values of the chart.
    pub settings: Settings,
    /// The number of pods that the stateful set asks for. With 0, the cluster pauses.
    pub replicas: usize,
    /// The revision of the newest template.
    pub template: String,
    /// New pods get the newest template.
    pub is_template_released: bool,
    /// The pods, by ordinal.
    pub pods: BTreeMap<usize, Pod>,
    /// The UIDs of the claims that have a volume and are not being deleted, by ordinal.
    pub claims: BTreeMap<usize, String>,
}

/// The ordinal of a member's pod in the stateful set `name`. A member outside that set has none.
pub fn ordinal(name: &str, member: &Member) -> Option<usize> {
    member.peer_urls.iter().find_map(|url| {
        let (number, domain) = url
            .split_once("://")?
            .1
            .strip_prefix(name)?
            .strip_prefix('-')?
            .split_once('.')?;
        domain.strip_prefix(name)?.strip_prefix("-peers.")?;
        number.parse().ok()
    })
}

impl Facts {
    pub(crate) fn pod_name(&self, ordinal: usize) -> String {
        format!("{}-{ordinal}", self.settings.name)
    }

    pub(crate) fn ordinal(&self, member: &Member) -> Option<usize> {
        ordinal(&self.settings.name, member)
    }

    /// The statement of the leader, or else of a follower. There is none while the pods are several clusters.
    pub(crate) fn view(&self) -> Option<&Running> {
        let led = || {
            self.pods
                .values()
                .filter(|it| it.has_leader && it.running().is_some())
        };
        let best = led().max_by_key(|it| it.is_leader)?.running()?;
        let is_one = led().filter(|it| it.is_leader).count() <= 1
            && led()
                .filter_map(Pod::running)
                .all(|it| it.agrees_with(best));
        is_one.then_some(best)
    }

    /// One line for each pod that is not as the chart describes it.
    pub(crate) fn troubles(&self) -> Vec<String> {
        let ordinals: BTreeSet<usize> = (0..self.replicas)
            .chain(self.pods.keys().copied())
            .collect();
        let trouble = |at| {
            let text = match self.pods.get(&at) {
                None => "does not exist".to_owned(),
                Some(it) if it.is_terminating => "is terminating".to_owned(),
                Some(_) if at >= self.replicas => "runs until it has left the cluster".to_owned(),
                Some(it) if matches!(it.stage, Stage::Preparing | Stage::PreparationFailed) => {
                    format!(
                        "is not ready: kubectl logs {} -c prepare",
                        self.pod_name(at)
                    )
                }
                Some(it) if !it.is_healthy() && it.reason.is_empty() => "is not ready".to_owned(),
                Some(it) if !it.is_healthy() => format!("is not ready: {}", it.reason),
                Some(it) if !it.is_current || it.is_stand_in => {
                    "is replaced when the cluster can do without it".to_owned()
                }
                Some(it) if it.is_leader && self.view().is_none() => {
                    "leads, and does not share its cluster with the other pods".to_owned()
                }
                Some(_) => return None,
            };
            Some(format!("{} {text}", self.pod_name(at)))
        };
        ordinals.into_iter().filter_map(trouble).collect()
    }
}
