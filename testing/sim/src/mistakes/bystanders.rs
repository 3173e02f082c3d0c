//! Operations beside a cluster with `--join`: drills and rehearsals on further machines, a member that keeps crashing, and a
//! disk from before the cluster grew.

use ferrite_lifecycle::join::recovery::Proposal;
use ferrite_proto::LogIndex;
use ferrite_wal::memfs::MemFs;

use super::joins::MACHINES;
use super::{Contents, Outcome, Site};
use crate::member::name;

impl Site {
    pub(super) fn copy_of(&mut self, at: usize) -> (MemFs, Contents) {
        let copy = MemFs::new(self.rng.draw());
        copy.restore(&self.members[at].disk.volume_copy());
        let contents = Contents {
            last_key: None,
            ..self.machines[at].contents.clone()
        };
        (copy, contents)
    }

    /// Starts a copy of a machine at a new address. Returns its position.
    fn add_copy(&mut self, original: usize) -> Result<usize, String> {
        let (at, volume) = (self.members.len(), self.copy_of(original));
        self.add_machine()?;
        self.members[at].config = self.members[original].config.clone();
        self.members[at].config.peer_urls = self.new_address();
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

    /// Copies of all voters are recovered, with a token of their own or behind a firewall. That opens at any time afterwards.
    pub(super) fn drill(&mut self) -> Outcome {
        // Each disk must have the last change of the membership.
        self.steps(20)?;
        self.become_whole("nothing")?;
        self.ordered.has_firewall = self.rng.per_mille(500);
        self.note(
            0,
            match self.ordered.has_firewall {
                true => "drills behind a firewall",
                false => "drills with a token of their own",
            },
        );
        let originals = self.listed_machines();
        for original in &originals {
            let at = self.add_copy(*original)?;
            if !self.ordered.has_firewall {
                self.members[at].config.initial_cluster_token = "drill".into();
            }
        }
        let copies = MACHINES..self.members.len();
        let suits = |it: &Proposal| it.participants.len() == originals.len();
        if !self.recover_running(MACHINES, copies.clone(), suits)? {
            return Err("copies at new addresses lead without a recovery".into());
        }
        let leader = |site: &Site| copies.clone().find(|at| site.leads(*at));
        self.until("the first election of a drill", |site| {
            leader(site).map(drop)
        })?;
        let ticks = [0, 5, 80][self.rng.below(3)];
        self.steps(ticks)?;
        self.outlast_copies()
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

    /// A sole voter grows to three, and then gets its old disk back.
    pub(super) fn roll_back(&mut self) -> Outcome {
        // The disk must have the last change of the membership.
        self.steps(20)?;
        self.become_whole("nothing")?;
        let at = self.listed_machines()[0];
        let disk = self.copy_of(at);
        self.ordered.size = 3;
        self.give(|orders| orders.resize(3, LogIndex::ZERO))?;
        self.become_whole("a resize")?;
        self.note(at, "disks from before the cluster grew");
        self.mount(at, Some(disk));
        self.steps(40)
    }
}
