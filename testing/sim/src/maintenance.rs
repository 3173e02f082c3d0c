//! Calls of `snapshot save` and `defrag` at any moment, and their checker: a saved snapshot holds everything that was applied
//! before the call, and every call ends while clients keep writing.
//!
//! A simulated disk may stall for seconds, so the limits count commits of the database instead of time.

use std::sync::mpsc;

use ferrite_datadir::engine::DatabaseView;
use ferrite_datadir::metadata::DatabaseMetadata;
use ferrite_mvcc::{Backend, NoLeases, RestoreOptions, Store};
use ferrite_node::stage::{apply, commit};
use ferrite_proto::LogIndex;

use crate::member::{Call, Step, name};
use crate::plan::Fault;
use crate::world::{Event, World};

/// Most commits until a snapshot can be saved: one in progress, one with the caller's changes, and one that may begin
/// before the caller runs.
const SAVE_COMMITS_MAX: u64 = 3;
/// Most commits during the copy of a defragmentation. Each bucket is a batch, and another copy may have to end first.
const COPY_COMMITS_MAX: u64 = 60;
/// Most calls that wait for one member.
const CALLS_MAX: usize = 4;

impl World {
    /// Calls a random member, and schedules the next call.
    pub(crate) fn maintain(&mut self) {
        let (Some(pause_us), false) = (self.plan.maintain_us, self.clients_done()) else {
            return;
        };
        let pause_us = self.rng.range(1_000, pause_us * 2);
        self.after(pause_us, Event::Maintain);
        if let Some(member_index) = self.some_running() {
            self.call_maintenance(member_index);
        }
    }

    /// Asks a member for a snapshot or a defragmentation.
    pub(crate) fn call_maintenance(&mut self, member_index: usize) {
        let is_save = self.rng.per_mille(600);
        let running = self.members[member_index].running.as_mut();
        let Some(running) = running.filter(|running| running.calls.len() < CALLS_MAX) else {
            return;
        };
        let (reply, flushed) = mpsc::channel();
        let (input, step) = match is_save {
            true => (apply::Input::Flush(reply), Step::FlushForSave(flushed)),
            false => (
                apply::Input::FlushAfterCompaction(reply),
                Step::FlushForDefrag(flushed),
            ),
        };
        running.calls.push(Call {
            step,
            applied: running.stages.apply.applier().progress().index,
            committed: running.stages.raft.leadership().committed,
            commits: 0,
        });
        self.push_apply(member_index, input);
    }

    /// Continues the calls whose flush has ended.
    pub(crate) fn flushed(&mut self, member_index: usize, replies: Vec<mpsc::Sender<()>>) {
        for reply in replies {
            let _caller_ended = reply.send(());
        }
        let Some(running) = &mut self.members[member_index].running else {
            return;
        };
        let (mut saved, mut copies) = (Vec::new(), Vec::new());
        running.calls.retain_mut(|call| match &call.step {
            Step::FlushForSave(flushed) if flushed.try_recv().is_ok() => {
                saved.push(call.applied);
                false
            }
            Step::FlushForDefrag(flushed) if flushed.try_recv().is_ok() => {
                running.last_ticket += 1;
                (call.step, call.commits) = (Step::Copy(running.last_ticket), 0);
                copies.push(running.last_ticket);
                true
            }
            _ => true,
        });
        for ticket in copies {
            self.maybe_fail_rename(member_index);
            self.push_commit(member_index, commit::Input::Defragment { ticket });
        }
        for applied in saved {
            self.stats.count("databases saved");
            // The checker's own reads must not fail.
            let failures = self.members[member_index].disk.fail_reads(None);
            if let Err(reason) = self.check_saved(member_index, applied.0)
                && !self.is_read_failure(member_index, &reason)
            {
                self.fail(format!("a snapshot of {}: {reason}", name(member_index)));
            }
            self.members[member_index].disk.fail_reads(failures);
        }
    }

    /// Lets the rename at the end of a defragmentation take effect and report an error, in runs whose writes may fail.
    fn maybe_fail_rename(&mut self, member_index: usize) {
        if self.faults_ended_at.is_none()
            && matches!(self.plan.fault(&mut self.rng), Fault::CrashAtWrite)
        {
            let member = &mut self.members[member_index];
            member.disk.fail_rename_to(&member.config.database());
            member.armed.writes = true;
            self.stats.count("failing renames armed");
        }
    }

