//! The state of a run, the stateful set and the kubelets.

use std::collections::{BTreeMap, BTreeSet};

use ferrite_controller::preparation::{self, Preparation, Volume};
use ferrite_controller::{Controller, Record, RecoveryOrder, Stage};
use ferrite_membership::ClusterId;
use ferrite_proto::LogIndex;

use crate::members::Data;

/// A kubelet reports at least at this interval.
pub const LAG_TICKS: u64 = 4;

#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Template {
    pub version: u64,
    /// The member exits at its start.
    pub is_broken: bool,
    pub restores: bool,
}

#[derive(Debug, Clone, Copy, Default)]
pub struct Values {
    pub members: usize,
    pub recovery: Option<RecoveryOrder>,
    pub template: Template,
}

#[derive(Clone, Copy, Default)]
pub struct Pod {
    pub uid: u64,
    pub template: Template,
    pub is_stand_in: bool,
    pub is_terminating: bool,
    pub is_prepared: bool,
    /// The step that the init container executes in its next tick.
    pub task: Option<(Preparation, Option<RecoveryOrder>)>,
    pub stage: Stage,
    /// The `--cluster-size` of its process.
    pub size: usize,
    /// The ordinal of its leader.
    pub leader: Option<usize>,
    /// The number of ticks for which it has had a leader.
    pub served_ticks: u64,
    pub reported_stage: Stage,
    pub is_reported_ready: bool,
    pub stalled_until: u64,
    pub unreachable_until: u64,
}

#[derive(Default)]
pub struct World {
    random: u64,
    last_id: u64,
    pub now: u64,
    pub trace: Vec<String>,
    pub has_faults: bool,
    /// All pods but the first one often fail together.
    pub has_outages: bool,
    pub values: Values,
    pub revisions: Vec<Values>,
    /// The template from which the stateful set creates pods.
    pub released: Template,
    pub pods: BTreeMap<usize, Pod>,
    pub claims: BTreeMap<usize, u64>,
    /// The volumes that are not empty.
    pub volumes: BTreeMap<usize, Data>,
    pub lost_volumes: BTreeMap<usize, Data>,
    pub controller: Controller,
    pub controller_down_until: u64,
    pub record: Option<Record>,
    pub status: Vec<String>,
    /// The claims whose members the controller has heard since the last leader.
    pub heard: BTreeSet<u64>,
    pub has_begun: bool,
    /// The end of the newest log in the backup from which the namespace was restored.
    pub saved_end: LogIndex,
    pub executed_orders: BTreeSet<RecoveryOrder>,
    /// The healthy member that a broken template has taken since the last upgrade.
    pub victim: Option<usize>,
}

impl World {
    pub fn new(seed: u64) -> World {
        let mut world = World {
            random: seed,
            has_faults: true,
            has_outages: seed.is_multiple_of(2),
            ..World::default()
        };
        world.install();
        world
    }

    /// A random number, by SplitMix64.
    pub fn below(&mut self, limit: usize) -> usize {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let bits = (self.random ^ (self.random >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((bits ^ (bits >> 31)) % limit as u64) as usize
    }

    pub fn fails(&mut self, percent: usize) -> bool {
        self.has_faults && self.below(100) < percent
    }

    pub fn new_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    pub fn note(&mut self, event: impl std::fmt::Display) {
        self.trace.push(format!("{:4} {event}", self.now));
    }

    pub fn tick(&mut self) {
        self.now += 1;
        for at in 0..5 {
            match self.pods.get(&at) {
                Some(pod) => self.run_kubelet(at, *pod),
                None if at < self.values.members => self.create_pod(at, self.released, false),
                None => {}
            }
        }
        self.run_members();
        if self.serving().is_some() || self.record.is_none() {
            self.heard.clear();
        }
        if self.now >= self.controller_down_until {
            self.run_controller();
        }
    }

    pub fn create_pod(&mut self, at: usize, template: Template, is_stand_in: bool) {
        let uid = self.new_id();
        self.claims.entry(at).or_insert(uid);
        let mut pod = Pod {
            uid,
            template,
            is_stand_in,
            ..Pod::default()
        };
        if self.fails(5) {
            self.note(format!("etcd-{at}: the volume is late"));
            pod.stalled_until = self.now + 10;
        }
        self.pods.insert(at, pod);
    }

    fn run_kubelet(&mut self, at: usize, mut pod: Pod) {
        let is_surplus = at >= self.values.members;
        pod.is_terminating |= is_surplus && !pod.is_stand_in;
        if self.now >= pod.stalled_until && !self.fails(25) {
            if pod.is_terminating {
                // The hook before the stop.
                if is_surplus && self.values.members > 0 && pod.leader.is_some() && !self.fails(40)
                {
                    self.leave(self.volumes[&at].id);
                }
                self.pods.remove(&at);
                return self.note(format!("etcd-{at} ends"));
            } else if !pod.is_prepared {
                self.prepare(at, &mut pod);
            } else if pod.stage != Stage::Running && !pod.template.is_broken {
                (pod.stage, pod.size) = (Stage::Running, self.values.members);
                self.note(format!("etcd-{at} starts"));
            }
        }
        if (self.now + pod.uid).is_multiple_of(LAG_TICKS) || !self.fails(70) {
            (pod.reported_stage, pod.is_reported_ready) = (pod.stage, pod.leader.is_some());
        }
        self.pods.insert(at, pod);
    }

    /// The init container reads the record in one tick, and acts in a later one.
    fn prepare(&mut self, at: usize, pod: &mut Pod) {
        let cluster = self.volumes.get(&at).map(|it| it.cluster.id);
        let Some((task, order)) = pod.task.take() else {
            let record = self.record.clone().unwrap_or_default();
            let volume = cluster.map_or(Volume::Empty, |_| Volume::Used(cluster.map(ClusterId)));
            let task = preparation::decide(
                &record,
                at,
                &pod.uid.to_string(),
                pod.template.restores,
                volume,
            );
            (pod.stage, pod.task) = (
                Stage::Preparing,
                Some((task, record.recovery.map(|it| it.order))),
            );
            return;
        };
        match task {
            Preparation::Wait(_) => return,
            Preparation::Start => {}
            // Without the values, no job sends a database.
            Preparation::Restore if !self.values.template.restores => return,
            Preparation::Restore => self.begin("restore", 1),
            Preparation::Recover if cluster.is_none() || self.fails(40) => {
                pod.stage = Stage::PreparationFailed;
                pod.stalled_until = self.now + self.below(6) as u64;
                return self.note(format!("etcd-{at} fails to recover"));
            }
            Preparation::Recover => self.recover(at, order.unwrap()),
            Preparation::SetAside(id) => {
                self.volumes.remove(&at);
                self.note(format!("etcd-{at} sets aside cluster {id}"));
            }
        }
        (pod.stage, pod.is_prepared) = (Stage::Stopped, true);
    }
}
