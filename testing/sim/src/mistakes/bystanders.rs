//! Operations beside a cluster with `--join`: drills and rehearsals on further machines, a member that keeps crashing, and a
//! disk from before the cluster grew.

use ferrite_lifecycle::State;
use ferrite_lifecycle::command::Command;
use ferrite_membership::ClusterId;
use ferrite_proto::LogIndex;
use ferrite_wal::memfs::MemFs;

use super::joins::MACHINES;
use super::{Contents, Outcome, Site, restore};
use crate::member::{name, peer_url};

impl Site {
    fn steps(&mut self, count: u64) -> Outcome {
        (0..count).try_for_each(|_| self.step())
    }

    fn copy_of(&mut self, at: usize) -> (MemFs, Contents) {
        let copy = MemFs::new(self.rng.draw());
        copy.restore(&self.members[at].disk.volume_copy());
        (copy, Contents::default())
    }

    /// Starts a copy of a machine at a new address. Returns its position.
    fn add_copy(&mut self, original: usize) -> Result<usize, String> {
        let (at, volume) = (self.members.len(), self.copy_of(original));
        self.add_machine()?;
        self.ordered.addresses += 1;
        self.members[at].config = self.members[original].config.clone();
        self.members[at].config.peer_urls = vec![peer_url(self.ordered.addresses)];
        self.members[at].is_drill = true;
        self.mount(at, Some(volume));
        Ok(at)
    }

    /// Lets the cluster run beside the copies with the usual faults, and then stops the copies.
    fn outlast_copies(&mut self) -> Outcome {
        self.ordered.has_firewall = false;
        self.disturb()?;
        self.become_whole("the meeting with copies")?;
        self.members.truncate(MACHINES);
        self.machines.truncate(MACHINES);
        self.messages.retain(|(from, ..)| *from < MACHINES);
        Ok(())
    }

    /// Copies of all voters form a cluster behind a firewall, which opens at any time after their first election.
    pub(super) fn drill(&mut self) -> Outcome {
        // Each disk must have the last change of the membership.
        self.steps(20)?;
        self.become_whole("nothing")?;
        self.note(0, "drills with copies of all disks");
        self.ordered.has_firewall = true;
        for original in 0..MACHINES {
            if self.running(original).is_some() && self.is_listed(original) {
                self.add_copy(original)?;
            }
        }
        let leader = |site: &Site| {
            let leads = |at: &usize| {
                site.running(*at)
                    .is_some_and(|it| it.stages.raft.leadership().is_leader)
            };
            (MACHINES..site.members.len()).find(leads)
        };
        let began = self.tick;
        while leader(self).is_none() {
            if self.tick > began + super::CALM_TICKS {
                return Err("copies of all voters form no cluster".into());
            }
            self.step()?;
        }
        let ticks = [0, 5, 80][self.rng.below(3)];
        self.steps(ticks)?;
        if let Some(at) = leader(self) {
            let id = self.members[MACHINES].id;
            self.with_ports(at, |_, ports| ports.host(at).leave(id));
        }
        self.outlast_copies()
    }

    /// Runs `etcdutl recover` on a machine. Returns the ID of the new cluster.
    pub(super) fn recover_machine(&mut self, at: usize) -> Result<ClusterId, String> {
        let (old, _) = self.mount(at, None);
        let member = &self.members[at];
        restore::recover(
            &old,
            &member.faulty_disk,
            &member.config,
            &self.tick.to_string(),
        )
        .map_err(|error| format!("recover: {error}"))
    }

    /// A recovery is rehearsed at an address of `--join`, and all members restart.
    pub(super) fn rehearse(&mut self) -> Outcome {
        let Some((leader, _)) = self.leader() else {
            return Ok(());
        };
        self.note(leader, "recoveries rehearsed");
        let at = self.add_copy(leader)?;
        self.recover_machine(at)?;
        (0..MACHINES).for_each(|at| self.stop(at, 20));
        self.outlast_copies()
    }

    /// A voter runs for half of the time that ends an absence, again and again. A spare must take its place.
    pub(super) fn crash_repeatedly(&mut self, at: usize) -> Outcome {
        let id = self.members[at].id;
        if self.running(at).is_none()
            || self.voters() != self.ordered.size
            || self.voters() == MACHINES
        {
            return Ok(());
        }
        self.note(at, "voters that kept crashing");
        for _ in 0..100 {
            if self.leader().is_some_and(|(_, it)| it.is_removed(id)) {
                return Ok(());
            }
            self.stop(at, 2);
            self.steps(12)?;
        }
        Err(format!("{} keeps crashing, and is not replaced", name(at)))
    }

    /// A cluster grows by two voters. A quorum of its first voters then gets its old disks back.
    pub(super) fn roll_back(&mut self) -> Outcome {
        // Each disk must have the last change of the membership.
        self.steps(20)?;
        self.become_whole("nothing")?;
        let voters = Vec::from_iter(
            (0..MACHINES).filter(|at| self.running(*at).is_some() && self.is_listed(*at)),
        );
        let quorum = voters.iter().take(voters.len() / 2 + 1);
        let disks = Vec::from_iter(quorum.map(|at| (*at, self.copy_of(*at))));
        let size = voters.len() + 2;
        self.ordered.size = size;
        self.give(|orders| orders.resize(size, LogIndex::ZERO))?;
        self.become_whole("a resize")?;
        for (at, disk) in disks {
            self.note(at, "disks from before the cluster grew");
            self.mount(at, Some(disk));
        }
        self.steps(40)
    }

    /// The operator follows the advice of a member whose disk is from before its cluster grew.
    pub(super) fn order_to_trust(&mut self, at: usize) {
        let supervisor = &self.members[at].supervisor;
        let waits = (supervisor.view().waits.iter()).any(|it| it.state == State::History);
        let leader = self.leader().filter(|_| waits && self.joins());
        let url = leader.map(|(leader, _)| self.members[leader].config.peer_urls[0].clone());
        supervisor.command(url.map(|url| (self.tick, Command::Trust(Some(url)))));
    }
}