    /// Lets one of the writes fail that store a received snapshot, in runs whose writes may fail.
    pub(crate) fn maybe_fail_snapshot_write(&mut self, member_index: usize) {
        let mut draws = (0..12).map(|_| self.plan.fault(&mut self.rng));
        if self.faults_ended_at.is_none() && draws.any(|it| matches!(it, Fault::CrashAtWrite)) {
            let member = &mut self.members[member_index];
            member.disk.fail_after(Some(self.rng.range(5, 10)));
            member.armed.writes = true;
        }
    }

    fn check_saved(&self, member_index: usize, applied: u64) -> Result<(), String> {
        let Some(running) = &self.members[member_index].running else {
            return Ok(());
        };
        let view = running.stages.commit.engine.lock().view();
        let view = view.map_err(|error| error.to_string())?;
        let metadata = DatabaseMetadata::read(&*view).map_err(|error| error.to_string())?;
        let index = metadata.progress.index;
        if index < LogIndex(applied) {
            return Err(format!("it holds index {index}, {applied} was applied"));
        }
        let Some(expected) = self.hashes.get(&index) else {
            return Ok(());
        };
        let hash = Store::restore(Backend::new(view), &mut NoLeases, RestoreOptions::default())
            .and_then(|store| store.hash_kv(0))
            .map_err(|error| error.to_string())?;
        match (hash.hash, hash.compact_revision) == *expected {
            true => Ok(()),
            false => Err(format!("its hash at index {index} is not {expected:?}")),
        }
    }

    /// Checks that a commit has reached the file that a start would open. Only a failed operation can part the two.
    fn check_named_file(&mut self, member_index: usize, index: LogIndex) {
        let member = &self.members[member_index];
        if !member.armed.writes || member.flipped {
            return;
        }
        let failures = member.disk.fail_reads(None);
        let view = (member.faulty_disk.open_read_only(&member.config.database()))
            .and_then(|db| DatabaseView::open(&db));
        let found = view
            .ok()
            .and_then(|view| DatabaseMetadata::read(&view).ok());
        member.disk.fail_reads(failures);
        if found.is_some_and(|it| it.progress.index < index) {
            let member = name(member_index);
            self.fail(format!(
                "{member} commits index {index} to a file without a name"
            ));
        }
    }

    /// Follows a step of the commit stage: ends defragmentations, and checks that no call waits for too many commits and
    /// that no old batch reaches an installed database.
    pub(crate) fn follow_commit(&mut self, member_index: usize, effects: &commit::Effects) {
        if let Some(index) = effects.committed {
            self.check_named_file(member_index, index);
        }
        let Some(running) = &mut self.members[member_index].running else {
            return;
        };
        let applied = running.stages.apply.applier().progress().index;
        let is_done = |ticket| effects.defragmented.iter().any(|(done, _)| *done == ticket);
        (running.calls).retain(|call| !matches!(call.step, Step::Copy(ticket) if is_done(ticket)));
        if let Some(metadata) =
            (effects.installed.as_ref()).and_then(|view| DatabaseMetadata::read(&**view).ok())
        {
            running.installed_index = metadata.progress.index;
        }
        if let Some(index) = effects
            .committed
            .filter(|index| *index < running.installed_index)
        {
            let member = name(member_index);
            return self.fail(format!(
                "{member} commits index {index} to a newer database"
            ));
        }
        let mut overdue = None;
        for call in &mut running.calls {
            if effects.installed.is_some() {
                call.commits = 0;
            }
            call.commits += u64::from(effects.committed.is_some() && applied >= call.committed);
            match call.step {
                Step::FlushForSave(_) if call.commits > SAVE_COMMITS_MAX => overdue = Some("save"),
                Step::Copy(_) if call.commits > COPY_COMMITS_MAX => overdue = Some("defrag"),
                _ => {}
            }
        }
        if let Some(call) = overdue {
            let member = name(member_index);
            self.fail(format!("a {call} on {member} does not end under writes"));
        }
    }
}
