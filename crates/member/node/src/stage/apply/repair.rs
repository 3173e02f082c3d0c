//! The apply stage of a member whose database is damaged: it holds what has met the damage, and executes the orders of the repair.
//!
//! A fetched database is installed beneath raft, at exactly the last entry that this stage has taken. Raft hands over only entries
//! that are committed, and the installation waits until the log has them. So the log stays as it is, and no reader sees the state go back.
//!
//! | the fetched database is | the stage |
//! |---|---|
//! | behind it | has retained the entries between them, and the commit stage replays these on the fetched file |
//! | ahead of it | applies entries until it has caught up; if damage prevents that, it skips them |

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use ferrite_apply::AppliedPosition;
use ferrite_datadir::replay::Replay;
use ferrite_injected_bugs::injected_bug;
use ferrite_membership::Cluster;
use ferrite_proto::raftpb::{ConfChange, Entry};
use ferrite_proto::{LogIndex, MemberId, Revision};
use parking_lot::Mutex;
use prost::Message as _;

use super::{ApplyStage, BlockedOn, Effects, Input, NORMAL_ENTRY};
use crate::stage::commit::{CommitJob, Input as CommitInput, Report};
use crate::stage::raft::Input as RaftInput;
use crate::state::repair::RepairStatus;

/// An order of the repair. `Rewrite` and `Replace` end with a [`RepairStatus::outcome`].
#[derive(Debug)]
pub enum Order {
    /// Try again what has met damage.
    Retry,
    /// Write these verified pairs of the key bucket again.
    Rewrite(Vec<(Bytes, Bytes)>),
    /// Retain the entries that are applied after this order. At this many bytes, stop applying.
    Retain(usize),
    /// Stop retaining entries.
    Release,
    /// Install the fetched database, which has this applied index.
    Replace(LogIndex),
    /// Transfer the leadership, if this member has it.
    HandOver,
}

/// The entries that were applied during a transfer.
struct Retained {
    entries: Vec<Entry>,
    bytes_left: usize,
}

/// The part of the stage's state that only a repair uses.
#[derive(Default)]
pub(super) struct RepairState {
    status: Arc<Mutex<RepairStatus>>,
    /// Whether [`RepairStatus::held_entry`] is set. This copy spares each entry the lock.
    has_held_entry: bool,
    held_commit: Option<CommitJob>,
    retained: Option<Retained>,
    /// The applied index of the fetched database that is to be installed.
    fetched: Option<LogIndex>,
    /// The last skipped entry and the membership after it. Only an installation lets the stage continue from there.
    skipped: Option<(AppliedPosition, Cluster)>,
}

impl ApplyStage {
    /// What the stage publishes for the repair.
    pub fn repair_status(&self) -> &Arc<Mutex<RepairStatus>> {
        &self.repair.status
    }

    /// Stops before an entry that has met damage and changed nothing.
    pub(super) fn hold_entry(&mut self, entry: &Entry, reason: &str) {
        self.waiting = BlockedOn::Repair;
        self.repair.has_held_entry = true;
        self.repair.status.lock().held_entry =
            Some(format!("entry {} cannot be applied: {reason}", entry.index));
    }

    /// Records an entry that was applied.
    pub(super) fn retain(&mut self, entry: &Entry) {
        if std::mem::take(&mut self.repair.has_held_entry) {
            self.repair.status.lock().held_entry = None;
        }
        if let Some(retained) = &mut self.repair.retained {
            retained.entries.push(entry.clone());
            retained.bytes_left = retained
                .bytes_left
                .saturating_sub(size_of::<Entry>() + entry.data.len());
            if retained.bytes_left == 0 {
                self.hold_entry(
                    entry,
                    "too many entries have arrived during the transfer of a database",
                );
            }
        }
    }

    /// Records that a batch is committed.
    pub(super) fn clear_held_commit(&mut self) {
        self.repair.status.lock().held_commit = None;
    }

    pub(super) fn obey<R>(&mut self, order: Order, effects: &mut Effects<R>) {
        match order {
            Order::Retry => self.retry(effects),
            Order::Rewrite(pairs) => effects.commit.push(CommitInput::Rewrite(pairs)),
            Order::Retain(bytes_left) => {
                self.repair.retained = Some(Retained {
                    entries: Vec::new(),
                    bytes_left,
                });
                self.repair.status.lock().retained_after = Some(self.taken().index);
            }
            Order::Release => {
                self.release();
                self.retry(effects);
            }
            Order::Replace(index) => {
                let mut status = self.repair.status.lock();
                match status.retained_after {
                    Some(after) if after <= index => self.repair.fetched = Some(index),
                    _ => status.outcome = Some(Err("the fetched database is too old".into())),
                }
            }
            Order::HandOver => effects.raft.push(RaftInput::HandOver),
        }
    }

    pub(super) fn follow_report<R>(&mut self, report: Report, effects: &mut Effects<R>) {
        let outcome = match report {
            Report::Held(job, reason) => {
                self.repair.held_commit = Some(job);
                self.repair.status.lock().held_commit =
                    Some(format!("changes cannot be committed: {reason}"));
                return;
            }
            Report::Rewritten(outcome) => outcome,
            Report::NotReplaced(reason) => {
                // `retry` ends this wait, unless entries were skipped.
                self.waiting = BlockedOn::Repair;
                self.release();
                Err(reason)
            }
        };
        self.repair.status.lock().outcome = Some(outcome);
        self.retry(effects);
    }

