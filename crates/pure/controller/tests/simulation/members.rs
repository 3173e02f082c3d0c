//! The members: elections, joins and orders. A leader replicates at once to all members that run.

use std::collections::{BTreeMap, BTreeSet};

use ferrite_controller::{RecoveryOrder, Stage};
use ferrite_lifecycle::orders::Orders;
use ferrite_membership::ClusterId;
use ferrite_proto::{LogIndex, MemberId};

use crate::world::World;

/// A cluster as one member knows it.
#[derive(Clone, Default)]
pub struct Cluster {
    pub id: u64,
    pub log_end: LogIndex,
    /// The IDs of the voters, by ordinal.
    pub voters: BTreeMap<usize, MemberId>,
    /// The IDs that have left, and need an admission.
    pub left: BTreeSet<MemberId>,
    pub orders: Orders,
    pub last_leader: usize,
}

/// A data directory.
#[derive(Clone)]
pub struct Data {
    pub id: MemberId,
    pub cluster: Cluster,
    /// The member has seen that a recovery has replaced its cluster.
    pub is_superseded: bool,
    /// Its log lists addresses in another namespace.
    pub is_unlisted: bool,
}

impl World {
    pub fn runs(&self, at: usize) -> bool {
        self.pods
            .get(&at)
            .is_some_and(|it| it.stage == Stage::Running && self.now >= it.stalled_until)
    }

    /// The data of a member that takes part in raft.
    pub fn voter(&self, at: usize) -> Option<&Data> {
        self.volumes.get(&at).filter(|it| {
            self.runs(at)
                && !it.is_superseded
                && !it.is_unlisted
                && it.cluster.voters.get(&at) == Some(&it.id)
        })
    }

    /// Whether the voters that `count` would elect a member with this state.
    pub fn has_quorum(&self, cluster: &Cluster, counts: impl Fn(usize) -> bool) -> bool {
        let votes = cluster.voters.iter().filter(|(at, id)| {
            self.voter(**at)
                .is_some_and(|it| it.id == **id && it.cluster.log_end <= cluster.log_end)
                && counts(**at)
        });
        votes.count() > cluster.voters.len() / 2
    }

    /// The state of the leader, with its ordinal in `last_leader`.
    pub fn serving(&self) -> Option<Cluster> {
        let states = self
            .pods
            .keys()
            .filter_map(|at| Some((*at, &self.voter(*at)?.cluster)));
        let electable: Vec<_> = states
            .filter(|(_, it)| self.has_quorum(it, |_| true))
            .collect();
        let (at, best) = *electable
            .iter()
            .max_by_key(|(at, it)| (it.log_end, it.last_leader == *at))?;
        assert!(
            electable.iter().all(|(_, it)| it.id == best.id),
            "two clusters serve"
        );
        Some(Cluster {
            last_leader: at,
            ..best.clone()
        })
    }

    pub fn commit(&mut self, mut cluster: Cluster) {
        cluster.log_end += 1;
        for at in self.running() {
            if let Some(data) = self
                .volumes
                .get_mut(&at)
                .filter(|it| it.cluster.id == cluster.id)
            {
                data.cluster = cluster.clone();
            }
        }
    }

    fn running(&self) -> Vec<usize> {
        self.pods
            .keys()
            .copied()
            .filter(|at| self.runs(*at))
            .collect()
    }

    pub fn run_members(&mut self) {
        let running = self.running();
        let stated = running.iter().filter_map(|at| self.volumes.get(at));
        let replaced: Vec<_> = stated
            .flat_map(|it| &it.cluster.orders.recovered_from)
            .copied()
            .collect();
        for (at, data) in &mut self.volumes {
            // A member that has a leader only reports a recovered cluster.
            data.is_superseded |= replaced.contains(&ClusterId(data.cluster.id))
                && running.contains(at)
                && self.pods[at].leader.is_none();
        }
        let mut serving = self.serving();
        if let Some(cluster) = &mut serving {
            self.join(cluster, &running);
            self.commit(cluster.clone());
        }
        for at in 0..5 {
            let own = self.voter(at).map(|it| it.cluster.id);
            if let Some(pod) = self.pods.get_mut(&at) {
                pod.leader = serving
                    .as_ref()
                    .filter(|it| Some(it.id) == own)
                    .map(|it| it.last_leader);
                pod.served_ticks = pod.leader.map_or(0, |_| pod.served_ticks + 1);
            }
        }
    }

