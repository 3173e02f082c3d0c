//! What goes wrong, and what an operator does.

use ferrite_lifecycle::history::has_published;
use ferrite_lifecycle::rejoin::Change;
use ferrite_node::stage::raft::Input;
use ferrite_proto::MemberId;
use ferrite_proto::raftpb::ConfChange;
use ferrite_wal::fs::Fs as _;
use ferrite_wal::memfs::MemFs;

use super::restore::{PARTS, restore};
use super::{Contents, Machine, Outcome, Site};
use crate::member::{Member, name, peer_url};

/// The numbers below this one stand for the faults. A frequent fault has several.
pub(super) const KINDS: usize = 25;

impl Site {
    pub(super) fn fault(&mut self, kinds: &[usize]) -> Outcome {
        let (at, ticks) = (self.rng.below(self.members.len()), self.rng.range(1, 60));
        let is_founder = at < self.founders;
        match self.rng.one_of(kinds) {
            0..4 => {
                self.note(at, "kills");
                self.stop(at, ticks);
            }
            4..6 => {
                self.note(at, "partitions");
                self.machines[at].cut_until = self.tick + ticks;
            }
            6..9 => {
                self.note(at, "disks wiped");
                self.mount(at, None);
            }
            9..12 => self.swap_volume(at),
            12..15 => {
                let late = (0..self.members.len()).find(|at| self.machines[*at].hidden.is_some());
                self.swap_volume(late.unwrap_or(at));
            }
            15 | 16 => self.damage_log(at),
            17 => self.fail_disk(at, ticks),
            18 if self.is_whole() && self.rng.per_mille(500) => self.interrupt_bootstrap(at)?,
            18 => (0..self.members.len()).for_each(|at| self.swap_volume(at)),
            19 if is_founder => self.restore(at, "simulated", self.tick)?,
            20 if is_founder => {
                self.swap_volume(at);
                self.restore(at, "another cluster", self.tick)?;
            }
            21 if self.is_whole() && self.members.len() > 1 => self.copy_directory(at)?,
            22 | 23 if self.is_whole() && is_founder => self.force_new_cluster(at)?,
            24 if self.is_whole() && self.founders > 2 => self.force_beside_quorum(at)?,
            _ => {}
        }
        if self.running(at).is_none() && self.rng.per_mille(200) {
            self.fail_disk(at, ticks);
        }
        Ok(())
    }

    /// Kills a machine, cuts it off, or lets its disk fail. The machines of a drill are spared.
    pub(super) fn strike(&mut self) {
        let (at, ticks) = (self.rng.below(self.members.len()), self.rng.range(1, 50));
        if !self.is_on(at) || self.members[at].is_drill {
            return;
        }
        match self.rng.below(7) {
            0..3 => {
                self.note(at, "kills");
                self.stop(at, ticks);
            }
            3..6 => {
                self.note(at, "partitions");
                self.machines[at].cut_until = self.tick + ticks;
            }
            _ => self.fail_disk(at, ticks),
        }
    }

    /// All volumes are late, and all but one return just after the first election of the second bootstrap.
    fn interrupt_bootstrap(&mut self, kept: usize) -> Outcome {
        (0..self.members.len()).for_each(|at| self.swap_volume(at));
        for _ in 0..super::FAULT_TICKS {
            if self
                .running(kept)
                .is_some_and(|it| !it.history.own().is_untouched())
            {
                break;
            }
            self.step()?;
        }
        (0..self.rng.range(0, 3)).try_for_each(|_| self.step())?;
        self.note(kept, "bootstraps interrupted");
        self.stop(kept, 1);
        (0..self.members.len())
            .filter(|at| *at != kept)
            .for_each(|at| self.swap_volume(at));
        Ok(())
    }

    pub(super) fn swap_volume(&mut self, at: usize) {
        self.note(at, "volumes mounted or unmounted");
        let hidden = self.machines[at].hidden.take();
        self.machines[at].hidden = Some(self.mount(at, hidden)).filter(|(_, it)| !it.is_copy);
    }

