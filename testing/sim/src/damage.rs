//! Flips bits in any file of a member, and empties its disk. Several databases can be damaged at once.

use std::path::PathBuf;

use ferrite_wal::fs::Fs;

use crate::world::{Event, World};

impl World {
    /// Flips a bit of a member's log. Half of the members are killed, and the others scrub soon.
    pub(crate) fn flip_in_log(&mut self, member_index: usize) {
        if !self.may_lose_a_disk(member_index) {
            return;
        }
        match self.rng.per_mille(500) {
            true => self.crash_as(member_index, false),
            false => self.schedule_log_scrub(member_index),
        }
        let segments = self.files_in(
            member_index,
            self.members[member_index].config.wal_dir(),
            ".wal",
        );
        if self.flip_in_one_of(member_index, &segments) {
            self.members[member_index].flipped_in_log = true;
            self.stats.count("bits flipped in a log");
        }
    }

    /// Flips a bit of the database, the index file or a `.snap` file, sometimes on other members too. Most keep running.
    pub(crate) fn flip_in_database(&mut self, member_index: usize) {
        // Before all members have started once, a damaged one may be the only one with a database.
        if self.model.version().is_none() {
            return;
        }
        if self.rng.per_mille(100) {
            // The log can grow for a while, and a second database does not fit.
            self.members[member_index]
                .disk
                .set_free_bytes(Some(self.plan.segment_bytes + 10_000));
            self.members[member_index].full = true;
            self.after(2_000_000, Event::DiskSpaceFreed(member_index));
        }
        let is_several = self.rng.per_mille(150);
        for other in 0..self.members.len() {
            let is_learner = self.model.members().get(&self.members[other].id) == Some(&true);
            if other == member_index || is_learner || (is_several && self.rng.per_mille(500)) {
                self.flip_in_one_database(other, is_several);
            }
        }
    }

    /// Whether all logs are whole. Unless `is_severe`, the voters with sound databases must also remain a quorum.
    fn may_damage_database(&self, member_index: usize, is_severe: bool) -> bool {
        let voters = self
            .model
            .members()
            .values()
            .filter(|is_learner| !**is_learner)
            .count();
        let suspects = self
            .members
            .iter()
            .filter(|member| member.suspect_since.is_some() && !member.retired);
        let has_lost_log = self
            .members
            .iter()
            .any(|member| member.flipped_in_log || member.is_rejoining || member.went_back);
        (is_severe || 2 * (suspects.count() + 1) < voters)
            && !has_lost_log
            && !self.members[member_index].armed.writes
    }

    fn flip_in_one_database(&mut self, member_index: usize, is_severe: bool) {
        let member = &self.members[member_index];
        let Some(running) = member
            .running
            .as_ref()
            .filter(|_| self.may_damage_database(member_index, is_severe))
        else {
            return;
        };
        let (files, snap_dir) = (member.config.files(), member.config.snap_dir());
        let engine = running.stages.commit.engine.lock().clone();
        // Before its first commit, the database has no checksums on disk.
        if !engine
            .db()
            .begin_read()
            .is_ok_and(|tx| tx.stamp().is_some())
        {
            return;
        }
        let txid = engine.db().open_readers().current_txid;
        drop(engine);
        let (paths, counted) = match self.rng.below(8) {
            0 => (vec![files.index()], "bits flipped in an index file"),
            1 => (
                self.files_in(member_index, snap_dir, ".snap"),
                "bits flipped in a .snap file",
            ),
            _ => (vec![files.database], "bits flipped in a database"),
        };
        if self.rng.per_mille(300) {
            self.crash_as(member_index, false);
        }
        if self.flip_in_one_of(member_index, &paths) {
            self.members[member_index].suspect_since = Some(txid);
            self.stats.count(counted);
        }
    }

    /// Kills a member and removes its files.
    pub(crate) fn lose_disk(&mut self, member_index: usize) {
        if !self.may_lose_a_disk(member_index) || self.members[member_index].full {
            return;
        }
        self.crash_as(member_index, true);
        let config = &self.members[member_index].config;
        for dir in [config.wal_dir(), config.snap_dir(), config.member_dir()] {
            let disk = &self.members[member_index].disk;
            for path in self.files_in(member_index, dir.clone(), "") {
                // Directories stay.
                let _directory = disk.remove_file(&path);
            }
            let _absent = disk.sync_dir(&dir);
        }
        self.stats.count("disks lost");
        self.members[member_index].is_rejoining = true;
    }

    fn files_in(&self, member_index: usize, dir: PathBuf, suffix: &str) -> Vec<PathBuf> {
        let names = self.members[member_index]
            .disk
            .list(&dir)
            .unwrap_or_default();
        names
            .iter()
            .filter(|name| name.ends_with(suffix))
            .map(|name| dir.join(name))
            .collect()
    }

    /// Flips a bit in or directly after a byte that is not zero, because most zeros are padding.
    fn flip_in_one_of(&mut self, member_index: usize, paths: &[PathBuf]) -> bool {
        let Some(path) = paths.get(self.rng.below(paths.len().max(1))) else {
            return false;
        };
        let content = self.members[member_index]
            .disk
            .content(path)
            .unwrap_or_default();
        let used: Vec<u64> = (0..)
            .zip(content)
            .filter(|(_, byte)| *byte != 0)
            .map(|(at, _)| at)
            .collect();
        let Some(at) = used.get(self.rng.below(used.len().max(1))) else {
            return false;
        };
        let (offset, bit) = (at + self.rng.range(0, 4), self.rng.range(0, 8) as u8);
        let member = &mut self.members[member_index];
        let is_flipped = member.disk.flip_bit(path, offset, bit);
        member.flipped |= is_flipped;
        is_flipped
    }
}
