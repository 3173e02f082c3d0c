//! Runs members with `--join` through a series of operations. During each one, members are killed, also at each change of the
//! membership, cut off, or have a failing disk. The checkers of [`super`] apply, and these:
//!
//! - Orders to bootstrap give one cluster, and late volumes give none.
//! - No member that has left returns without an order, and no voter is admitted beyond the size.
//! - After each operation the cluster ends whole by itself.

use std::collections::BTreeSet;

use ferrite_lifecycle::join::departure;
use ferrite_lifecycle::orders::Orders;
use ferrite_membership::{Cluster, ClusterId};
use ferrite_node::config::JoinConfig;
use ferrite_proto::LogIndex;

use super::{FOR_EVER, Outcome, Site};
use crate::host::at_once;
use crate::member::name;

pub(super) const MACHINES: usize = 5;
const OPERATIONS: usize = 4;

/// What the operator has ordered.
#[derive(Default)]
pub(super) struct Ordered {
    pub(super) size: usize,
    /// The machine that has left.
    left: Option<usize>,
    /// The number of addresses that were given out.
    pub(super) addresses: usize,
    /// The machines of a drill reach only each other.
    pub(super) has_firewall: bool,
}

impl Site {
    pub(super) fn run_joins(&mut self) -> Outcome {
        (self.ordered.size, self.ordered.addresses) = (self.founders, MACHINES);
        for at in 0..MACHINES {
            self.add_machine()?;
            let config = &mut self.members[at].config;
            (config.new_cluster, config.max_learners) = (false, 1);
            config.join = Some(JoinConfig {
                seeds: Vec::new(),
                size: self.founders,
                auto_init: false,
                replaces_lost_id: true,
                has_peer_certificates: false,
            });
        }
        self.init()?;
        let kinds = self.rng.subset(22);
        for _ in 0..OPERATIONS {
            let (at, before) = (self.rng.below(MACHINES), self.voters());
            match self.rng.one_of(&kinds) {
                0 | 1 => self.resize()?,
                2 | 3 if before > 1 => self.leave(at)?,
                4 | 5 if before > 2 => self.lose(at)?,
                6 | 7 if before > 1 => self.clone_voter(at)?,
                8 | 16 => self.update(at)?,
                9 => self.hide_all_volumes()?,
                10 => self.recover()?,
                11 | 12 => self.drill()?,
                13 => self.rehearse()?,
                14 if before > 2 => self.crash_repeatedly(at)?,
                15 | 17 if before == 1 => self.roll_back()?,
                17 if before > 1 => self.lose_quorum()?,
                18 | 19 if before > 1 => self.recover_in_haste()?,
                _ => self.move_machines(at)?,
            }
            self.disturb()?;
            self.become_whole("an operation")?;
            self.leader()
                .map_or(Ok(()), |(at, _)| self.check_keys(at))?;
            if self.voters() > before.max(self.ordered.size) {
                return Err("a voter was admitted beyond the size".into());
            }
        }
        Ok(())
    }

    /// The leader with the highest term, and its membership.
    pub(super) fn leader(&self) -> Option<(usize, &Cluster)> {
        let running = (0..MACHINES).filter_map(|at| Some((at, self.running(at)?)));
        let leaders = running.filter(|(_, it)| it.stages.raft.leadership().is_leader);
        leaders
            .max_by_key(|(_, it)| it.stages.raft.leadership().term)
            .map(|(at, it)| (at, it.cluster()))
    }

    pub(super) fn voters(&self) -> usize {
        self.leader().map_or(0, |(_, it)| it.voters().count())
    }

    pub(super) fn is_on(&self, at: usize) -> bool {
        self.machines[at].down_until < FOR_EVER
    }

    pub(super) fn is_listed(&self, at: usize) -> bool {
        let member = &self.members[at];
        self.leader()
            .and_then(|(_, it)| it.member(member.id))
            .is_some_and(|it| it.peer_urls == member.config.peer_urls)
    }

    /// The machines whose members run at their listed addresses.
    pub(super) fn listed_machines(&self) -> Vec<usize> {
        Vec::from_iter(
            (0..MACHINES).filter(|at| self.running(*at).is_some() && self.is_listed(*at)),
        )
    }

    /// Whether as many voters as possible serve at their URLs, and no other process runs.
    pub(super) fn has_all_voters(&self) -> bool {
        let Some((_, cluster)) = self.leader() else {
            return false;
        };
        let running = || (0..MACHINES).filter_map(|at| Some((at, self.running(at)?)));
        let serving = running().filter(|(at, it)| {
            self.machines[*at].serves
                && self.is_listed(*at)
                && it.cluster().members == cluster.members
        });
        let available =
            (0..MACHINES).filter(|at| self.is_on(*at) && self.ordered.left != Some(*at));
        let is_calm = self
            .machines
            .iter()
            .all(|it| it.cut_until.max(it.disk_fails_until) < self.tick);
        let is_applied = |it: &crate::member::Running| {
            it.stages.apply.applier().progress().index == it.stages.raft.leadership().last_index
        };
        is_calm
            && serving.count() == cluster.members.len()
            && cluster.learners().count() == 0
            && cluster.members.len() >= available.count().min(self.ordered.size)
            && running().all(|(at, it)| self.is_listed(at) && is_applied(it))
    }