    pub(super) fn fail_disk(&mut self, at: usize, ticks: u64) {
        self.note(at, "disks that were full or failed");
        self.machines[at].disk_fails_until = self.tick + ticks;
        match self.rng.per_mille(500) {
            true => self.members[at]
                .disk
                .set_free_bytes(Some(self.rng.range(0, 3) * 20_000)),
            false => self.members[at]
                .disk
                .fail_after(Some(self.rng.range(0, 80))),
        }
    }

    /// Flips a bit in the first record of each segment.
    fn damage_log(&mut self, at: usize) {
        let contents = &mut self.machines[at].contents;
        if contents.is_copy
            || !contents.has_data
            || std::mem::replace(&mut contents.is_damaged, true)
        {
            return;
        }
        self.note(at, "logs damaged");
        self.stop(at, 1);
        let (disk, dir) = (&self.members[at].disk, self.members[at].config.wal_dir());
        for name in disk
            .list(&dir)
            .unwrap_or_default()
            .iter()
            .filter(|name| name.ends_with(".wal"))
        {
            disk.flip_bit(&dir.join(name), 44, 0);
        }
    }

    /// Restores a member from the snapshot with this revision.
    fn restore(&mut self, at: usize, token: &str, revision: u64) -> Outcome {
        self.note(at, "members restored");
        self.mount(at, None);
        self.machines[at].contents.has_data = true;
        let member = &mut self.members[at];
        member.config.force_new_cluster = false;
        restore(
            &member.faulty_disk,
            &member.config,
            token,
            revision.cast_signed(),
        )
        .map_err(|error| format!("restore: {error}"))?;
        // A restored directory has no record of the flag, so the flag is a new order.
        match self.founders > 1 && self.rng.per_mille(200) {
            true => self.check_force_is_refused(at, "orders to force a restore"),
            false => Ok(()),
        }
    }

    fn copy_directory(&mut self, at: usize) -> Outcome {
        self.become_whole("nothing")?;
        self.note(at, "directories of another member");
        let copy = MemFs::new(self.rng.draw());
        copy.restore(
            &self.members[(at + 1) % self.members.len()]
                .disk
                .volume_copy(),
        );
        self.members[at].config.force_new_cluster = false;
        self.machines[at].hidden = Some(self.mount(
            at,
            Some((
                copy,
                Contents {
                    is_copy: true,
                    ..Contents::default()
                },
            )),
        ));
        Ok(())
    }

    /// One member restarts with `--force-new-cluster`, while the others run.
    fn force_beside_quorum(&mut self, at: usize) -> Outcome {
        let is_calm = |it: &Machine| it.cut_until.max(it.disk_fails_until) < self.tick;
        if self.members[at].config.force_new_cluster || !self.machines.iter().all(is_calm) {
            return Ok(());
        }
        self.stop(at, 0);
        self.check_force_is_refused(at, "orders to force a running cluster")
    }

    /// Starts a stopped member once with `--force-new-cluster`. It must end, and change no file.
    fn check_force_is_refused(&mut self, at: usize, what: &'static str) -> Outcome {
        self.note(at, what);
        let files = |site: &Site| {
            let Member { disk, config, .. } = &site.members[at];
            let dirs = PARTS.map(|part| config.data_dir.join(part));
            let paths = dirs.iter().flat_map(|dir| {
                let names = disk.list(dir).unwrap_or_default();
                names.into_iter().map(|name| dir.join(name))
            });
            Vec::from_iter(paths.map(|path| (disk.content(&path), path)))
        };
        let before = files(self);
        self.members[at].config.force_new_cluster = true;
        let attempt = self.make_attempt(at);
        self.members[at].config.force_new_cluster = false;
        let is_refused = attempt.is_err_and(|it| it.to_string().contains("--force-new-cluster"));
        let is_unchanged = files(self) == before;
        self.stop(at, 0);
        match (is_refused, is_unchanged) {
            (true, true) => Ok(()),
            (true, false) => Err(format!("{} changes a file before its refusal", name(at))),
            (false, _) => Err(format!("{} takes --force-new-cluster", name(at))),
        }
    }

