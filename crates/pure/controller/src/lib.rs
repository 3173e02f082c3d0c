//! Decides what the controller of the Helm chart does. The folder `kubernetes` of `etcdutl` gathers the facts and executes the steps.
//!
//! The members have `--join`, and heal by themselves. The controller gives the orders that an operator would give.
//!
//! # Why this is safe
//!
//! 1. **The record comes first.** A round that changes the [`Record`] takes no step. The write fails if another controller has written.
//! 2. **A cluster begins once.** The permit needs all volumes to be empty, names one, and ends when any member has stated a cluster.
//!    No pod starts on the volume of another cluster.
//! 3. **A recovery names a cluster ID**, which it ends. It begins when every earlier pod is gone, and its order is never taken again.
//!    The controller gives the order itself only if all pods stay out of raft, and state the sound logs of all voters.
//! 4. **Silence permits nothing.** A member that may vote is stopped only if the others state that they can do without it, or if
//!    the kubelets report too that no member serves.
//! 5. **A template is tried in one pod.** No further voter loses a template that has worked, until a member runs with the new one.

mod beginning;
mod facts;
pub mod preparation;
mod record;
mod recovery;
mod rollout;
mod size;

use std::time::Duration;

use ferrite_proto::MemberId;

pub use facts::{Facts, Pod, RecoveryOrder, Settings, Stage, ordinal};
pub use record::{Permit, Phase, Record, Recovery, StatedLog};

/// A state counts as lasting after this time. An election, or the restart of a pod, takes less.
pub const LASTING: Duration = Duration::from_secs(15);

/// After this time without a round, the cluster may have recovered unobserved. Rounds are at most 10 seconds apart, and one may fail.
const GAP_MAX: Duration = Duration::from_secs(30);

/// One action. A number is the ordinal of a pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Let Kubernetes create pods from the newest template.
    ReleaseTemplate,
    /// Delete a pod.
    Delete(usize),
    /// Delete a pod if the disruption budget allows it.
    Evict(usize),
    /// Run a surplus voter whose pod has ended before it could leave.
    StandIn(usize),
    /// `cluster init` at the first pod.
    Init,
    /// `cluster resize`.
    Resize(usize),
    /// `member leave` for this ID.
    Leave(MemberId),
    /// `member admit` for this name or ID.
    Admit(String),
    /// `member admit` for the peer URL that the chart gives this pod.
    AdmitPod(usize),
    /// `move-leader` at this pod, to the member with this ID.
    MoveLeader(usize, MemberId),
}

/// The result of a round.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Decision {
    /// The record to store.
    pub record: Record,
    /// The steps. None depends on the success of another.
    pub steps: Vec<Step>,
    /// What keeps the cluster from being as the chart describes it.
    pub waits: Vec<String>,
}

/// What a controller remembers between rounds. A new process only waits longer.
#[derive(Debug, Default)]
pub struct Controller {
    decided_at: Duration,
    down_since: Option<Duration>,
    /// The cluster is down, and no template explains that.
    stuck_since: Option<Duration>,
    settled_since: Option<Duration>,
}

/// Notes whether a state holds, and returns whether it lasts.
fn lasts(since: &mut Option<Duration>, holds: bool, now: Duration) -> bool {
    *since = holds.then(|| since.unwrap_or(now));
    since.is_some_and(|since| now.saturating_sub(since) >= LASTING)
}

impl Controller {
    /// Decides a round. The `stored` record was read before the facts, and is `None` if there is none.
    pub fn decide(&mut self, facts: &Facts, stored: Option<&Record>, now: Duration) -> Decision {
        if now.saturating_sub(std::mem::replace(&mut self.decided_at, now)) > GAP_MAX {
            (self.down_since, self.stuck_since, self.settled_since) = (None, None, None);
        }
        let is_down =
            facts.replicas > 0 && !facts.pods.values().any(|it| it.has_leader || it.is_ready);
        let is_lost = lasts(&mut self.down_since, is_down, now);
        // An order that is older than the record may be left over from an earlier installation.
        let first = || Record {
            past_orders: facts.settings.recovery.into_iter().collect(),
            ..Record::default()
        };
        let mut decision = Decision {
            record: stored.cloned().unwrap_or_else(first),
            ..Decision::default()
        };
        decision.record.learn(facts);
        decision.record.note_templates(facts);
        let suspects_template = recovery::suspects_template(facts, &decision.record);
        if is_lost && suspects_template && decision.record.cluster_id.is_some() {
            decision.waits.push("there is no leader, and no member has started with a new template. If this lasts, correct the values or roll back. No recovery begins until then".into());
        }
        let needs_recovery = lasts(&mut self.stuck_since, is_down && !suspects_template, now);
        if !recovery::decide(facts, needs_recovery, &mut decision) {
            beginning::decide(facts, &mut decision);
            size::decide(facts, is_lost, &mut decision);
            rollout::decide(facts, is_lost, &mut decision);
        }
        decision.waits.extend(facts.troubles());
        if lasts(&mut self.settled_since, decision.waits.is_empty(), now) {
            decision.steps.extend(place_leader(facts));
        }
        if stored != Some(&decision.record) {
            decision.steps.clear();
        }
        decision
    }
}

fn place_leader(facts: &Facts) -> Option<Step> {
    let (at, _) = facts
        .pods
        .iter()
        .find(|(_, it)| it.is_leader && !it.is_in_leader_zone)?;
    let to = facts.pods.values().find(|it| it.is_in_leader_zone)?;
    Some(Step::MoveLeader(*at, to.member_id))
}
