//! The faults, and what the operator does.

use ferrite_controller::preparation::{self, Preparation, Volume};
use ferrite_controller::{Controller, RecoveryOrder, Stage};
use ferrite_membership::ClusterId;

use crate::members::Cluster;
use crate::world::{Values, World};

#[derive(Clone, Copy)]
enum Fault {
    Crash,
    Hang,
    Unreachable,
    Deletion,
    VolumeLoss,
    VolumeReturn,
}

impl World {
    pub fn install(&mut self) {
        self.pods.clear();
        self.claims.clear();
        self.volumes.clear();
        self.executed_orders.clear();
        (self.record, self.has_begun) = (None, false);
        let mut values = Values {
            members: [1, 3, 3, 5][self.below(4)],
            ..Values::default()
        };
        (values.template.restores, values.template.is_broken) = (self.fails(30), self.fails(10));
        self.upgrade(|it| *it = values);
        self.released = self.values.template;
    }

    fn upgrade(&mut self, change: impl FnOnce(&mut Values)) {
        let mut values = self.values;
        change(&mut values);
        // The chart refuses this.
        if values
            .recovery
            .is_some_and(|it| it.survivor >= values.members)
        {
            return;
        }
        self.note(format!("{values:?}"));
        self.revisions.push(values);
        (self.values, self.controller, self.victim) = (values, Controller::default(), None);
    }

    pub fn disturb(&mut self) {
        if self.fails(30) {
            self.follow_advice_to_recover();
        }
        if self.status.iter().any(|it| it.contains("Remove the value")) && self.fails(30) {
            self.upgrade(|it| it.recovery = None);
        }
        // Independent faults rarely lead to a second recovery.
        if self.has_outages && self.status.is_empty() && self.fails(30) {
            let fault = [Fault::Crash, Fault::VolumeLoss][self.below(2)];
            (1..5).for_each(|at| self.hit(at, fault));
        }
        // Beginnings and recoveries are short, so they get more events.
        let is_critical = self
            .record
            .as_ref()
            .is_some_and(|it| it.recovery.is_some() || it.permit.is_some());
        if self.fails(if is_critical { 12 } else { 6 }) {
            self.change_values();
        }
        if self.fails(if is_critical { 20 } else { 12 }) {
            // One fault may hit several pods.
            use Fault::*;
            let faults = [
                Crash,
                Crash,
                Hang,
                Unreachable,
                Unreachable,
                Deletion,
                VolumeLoss,
                VolumeReturn,
            ];
            let fault = faults[self.below(faults.len())];
            let share = [25, 25, 60, 100][self.below(4)];
            for at in 0..5 {
                if self.fails(share) {
                    self.hit(at, fault);
                }
            }
        }
        // A new installation finds the claims, and no record.
        if !self.volumes.is_empty()
            && self.executed_orders.is_empty()
            && self.lost_volumes.is_empty()
            && self.fails(1)
        {
            self.note("the release is installed on its old claims");
            self.pods.clear();
            self.record = None;
            if self.volumes.range(1..).next().is_some() {
                self.delete_claim(0);
            }
            self.upgrade(|it| (it.members, it.recovery) = (1, None));
        }
        if self.status.is_empty() && self.fails(8) {
            self.restore_namespace();
        }
        if self.fails(2) {
            // Otherwise the process runs, and the API server refuses its requests.
            if self.fails(50) {
                self.controller = Controller::default();
            }
            self.controller_down_until = self.now + self.below(25) as u64;
            self.note(format!(
                "the controller is down until {}",
                self.controller_down_until
            ));
        }
    }