    /// Runs for a while with faults that lose no disk.
    pub(super) fn disturb(&mut self) -> Outcome {
        let (chance, mut known) = ([0, 30, 80][self.rng.below(3)], None);
        for _ in 0..self.rng.range(30, 150) {
            let members = self.leader().map(|(_, it)| it.members.clone());
            let has_changed = members.is_some() && std::mem::replace(&mut known, members) != known;
            if self.rng.per_mille(if has_changed { 500 } else { chance }) {
                self.strike();
            }
            self.step()?;
        }
        Ok(())
    }

    fn clusters(&self) -> BTreeSet<ClusterId> {
        (0..MACHINES)
            .filter_map(|at| Some(self.running(at)?.cluster().id))
            .collect()
    }

    fn init(&mut self) -> Outcome {
        // Two orders on both sides of a partition give two clusters if there are machines for both.
        for _ in 0..if self.founders * 2 > MACHINES { 3 } else { 1 } {
            let at = self.rng.below(MACHINES);
            self.note(at, "orders to bootstrap");
            self.members[at]
                .config
                .join
                .iter_mut()
                .for_each(|it| it.auto_init = true);
        }
        self.disturb()?;
        self.become_whole("the order to bootstrap")?;
        let flags = self
            .members
            .iter_mut()
            .filter_map(|it| it.config.join.as_mut());
        flags.for_each(|it| it.auto_init = false);
        Ok(())
    }

    /// Stores an order on a bare majority.
    pub(super) fn give(&mut self, change: impl FnOnce(&mut Orders)) -> Outcome {
        let mut voters = self.listed_machines();
        let mut orders = self.with_ports(voters[0], |site, ports| {
            at_once(
                site.members[voters[0]]
                    .supervisor
                    .newest_orders(&ports.host(voters[0])),
            )
        });
        change(&mut orders);
        voters.truncate(voters.len() / 2 + 1);
        let stored = voters.into_iter().try_for_each(|at| {
            self.with_ports(at, |site, ports| {
                at_once(
                    site.members[at]
                        .supervisor
                        .store_orders(&ports.host(at), &orders),
                )
            })
        });
        stored.map_err(|error| error.to_string())
    }

    fn resize(&mut self) -> Outcome {
        let size = 1 + self.rng.below(MACHINES);
        self.note(size, "clusters resized");
        self.ordered.size = size;
        self.give(|orders| orders.resize(size, LogIndex::ZERO))
    }

    fn leave(&mut self, at: usize) -> Outcome {
        let id = self.members[at].id;
        if self.running(at).is_none() {
            return Ok(());
        }
        self.note(at, "members that left");
        self.ordered.left = Some(at);
        while !self.leader().is_some_and(|(_, it)| it.is_removed(id)) {
            let leader = self
                .leader()
                .ok_or("the leader of a whole cluster has gone")?
                .0;
            self.with_ports(leader, |_, ports| ports.host(leader).leave(id));
            self.disturb()?;
            self.become_whole("an order to leave")?;
        }
        if self.rng.per_mille(500) {
            self.mount(at, None);
        }
        self.disturb()?;
        self.become_whole("a member has left")?;
        let ids = self
            .leader()
            .and_then(|(_, it)| departure::find(it, &name(at)).ok())
            .unwrap_or_default();
        if !ids.contains(&id) {
            // The member was replaced as dead before it could leave.
            let has_left = self
                .leader()
                .is_some_and(|(_, it)| it.successors.get(&id).is_some_and(|it| it.is_started()));
            if has_left {
                return Err(format!("{} returns without an order", name(at)));
            }
        }
        self.ordered.left = None;
        self.give(|orders| orders.admitted.extend(ids))
    }

    /// A machine loses its disk, or is dead until a spare has its place.
    fn lose(&mut self, at: usize) -> Outcome {
        if self.voters() != self.ordered.size
            || self.voters() == MACHINES
            || self.rng.per_mille(300)
        {
            self.note(at, "disks wiped");
            self.mount(at, None);
            return Ok(());
        }
        self.note(at, "machines that were dead");
        self.stop(at, FOR_EVER);
        self.disturb()?;
        if self.rng.per_mille(700) {
            self.become_whole("the death of a machine")?;
        }
        self.stop(at, 0);
        Ok(())
    }

    fn hide_all_volumes(&mut self) -> Outcome {
        (0..MACHINES).for_each(|at| self.swap_volume(at));
        self.steps(30)?;
        if !self.clusters().is_empty() {
            return Err("empty members bootstrap without an order".into());
        }
        (0..MACHINES).for_each(|at| self.swap_volume(at));
        Ok(())
    }

    /// Runs `etcdutl recover` on the leader. The others run on with their old data, and are emptied one by one.
    fn recover(&mut self) -> Outcome {
        let Some((at, _)) = self.leader() else {
            return Ok(());
        };
        self.note(at, "clusters recovered");
        let others = || (0..MACHINES).filter(|other| *other != at);
        let with_data: Vec<usize> = others().filter(|at| self.running(*at).is_some()).collect();
        let new_id = self.recover_machine(at)?;
        self.disturb()?;
        if with_data.iter().any(|at| {
            self.running(*at)
                .is_some_and(|it| it.cluster().id == new_id)
        }) {
            return Err("a member has given its old data up for a recovered cluster".into());
        }
        for other in others() {
            if (self.identity_at(other)).is_some_and(|it| it.cluster_id != new_id) {
                self.mount(other, None);
            }
        }
        Ok(())
    }
}