    /// The last entry that this stage has applied or skipped.
    fn taken(&self) -> AppliedPosition {
        let skipped = self.repair.skipped.as_ref();
        skipped.map_or(self.applier.progress(), |(position, _)| *position)
    }

    fn release(&mut self) {
        (self.repair.retained, self.repair.fetched) = (None, None);
        self.repair.status.lock().retained_after = None;
    }

    fn retry<R>(&mut self, effects: &mut Effects<R>) {
        if self.is_installing() || self.repair.skipped.is_some() {
            return;
        }
        effects
            .commit
            .extend(self.repair.held_commit.take().map(CommitInput::Commit));
        if matches!(self.waiting, BlockedOn::Repair) {
            self.waiting = BlockedOn::Nothing;
        }
    }

    /// Begins to install a database that ends the damage, as soon as that is possible: a leader's, or the fetched one.
    pub(super) fn replace_if_ready<R>(&mut self, now: Instant, effects: &mut Effects<R>) {
        let is_stuck = match self.waiting {
            BlockedOn::Install { .. } => return,
            BlockedOn::Nothing => false,
            BlockedOn::Commit => self.repair.held_commit.is_some(),
            BlockedOn::Repair => true,
        };
        if is_stuck && self.skip_to_snapshot(now, effects) {
            return;
        }
        let Some(index) = self.repair.fetched else {
            return;
        };
        if is_stuck && self.taken().index < index {
            self.skip_through(index, effects);
        }
        let progress = self.taken();
        if progress.index < index {
            return;
        }
        let mut entries = self
            .repair
            .retained
            .take()
            .map_or_else(Vec::new, |retained| retained.entries);
        entries.retain(|entry| entry.index > index && !injected_bug!("repair-forgets-entries"));
        effects.commit.push(CommitInput::Replace(Replay {
            entries,
            config: self.applier.config().clone(),
            cluster: Arc::clone(&self.cluster),
            revision: Revision(self.applier.store().current_revision()),
            has_skipped: self.has_skipped_entries(),
            is_outvoted: self.repair.status.lock().is_outvoted(),
        }));
        self.waiting = BlockedOn::Install {
            progress,
            since: now,
        };
    }

    /// Installs a raft snapshot that waits behind entries, if there is one. Raft has taken its membership already.
    fn skip_to_snapshot<R>(&mut self, now: Instant, effects: &mut Effects<R>) -> bool {
        let Some(at) = self
            .held
            .iter()
            .position(|input| matches!(input, Input::Install(_)))
        else {
            return false;
        };
        let mut later = self.held.split_off(at + 1);
        effects.raft.push(RaftInput::Skipped);
        for input in std::mem::take(&mut self.held) {
            match input {
                Input::Apply(job) => effects.raft.push(RaftInput::Applied(job.responses)),
                Input::Install(snapshot) => self.install(&snapshot, now, effects),
                other => self.held.push_back(other),
            }
        }
        self.held.append(&mut later);
        true
    }

    /// Reports the held entries up to `index` as applied, so that raft hands over the next ones.
    fn skip_through<R>(&mut self, index: LogIndex, effects: &mut Effects<R>) {
        self.waiting = BlockedOn::Repair;
        let start = || (self.applier.progress(), self.applier.cluster().clone());
        let (position, cluster) = self.repair.skipped.get_or_insert_with(start);
        self.held.retain_mut(|input| {
            let Input::Apply(job) = input else {
                return true;
            };
            effects.raft.push(RaftInput::Skipped);
            for entry in job.entries.extract_if(.., |entry| entry.index <= index) {
                *position = AppliedPosition {
                    index: entry.index,
                    term: entry.term,
                };
                change_membership(&entry, cluster, effects);
            }
            if job.entries.is_empty() {
                effects
                    .raft
                    .push(RaftInput::Applied(std::mem::take(&mut job.responses)));
            }
            !job.entries.is_empty()
        });
    }

    /// Whether the next database replaces entries that this member has not applied.
    pub(super) fn has_skipped_entries(&self) -> bool {
        self.repair.skipped.is_some()
    }

    /// Ends the repair after any installation: what was held or retained belongs to the old file.
    pub(super) fn end_repair<R>(&mut self, effects: &mut Effects<R>) {
        let status = Arc::clone(&self.repair.status);
        let ended = std::mem::replace(
            &mut self.repair,
            RepairState {
                status,
                ..RepairState::default()
            },
        );
        if ended.held_commit.is_some() {
            self.answer_waiters(effects);
        }
        let mut status = ended.status.lock();
        let outcome = ended.fetched.map(|_| Ok(())).or(status.outcome.take());
        *status = RepairStatus {
            outcome,
            ..RepairStatus::default()
        };
    }
}

/// Passes on the membership change in a skipped entry: raft and the transport do not learn it from the fetched database.
fn change_membership<R>(entry: &Entry, cluster: &mut Cluster, effects: &mut Effects<R>) {
    if entry.entry_type != NORMAL_ENTRY
        && let Ok(mut change) = ConfChange::decode(entry.data.clone())
    {
        match cluster
            .validate_conf_change(&change)
            .and_then(|_| cluster.apply_conf_change(&change))
        {
            Ok(done) => effects.membership.push(done),
            Err(_) => change.node_id = MemberId::NONE,
        }
        effects
            .raft
            .push(RaftInput::ConfChange(entry.index, change));
        effects.raft.push(RaftInput::Membership(
            entry.index,
            Arc::new(cluster.clone()),
        ));
    }
}