    /// All other members are lost. The operator continues with this one, adds them again, and leaves the flag in place.
    fn force_new_cluster(&mut self, at: usize) -> Outcome {
        if self.members.iter().any(|it| it.config.force_new_cluster) {
            return Ok(());
        }
        self.note(at, "clusters forced");
        // A start without the flag removes the record of an earlier order.
        self.stop(at, 0);
        self.become_whole("a restart")?;
        self.acknowledged.clear();
        self.machines.iter_mut().for_each(|it| it.hidden = None);
        for other in (0..self.members.len()).filter(|other| *other != at) {
            self.mount(other, None);
            self.to_add.insert(other);
        }
        self.stop(at, 0);
        (self.members[at].config.force_new_cluster, self.forced) = (true, Some(at));
        self.become_whole("--force-new-cluster")?;
        self.forced = None;
        Ok(())
    }

    /// The operator adds the next member as a learner, and promotes it if it is to vote.
    pub(super) fn add_members(&mut self) {
        let leads = |at: &usize| self.machines[*at].serves && self.leads(*at);
        let leader = (0..self.founders).find(leads);
        let (Some(&new), Some((leader, running))) = (
            self.to_add.first(),
            leader.and_then(|at| Some((at, self.members[at].running.as_ref()?))),
        ) else {
            return;
        };
        let peer_urls = vec![peer_url(new)];
        let change = match running
            .cluster()
            .members
            .values()
            .find(|it| it.peer_urls == peer_urls)
        {
            None => Change::Add(ferrite_membership::Member {
                id: MemberId(self.rng.draw()),
                peer_urls,
                is_learner: true,
                ..Default::default()
            }),
            Some(added) if !has_published(added) => return,
            Some(added) if added.is_learner && new < self.founders => Change::Promote(added.id),
            Some(_) => {
                self.to_add.remove(&new);
                return;
            }
        };
        let change = ConfChange {
            id: running.ids.next(),
            ..change.encode()
        };
        self.push(leader, Input::ProposeConfChange(change));
    }

    /// A later history has only the founders, so the operator adds the other members again.
    pub(super) fn complete_later_history(&mut self, first_bootstraps: u64) {
        if self.stats.get("bootstraps") + self.stats.get("members restored") > first_bootstraps {
            self.to_add.extend(self.founders..self.members.len());
        }
    }

    /// The operator corrects what a member has refused with a message.
    pub(super) fn end_faults(&mut self, first_bootstraps: u64) {
        self.complete_later_history(first_bootstraps);
        for at in 0..self.members.len() {
            if self.machines[at].contents.is_copy {
                self.swap_volume(at);
            }
        }
    }

    /// The way out if all else is lost, taken while the other members run, and with the old token.
    pub(super) fn restore_one_by_one(&mut self) -> Outcome {
        let revision = self.tick;
        for at in 0..self.founders {
            // An empty member joins a restored quorum by itself.
            if self.running(at).is_none_or(|it| {
                it.history.own().identity().history.origin != Some(revision.cast_signed())
            }) {
                self.restore(at, "simulated", revision)?;
            }
            (0..self.rng.range(0, 50)).try_for_each(|_| self.step())?;
        }
        for at in self.founders..self.members.len() {
            self.mount(at, None);
            self.to_add.insert(at);
        }
        self.become_whole("a restore of all members")?;
        match self
            .running(0)
            .is_some_and(|it| super::has_key(it, &revision.to_string()))
        {
            true => Ok(()),
            false => Err("the restore was thrown away".into()),
        }
    }
}