    /// The objects and the volumes of a whole cluster are saved one after another, and restored under another name.
    fn restore_namespace(&mut self) {
        let is_whole = |it: &Cluster| {
            let is_current = |at| {
                self.voter(at)
                    .is_some_and(|own| own.cluster.id == it.id && own.cluster.log_end == it.log_end)
            };
            it.voters.keys().copied().eq(0..self.values.members)
                && (0..self.values.members).all(is_current)
        };
        let Some(cluster) = self.serving().filter(is_whole) else {
            return;
        };
        self.pods.clear();
        self.claims.clear();
        self.lost_volumes.clear();
        self.volumes.retain(|at, _| cluster.voters.contains_key(at));
        self.saved_end = cluster.log_end;
        for at in 0..self.values.members {
            let (claim, later) = (self.new_id(), self.below(3) as u64);
            self.claims.insert(at, claim);
            let data = self.volumes.get_mut(&at).unwrap();
            data.is_unlisted = true;
            data.cluster.log_end += later;
            self.saved_end = self.saved_end.max(data.cluster.log_end);
        }
        self.controller = Controller::default();
        match self.fails(30) {
            true => {
                self.note("the namespace is restored without its record");
                // A new record does not know the orders of the source.
                self.executed_orders.clear();
                self.record = None;
            }
            false => self.note("the namespace is restored with its record"),
        }
        if self.fails(30) {
            let at = self.below(self.values.members);
            self.note(format!("etcd-{at} is missing from the backup"));
            self.delete_claim(at);
        }
    }

    fn hit(&mut self, at: usize, fault: Fault) {
        let until = self.now + self.below(25) as u64;
        let Some(pod) = self.pods.get_mut(&at) else {
            return;
        };
        let event = match fault {
            Fault::Crash => {
                (pod.stage, pod.task, pod.leader, pod.stalled_until) =
                    (Stage::Stopped, None, None, until);
                format!("crashed until {until}")
            }
            Fault::Hang => {
                pod.stalled_until = until;
                format!("hangs until {until}")
            }
            Fault::Unreachable => {
                pod.unreachable_until = until;
                format!("unreachable until {until}")
            }
            Fault::Deletion => {
                pod.is_terminating = true;
                "deleted".into()
            }
            Fault::VolumeLoss => {
                self.lost_volumes.extend(self.volumes.remove_entry(&at));
                return self.delete_claim(at);
            }
            Fault::VolumeReturn => {
                let Some(data) = self.lost_volumes.remove(&at) else {
                    return;
                };
                self.delete_claim(at);
                let claim = self.new_id();
                self.claims.insert(at, claim);
                self.volumes.insert(at, data);
                "the volume returns".into()
            }
        };
        self.note(format!("etcd-{at}: {event}"));
    }

    pub fn delete_claim(&mut self, at: usize) {
        self.note(format!("etcd-{at}: the claim is deleted"));
        self.pods.remove(&at);
        self.claims.remove(&at);
        self.volumes.remove(&at);
        // With the record and all volumes lost, a new cluster is right.
        let is_recorded = self
            .record
            .as_ref()
            .is_some_and(|it| it.cluster_id.is_some() || it.permit.is_some());
        if self.volumes.is_empty() && !is_recorded {
            self.has_begun = false;
            self.lost_volumes.clear();
        }
    }

    fn change_values(&mut self) {
        let (kind, version, members) = (
            self.below(11),
            self.now,
            [0, 1, 1, 2, 3, 3, 4, 5, 5][self.below(9)],
        );
        let order = RecoveryOrder {
            survivor: self.below(3),
            attempt: 1 + self.below(2) as u64,
        };
        let revision = self.below(self.revisions.len());
        let earlier = self.revisions[revision];
        self.upgrade(|it| match kind {
            0..=2 => it.members = members,
            3..=5 => (it.template.version, it.template.is_broken) = (version, kind == 5),
            6 => it.recovery = Some(order),
            7 | 8 => it.recovery = None,
            9 => it.template.restores ^= true,
            _ => *it = earlier,
        });
    }

    pub fn end_faults(&mut self) {
        self.note("the faults end");
        self.has_faults = false;
        self.upgrade(|it| (it.members, it.template.is_broken) = (it.members.max(1), false));
    }