    /// Lets one member enter. A single voter waits for two, unless the size is 2.
    fn join(&mut self, cluster: &mut Cluster, running: &[usize]) {
        let flags = running
            .iter()
            .filter(|at| self.voter(**at).is_some())
            .map(|at| self.pods[at].size);
        let size = cluster
            .orders
            .size
            .map(|it| it.voters)
            .or(flags.min())
            .unwrap();
        let may_enter = |at: &usize| {
            let is_free = self.volumes.get(at).is_none_or(|it| {
                it.cluster.id == cluster.id
                    && cluster.voters.get(at) != Some(&it.id)
                    && !cluster.left.contains(&it.id)
            });
            is_free && (cluster.voters.len() < size || cluster.voters.contains_key(at))
        };
        let waiting: Vec<usize> = running.iter().copied().filter(may_enter).collect();
        if waiting.len() > usize::from(cluster.voters.len() == 1 && size > 2) && !self.fails(30) {
            let (at, id) = (waiting[0], self.new_id());
            cluster.voters.insert(at, MemberId(id));
            self.write_volume(at, cluster);
            self.note(format!("etcd-{at} joins: {:?}", cluster.voters));
        }
    }

    fn write_volume(&mut self, at: usize, cluster: &Cluster) {
        self.volumes.insert(
            at,
            Data {
                id: cluster.voters[&at],
                cluster: cluster.clone(),
                is_superseded: false,
                is_unlisted: false,
            },
        );
    }

    pub fn leave(&mut self, id: MemberId) {
        let Some(mut cluster) = self.serving() else {
            return;
        };
        cluster.voters.retain(|_, it| *it != id);
        cluster.left.insert(id);
        if self.has_quorum(&cluster, |_| true) {
            self.note(format!("member {id} leaves: {:?}", cluster.voters));
            self.commit(cluster);
        }
    }

    pub fn init(&mut self) {
        let size = self.pods[&0].size;
        let is_complete = (0..size).all(|at| self.runs(at) && self.pods[&at].size == size);
        if size > 0 && is_complete && !self.volumes.keys().any(|at| self.runs(*at)) {
            self.begin("bootstrap", size);
        }
    }

    pub fn begin(&mut self, way: &str, size: usize) {
        let cluster = Cluster {
            id: self.new_id(),
            voters: (0..size).map(|at| (at, MemberId(self.new_id()))).collect(),
            ..Cluster::default()
        };
        self.note(format!("cluster {} begins by {way}", cluster.id));
        assert!(!self.has_begun, "a cluster begins twice");
        self.has_begun = true;
        (0..size).for_each(|at| self.write_volume(at, &cluster));
    }

    pub fn recover(&mut self, at: usize, order: RecoveryOrder) {
        let old = self.volumes[&at].cluster.clone();
        if order.is_own() {
            self.note(format!("etcd-{at} recovers by the controller's order"));
            assert!(
                self.volumes[&at].is_unlisted && old.log_end == self.saved_end,
                "the controller's own order loses writes"
            );
        }
        let cluster = Cluster {
            id: self.new_id(),
            voters: [(at, MemberId(self.new_id()))].into(),
            orders: old.orders.after_recovery(ClusterId(old.id)),
            ..Cluster::default()
        };
        self.note(format!("etcd-{at} recovers as cluster {}", cluster.id));
        assert!(
            self.executed_orders.insert(order) || order.is_own(),
            "an order recovers twice"
        );
        assert!(
            self.pods.values().all(|it| it.stage != Stage::Running),
            "a member runs during a recovery"
        );
        self.write_volume(at, &cluster);
    }

    pub fn check_settled(&self) {
        let cluster = self.serving().expect("no cluster serves");
        assert!(
            cluster.voters.keys().copied().eq(0..self.values.members),
            "the voters differ from the values"
        );
        assert!(self.pods.keys().eq(cluster.voters.keys()));
        assert!(
            self.pods
                .values()
                .all(|it| it.template == self.values.template
                    && it.leader.is_some()
                    && !it.is_stand_in)
        );
    }
}
