//! Runs the production code that replaces damaged log segments, and checks the log that it leaves.

use ferrite_proto::LogIndex;
use ferrite_supervisor::log_scrub::{self, Replacement, STEP_INTERVAL};
use ferrite_wal::{Error, Wal};

use crate::member::name;
use crate::world::{Event, World};

const STEP_US: u64 = STEP_INTERVAL.as_micros() as u64;

impl World {
    pub(crate) fn schedule_log_scrub(&mut self, member_index: usize) {
        let after = self.rng.range(1_000, 500_000);
        self.after(
            after,
            Event::ScrubLog(member_index, self.members[member_index].run),
        );
    }

    pub(crate) fn scrub_log(&mut self, member_index: usize, life: u64) {
        let member = &self.members[member_index];
        let Some(running) = member.running.as_ref().filter(|_| member.run == life) else {
            return;
        };
        let applied = running.stages.apply.applier().progress().index;
        let applied = applied.min(running.stages.raft.leadership().stored);
        let Ok(damaged) =
            log_scrub::find_damage(&member.faulty_disk, &member.config, applied, &mut || {})
        else {
            return self.schedule_log_scrub(member_index);
        };
        if let Some((newest, replacement)) = damaged.last().zip(Replacement::of(&damaged)) {
            self.replace_segments(member_index, life, replacement, newest.seq);
        }
    }

    /// Takes one step. Only the checker uses `newest`, the sequence number of the newest damaged segment.
    pub(crate) fn replace_segments(
        &mut self,
        member_index: usize,
        life: u64,
        mut replacement: Replacement,
        newest: u64,
    ) {
        if !self.is_current_run(member_index, life) {
            return;
        }
        let member = &self.members[member_index];
        let effects = match replacement.step(&member.faulty_disk, &member.config) {
            Ok(Some(effects)) => effects,
            Ok(None) => return self.check_scrubbed_log(member_index, newest),
            Err(_) => return self.schedule_log_scrub(member_index),
        };
        if let Some(input) = effects.apply {
            self.push_apply(member_index, input);
        }
        self.push_log(member_index, effects.log);
        if effects.needs_entry {
            self.propose_attributes(member_index);
        }
        self.after(
            STEP_US,
            Event::ReplaceSegments(member_index, life, replacement, newest),
        );
    }

    /// The damage must be gone, and the log must have all that a start reads.
    fn check_scrubbed_log(&mut self, member_index: usize, newest: u64) {
        self.stats.count("damaged log segments replaced");
        let member = &self.members[member_index];
        let (disk, dir) = (&member.disk, member.config.wal_dir());
        let read_faults = disk.fail_reads(None);
        let check = || -> Result<(), Error> {
            match ferrite_wal::verify(disk, &dir, LogIndex::ZERO, &mut || {})?
                .into_iter()
                .next()
            {
                Some(oldest) if oldest.seq <= newest => Err(oldest.error),
                // A later fault has caused this damage.
                Some(_) => Ok(()),
                None => {
                    let snapshot = Wal::newest_valid_snapshot_on(disk, &dir)?;
                    Wal::read_on(disk, &dir, &snapshot.unwrap_or_default()).map(drop)
                }
            }
        };
        let checked = check();
        disk.fail_reads(read_faults);
        if let Err(error) = checked {
            self.fail(format!(
                "the scrub of {} leaves a bad log: {error}",
                name(member_index)
            ));
        }
    }
}