    /// The number that follows this text in the status.
    fn advised(&self, text: &str) -> Option<usize> {
        let (_, rest) = self.status.iter().find_map(|it| it.split_once(text))?;
        rest.split(|it: char| !it.is_ascii_digit())
            .next()?
            .parse()
            .ok()
    }

    fn follow_advice_to_recover(&mut self) {
        let Some(survivor) = self.advised("recovery.survivor=etcd-") else {
            return;
        };
        let order = Some(RecoveryOrder {
            survivor,
            attempt: self.advised("recovery.attempt=").unwrap() as u64,
        });
        let members = self.advised("members=").unwrap_or(self.values.members);
        if self.values.recovery != order {
            self.upgrade(|it| (it.recovery, it.members) = (order, members));
        }
    }

    fn pod_with_foreign_volume(&self) -> Option<usize> {
        let record = self.record.as_ref()?;
        self.volumes.iter().find_map(|(at, it)| {
            let step = preparation::decide(
                record,
                *at,
                "",
                false,
                Volume::Used(Some(ClusterId(it.cluster.id))),
            );
            matches!(step, Preparation::Wait(reason) if reason.contains("another cluster"))
                .then_some(*at)
        })
    }

    /// Whether a restored namespace needs an order although it has all volumes, because the operator has changed the values.
    fn is_copy_for_operator(&self, cluster: &Cluster) -> bool {
        let is_past = |order| {
            self.record
                .as_ref()
                .is_some_and(|it| it.past_orders.contains(&order))
        };
        let has_values = cluster.voters.keys().copied().eq(0..self.values.members)
            && self.values.recovery.is_none_or(is_past);
        !has_values && self.volumes.values().any(|it| it.is_unlisted)
    }

    /// Does what the status, the logs that it names, or docs/recover/kubernetes.md say.
    pub fn follow_status(&mut self) {
        let says = |text| self.status.iter().any(|it| it.contains(text));
        let newest = self
            .volumes
            .values()
            .map(|it| &it.cluster)
            .max_by_key(|it| (it.id, it.log_end));
        let is_intact = newest.is_some_and(|it| {
            it.voters
                .iter()
                .all(|(at, id)| self.volumes.get(at).is_some_and(|it| it.id == *id))
                && !self.is_copy_for_operator(it)
        });
        assert!(
            !is_intact
                || self.pod_with_foreign_volume().is_some()
                || !(says("no quorum") || says("install it again")),
            "the status gives up a cluster that has all its volumes"
        );
        if says("install it again") {
            self.note("the operator installs again");
            self.install();
        } else if (says("recovers the") || says("Remove the value"))
            && self.values.recovery.is_some()
        {
            self.upgrade(|it| it.recovery = None);
        } else if let Some(members) = self
            .advised("at least --set members=")
            .filter(|it| *it > self.values.members)
        {
            self.upgrade(|it| it.members = members);
        } else if let Some(at) = self
            .pod_with_foreign_volume()
            .or(self.advised("delete the claim data-etcd-"))
            .or(self.advised("the other pods wait until etcd-"))
        {
            self.delete_claim(at);
        } else if self
            .advised("until it works in etcd-")
            .is_some_and(|at| self.voter(at).is_none())
        {
            // A pod without its data cannot prove the template.
            let newest = self.values.template;
            self.pods
                .values_mut()
                .for_each(|it| it.is_terminating |= it.template != newest);
        } else if let Some(cluster) = self.serving() {
            // A member with the data of another cluster states that as its reason.
            for at in self.pods.clone().into_keys() {
                if self
                    .volumes
                    .get(&at)
                    .is_some_and(|it| it.cluster.id != cluster.id)
                {
                    self.delete_claim(at);
                }
            }
        } else {
            self.follow_advice_to_recover();
        }
    }
}
