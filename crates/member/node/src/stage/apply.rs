//! The apply stage: owns the replicated state, decides the responses to clients, and groups changes into batches for
//! the database.
//!
//! The stage itself publishes the whole state after each entry; see [`Publisher`]. Its effects follow the batch: answer clients
//! and release readers, then notify raft. Watchers get the events of an entry before the next one begins.
//!
//! While a snapshot is being installed, or while too many changes wait to be written, all
//! other inputs are held back in their order. From the decision to install a database until its end, no batch goes to the
//! commit stage: the buffered changes belong to the old file.

mod repair;

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use ferrite_apply::{
    Alarms, Applied, AppliedPosition, Applier, ApplyError, Effect, Response, StateError,
};
use ferrite_datadir::engine::DatabaseView;
use ferrite_datadir::history_file::HistoryFile;
use ferrite_datadir::metadata::DatabaseMetadata;
use ferrite_datadir::version;
use ferrite_failpoints::failpoint;
use ferrite_injected_bugs::{injected_bug, invariant, rare_branch};
use ferrite_membership::version_policy::STORAGE_VERSION_SINCE;
use ferrite_membership::{Change, Cluster, Version};
use ferrite_metrics::Operation;
use ferrite_mvcc::schema::{self, Bucket};
use ferrite_mvcc::{CompactionProgress, HashJob, RequestError};
use ferrite_proto::raftpb::{Entry, EntryType, Snapshot};
use ferrite_proto::{LogIndex, Revision};

use super::commit::{CommitJob, Input as CommitInput, Report, SnapshotPoint};
use super::commit_waiters::{CommitWaiters, Waiter};
use super::compaction;
use super::pacer::Pacer;
use super::raft::{ApplyJob, Input as RaftInput};
use crate::channel::mailbox::ReplyBatch;
use crate::pacing::constants::{PUT_RUN_MAX, REPLAY_TIME_MAX};
use crate::state::leases::LeaseChange;
use crate::state::publisher::Publisher;
use crate::state::watch_hub::{WatchChange, WatchHub};
use crate::state::{Event, ProposalResult};
pub use repair::Order;
use repair::RepairState;

/// The first byte of a put: the key of the field `put`. Members encode fields in the order of their numbers, and the header has a
/// higher one.
const PUT_FIRST_BYTE: u8 = (4 << 3) | 2;

fn is_put(entry: &Entry) -> bool {
    entry.entry_type == NORMAL_ENTRY && entry.data.first() == Some(&PUT_FIRST_BYTE)
}

pub(crate) fn bytes_in_memory(entry: &Entry) -> usize {
    size_of::<Entry>() + entry.data.len()
}

/// The callbacks of [`ApplyStage::step`].
struct Caller<S, E> {
    seen: S,
    execute: E,
}

/// Inputs of the stage.
pub enum Input {
    /// Apply these entries.
    Apply(ApplyJob),
    /// A raft snapshot is durable in the log: install its database.
    Install(Snapshot),
    /// The database of that snapshot is installed.
    Installed(Arc<DatabaseView>),
    /// The commit in progress has ended, and the database file is durable through this index.
    Committed(LogIndex),
    /// Write this storage version to the database.
    StorageVersion(Version),
    /// Write a `.snap` file with the next commit.
    ForceSnapshot,
    /// Commit the changes that are buffered now, then reply.
    Flush(mpsc::Sender<()>),
    /// The same after a compaction in progress.
    FlushAfterCompaction(mpsc::Sender<()>),
    /// An order of the repair.
    Repair(Order),
    /// The commit stage has met damage, or ended its part of a repair.
    Report(Report),
}

/// The effects of one step, to be executed in the order of the fields. `R` is the same type as in the raft stage.
pub struct Effects<R> {
    /// The membership, if it has changed.
    pub cluster: Option<Arc<Cluster>>,
    /// The alarms, if they may have changed.
    pub alarms: Option<Alarms>,
    /// Connect to and disconnect from members.
    pub membership: Vec<Change>,
    /// A snapshot replaced the whole membership: compare all connections with it.
    pub replace_peers: bool,
    /// The applied position. Readers that wait for it are released after the replies.
    pub progress: Option<AppliedPosition>,
    /// The changes of leases, for the metrics.
    pub leases: Vec<LeaseChange>,
    /// Replies to clients, by request ID.
    pub answers: Vec<(u64, ProposalResult)>,
    /// Events for the rest of the server.
    pub events: Vec<Event>,
    /// Changes for watchers, in order.
    pub watch: Vec<WatchChange>,
    /// Inputs for the commit stage. They go through the [log stage](super::log).
    pub commit: Vec<CommitInput>,
    /// Inputs for the raft stage.
    pub raft: Vec<RaftInput<R>>,
    /// Compaction hashes to compute in the background.
    pub hashes: Vec<HashJob>,
    /// Callers of [`Input::Flush`] whose changes are committed.
    pub flushed: Vec<mpsc::Sender<()>>,
    /// The batches of compactions that have run.
    pub compacted: Vec<compaction::Batch>,
}

impl<R> Default for Effects<R> {
    fn default() -> Self {
        Effects {
            cluster: None,
            alarms: None,
            membership: Vec::new(),
            replace_peers: false,
            progress: None,
            leases: Vec::new(),
            answers: Vec::new(),
            events: Vec::new(),
            watch: Vec::new(),
            commit: Vec::new(),
            raft: Vec::new(),
            hashes: Vec::new(),
            flushed: Vec::new(),
            compacted: Vec::new(),
        }
    }
}

/// Parameters of the stage.
#[derive(Debug, Clone)]
pub struct Params {
    /// Directory of received databases.
    pub snap_dir: PathBuf,
    /// Longest time between two commits.
    pub batch_interval: Duration,
    /// Time without a write after which a commit is due earlier.
    pub batch_pause: Option<Duration>,
    /// Number of changes that closes a batch at once.
    pub batch_limit: usize,
    /// Size in bytes that closes a batch at once.
    pub batch_bytes: usize,
    /// Size of the buffered changes in bytes from which apply waits for the commit stage.
    pub buffer_bytes_max: usize,
    /// Requests that take longer than this are logged.
    pub warn_apply: Duration,
    /// Entries between two `.snap` files.
    pub snapshot_count: u64,
    /// Most bytes of entries between two `.snap` files. A start reads all entries after the newest one into memory.
    pub snapshot_bytes: usize,
    /// The bytes of the entries that earlier runs have applied since the newest `.snap` file.
    pub bytes_since_snapshot: usize,
    /// Index of the newest `.snap` file.
    pub last_snapshot: LogIndex,
    /// Whether the first batch must be followed by a `.snap` file.
    pub owes_snapshot: bool,
    /// The batches of compactions.
    pub compaction: compaction::Settings,
}

/// Type of the entries that are not membership changes.
const NORMAL_ENTRY: i32 = EntryType::EntryNormal as i32;

/// What the stage waits for before it takes other inputs.
enum BlockedOn {
    /// Nothing.
    Nothing,
    /// The commit in progress, because the buffer is full.
    Commit,
    /// The repair of the database.
    Repair,
    /// The installation of a database from another member.
    Install {
        progress: AppliedPosition,
        since: Instant,
    },
}

/// Whether an entry counts as successful. As in etcd, a request for a compacted revision does.
fn succeeded(applied: &Applied) -> bool {
    match &applied.outcome {
        Ok(_) => true,
        Err(error) => matches!(error, ApplyError::Request(RequestError::Compacted)),
    }
}

/// The state of the stage; see the module documentation.
pub struct ApplyStage {
    history: Arc<HistoryFile>,
    applier: Applier,
    publisher: Publisher,
    /// Gets events in the middle of a batch. Without it, all events are among the effects.
    hub: Option<WatchHub>,
    /// The last published membership.
    cluster: Arc<Cluster>,
    params: Params,
    waiting: BlockedOn,
    held: VecDeque<Input>,
    /// When the buffered changes must be passed to the commit stage.
    freeze_at: Option<Instant>,
    /// When they are passed earlier, unless another change comes first.
    pause_ends_at: Option<Instant>,
    /// The bytes of the entries since the last batch, which stay in memory, and the time that a start would take to apply them.
    replay: (usize, Duration),
    /// Whether the commit stage is writing a batch.
    committing: bool,
    compaction: compaction::Schedule,
    waiters: CommitWaiters,
    /// Whether a compaction was applied since the last commit ended. Only a failpoint needs it.
    scheduled_compaction_is_buffered: bool,
    frozen_position: AppliedPosition,
    /// Write a `.snap` file after the next batch, so that an older server need not read the log before it.
    force_snapshot: bool,
    /// Index at which the last `.snap` file was due.
    last_snapshot: LogIndex,
    /// The bytes of the entries since that file.
    bytes_since_snapshot: usize,
    /// The `.snap` files that are due with the next batch.
    due_snapshots: Vec<SnapshotPoint>,
    repair: RepairState,
}

impl ApplyStage {
    /// Continues from a recovered state.
    pub fn new(
        applier: Applier,
        publisher: Publisher,
        history: Arc<HistoryFile>,
        params: Params,
        pacer: Pacer,
        now: Instant,
    ) -> Self {
        let mut compaction = compaction::Schedule::new(params.compaction, pacer);
        compaction.restart(applier.store(), now);
        ApplyStage {
            history,
            cluster: Arc::new(applier.cluster().clone()),
            waiting: BlockedOn::Nothing,
            held: VecDeque::new(),
            freeze_at: Some(now),
            pause_ends_at: None,
            replay: Default::default(),
            committing: false,
            compaction,
            waiters: CommitWaiters::default(),
            scheduled_compaction_is_buffered: false,
            frozen_position: applier.progress(),
            force_snapshot: params.owes_snapshot,
            last_snapshot: params.last_snapshot,
            bytes_since_snapshot: params.bytes_since_snapshot,
            due_snapshots: Vec::new(),
            repair: RepairState::default(),
            applier,
            publisher,
            hub: None,
            params,
        }
    }

    /// Lets watchers follow the entries of a batch. The caller must publish the events of each step before the next step.
    pub fn set_hub(&mut self, hub: WatchHub) {
        self.hub = Some(hub);
    }

    /// Whether a snapshot's database is being installed.
    pub fn is_installing(&self) -> bool {
        matches!(self.waiting, BlockedOn::Install { .. })
    }

    /// Read access to the state.
    pub fn applier(&self) -> &Applier {
        &self.applier
    }

    /// Where the stage publishes the rest of the state.
    pub fn publisher(&self) -> &Publisher {
        &self.publisher
    }

    /// Overrides the size limits of the buffers. Only for simulators, whose batches are small.
    #[cfg(feature = "simulated-disk")]
    pub fn limit_buffers(&mut self, batch_bytes: usize, buffer_bytes_max: usize) {
        self.params.batch_bytes = batch_bytes;
        self.params.buffer_bytes_max = buffer_bytes_max;
    }

    /// When [`ApplyStage::handle_timeout`] is due, if no input arrives earlier.
    pub fn deadline(&self) -> Option<Instant> {
        if matches!(self.waiting, BlockedOn::Install { .. }) {
            return None;
        }
        let freeze = if self.committing {
            None
        } else {
            self.freeze_deadline()
        };
        match (freeze, self.compaction.deadline()) {
            (Some(a), Some(b)) => Some(a.min(b)),
            (a, b) => a.or(b),
        }
    }

    /// Handles one input. `clock` is read between requests to measure each. `answered_here` tells whether a client of
    /// this member waits for a request ID. `seen` is called after every entry is applied and published, with its
    /// operation, its success and its duration.
    ///
    /// `execute` may take the effects so far before each entry, because that entry may be slow. Only the puts of a batch share
    /// their effects with the entries before them, for up to [`PUT_RUN_MAX`].
    ///
    /// # Errors
    /// Why the member must stop.
    pub fn step<R>(
        &mut self,
        input: Input,
        clock: impl Fn() -> Instant,
        answered_here: impl Fn(u64) -> bool,
        seen: impl FnMut(Option<Operation>, bool, Duration),
        execute: impl FnMut(&mut Effects<R>),
    ) -> Result<Effects<R>, String> {
        let mut effects = Effects::default();
        let now = clock();
        let mut caller = Caller { seen, execute };
        let may_unblock = matches!(
            input,
            Input::Committed(_) | Input::Installed(_) | Input::Repair(_) | Input::Report(_)
        );
        if self.is_blocked() && !may_unblock {
            if self.is_installing() {
                rare_branch!("an input waits for an installation");
            }
            self.held.push_back(input);
        } else {
            self.handle_input(
                input,
                now,
                &clock,
                &answered_here,
                &mut caller,
                &mut effects,
            )?;
        }
        while !self.is_blocked()
            && let Some(next) = self.held.pop_front()
        {
            self.handle_input(next, now, &clock, &answered_here, &mut caller, &mut effects)?;
        }
        self.replace_if_ready(now, &mut effects);
        Ok(effects)
    }

    /// Performs the work that is due. Call it after every batch of inputs and at the deadline.
    pub fn handle_timeout<R>(&mut self, clock: impl Fn() -> Instant) -> Effects<R> {
        let now = clock();
        let mut effects = Effects::default();
        if matches!(self.waiting, BlockedOn::Install { .. }) {
            return effects;
        }
        if self.freeze_deadline().is_some_and(|at| at <= now) {
            self.freeze(now, &mut effects);
        }
        if self.compaction.is_batch_due(self.applier.store(), now) {
            self.compact(clock, &mut effects);
        }
        effects
    }

    fn is_blocked(&self) -> bool {
        !matches!(self.waiting, BlockedOn::Nothing) && !injected_bug!("install-does-not-wait")
    }

    fn handle_input<R>(
        &mut self,
        input: Input,
        now: Instant,
        clock: &impl Fn() -> Instant,
        answered_here: &impl Fn(u64) -> bool,
        caller: &mut Caller<
            impl FnMut(Option<Operation>, bool, Duration),
            impl FnMut(&mut Effects<R>),
        >,
        effects: &mut Effects<R>,
    ) -> Result<(), String> {
        match input {
            Input::Apply(job) => self.apply(job, clock, answered_here, caller, effects),
            Input::Install(snapshot) => {
                self.install(&snapshot, now, effects);
                Ok(())
            }
            Input::Installed(view) => self.installed(view, clock, effects),
            Input::Committed(_) => {
                self.committed(now, effects);
                Ok(())
            }
            Input::StorageVersion(version) => {
                if version < STORAGE_VERSION_SINCE {
                    // Servers of that version do not know the field, and refuse to start if it exists.
                    self.applier
                        .backend()
                        .delete(Bucket::Meta, schema::STORAGE_VERSION.as_bytes());
                } else {
                    self.applier.set_storage_version(version);
                }
                self.commit_soon(now);
                Ok(())
            }
            Input::Repair(order) => {
                self.obey(order, effects);
                Ok(())
            }
            Input::Report(report) => {
                self.follow_report(report, effects);
                self.flush(now, effects);
                Ok(())
            }
            Input::ForceSnapshot => {
                self.force_snapshot = true;
                self.commit_soon(now);
                Ok(())
            }
            Input::FlushAfterCompaction(reply) if self.compaction.is_active() => {
                let revision = self.applier.store().compact_revision();
                (self.waiters).push_after_compaction(Revision(revision), Waiter::Flush(reply));
                Ok(())
            }
            Input::Flush(reply) | Input::FlushAfterCompaction(reply) => {
                self.waiters.push(Waiter::Flush(reply));
                self.flush(now, effects);
                Ok(())
            }
        }
    }

    fn committed<R>(&mut self, now: Instant, effects: &mut Effects<R>) {
        self.committing = false;
        self.clear_held_commit();
        self.compaction.end_commit(now);
        if std::mem::take(&mut self.scheduled_compaction_is_buffered) {
            failpoint("compactAfterCommitScheduledCompact");
        }
        if matches!(self.waiting, BlockedOn::Commit) {
            self.waiting = BlockedOn::Nothing;
        }
        self.answer_waiters(effects);
        self.flush(now, effects);
    }

    fn answer_waiters<R>(&mut self, effects: &mut Effects<R>) {
        for waiter in self.waiters.end_commit() {
            match waiter {
                Waiter::Flush(reply) => effects.flushed.push(reply),
                Waiter::Compaction(id, response) => effects.answers.push((id, Ok(*response))),
            }
        }
    }

    /// Begins a commit before its time if a caller or a compaction waits for it.
    fn flush<R>(&mut self, now: Instant, effects: &mut Effects<R>) {
        if self.waiters.needs_commit() || self.compaction.needs_commit() {
            self.freeze(now, effects);
        }
    }

    fn apply<R>(
        &mut self,
        job: ApplyJob,
        clock: &impl Fn() -> Instant,
        answered_here: &impl Fn(u64) -> bool,
        caller: &mut Caller<
            impl FnMut(Option<Operation>, bool, Duration),
            impl FnMut(&mut Effects<R>),
        >,
        effects: &mut Effects<R>,
    ) -> Result<(), String> {
        invariant!(
            !self.is_installing(),
            "entries are applied to a database that is being replaced"
        );
        effects.answers.reserve(job.entries.len());
        effects.watch.reserve(job.entries.len());
        let mut done = 0;
        let mut now = clock();
        let mut run_ends = now + PUT_RUN_MAX;
        for entry in &job.entries {
            if effects.progress.is_some() && (done == 0 || !is_put(entry) || now >= run_ends) {
                run_ends = now + PUT_RUN_MAX;
                (caller.execute)(effects);
            }
            self.hand_over_events(effects);
            while self.compaction.is_overdue(now) {
                now = self.compact(clock, effects);
            }
            failpoint(match entry.entry_type {
                NORMAL_ENTRY => "beforeApplyOneEntryNormal",
                _ => "beforeApplyOneConfChange",
            });
            let applied = match self.applier.apply(entry, answered_here) {
                Err(StateError::Damaged(error)) if !self.applier.backend().is_poisoned() => {
                    self.hold_entry(entry, &error.0);
                    break;
                }
                applied => applied.map_err(|error| error.to_string())?,
            };
            done += 1;
            let began = std::mem::replace(&mut now, clock());
            let took = now.saturating_duration_since(began);
            if took > self.params.warn_apply {
                super::slow_requests::warn_of_entry(entry, &applied, took, self.params.warn_apply);
            }
            let (operation, success) = (applied.operation, succeeded(&applied));
            let has_attributes = applied.effects.contains(&Effect::ClusterAttributes);
            if has_attributes {
                (self.history).note_change(&self.cluster, self.applier.cluster(), &entry.data);
            }
            self.outcome(applied, now, answered_here, effects)?;
            self.publisher.state.set_position(self.applier.progress());
            effects.progress = Some(self.applier.progress());
            (caller.seen)(operation, success, took);
            if has_attributes || entry.entry_type != NORMAL_ENTRY {
                effects.raft.push(RaftInput::Membership(
                    entry.index,
                    Arc::clone(&self.cluster),
                ));
                self.commit_soon(now);
            }
            self.note_due_snapshot(entry);
            self.count_replay(entry, took, now);
            self.freeze_if_full(now, effects);
            self.retain(entry);
            if self.is_blocked() {
                break;
            }
        }
        self.publisher.end_batch(&effects.leases, now);
        self.dirty(now);
        self.history.note_applied(self.applier.progress().term);
        effects.progress = Some(self.applier.progress());
        if done < job.entries.len() {
            rare_branch!("a batch of entries is interrupted");
            let ApplyJob {
                mut entries,
                responses,
            } = job;
            entries.drain(..done);
            self.held
                .push_front(Input::Apply(ApplyJob { entries, responses }));
        } else {
            effects.raft.push(RaftInput::Applied(job.responses));
        }
        Ok(())
    }

    fn hand_over_events<R>(&self, effects: &mut Effects<R>) {
        if let Some(hub) = self.hub.as_ref().filter(|_| !effects.watch.is_empty()) {
            hub.publish(effects.watch.drain(..), &mut ReplyBatch::default());
        }
    }

    /// Marks the state for a `.snap` file at the same entries as etcd, whatever the batches of the commit stage contain. Large
    /// entries get one earlier.
    fn note_due_snapshot(&mut self, entry: &Entry) {
        self.bytes_since_snapshot += bytes_in_memory(entry);
        let position = self.applier.progress();
        if position.index.since(self.last_snapshot) > self.params.snapshot_count
            || self.bytes_since_snapshot >= self.params.snapshot_bytes
        {
            (self.last_snapshot, self.bytes_since_snapshot) = (position.index, 0);
            self.due_snapshots.push(SnapshotPoint {
                position,
                cluster: Arc::clone(&self.cluster),
            });
        }
    }

    fn outcome<R>(
        &mut self,
        applied: Applied,
        now: Instant,
        answered_here: &impl Fn(u64) -> bool,
        effects: &mut Effects<R>,
    ) -> Result<(), String> {
        if !applied.changes.events.is_empty() {
            self.compaction.record_changes(applied.changes.events.len());
            effects.watch.push(WatchChange::Changes(applied.changes));
        }
        for effect in applied.effects {
            match effect {
                Effect::ConfChange(change) => {
                    let index = self.applier.progress().index;
                    effects.raft.push(RaftInput::ConfChange(index, change));
                }
                Effect::Membership(change) => {
                    effects.membership.push(change);
                    self.publish_cluster(effects);
                }
                Effect::ClusterAttributes => {
                    let before = self.cluster.version;
                    self.publish_cluster(effects);
                    self.check_cluster_version(before)?;
                    effects.events.push(Event::ClusterAttributes);
                }
                Effect::RemovedSelf => effects.events.push(Event::RemovedSelf),
                Effect::RaiseNoSpace => effects.events.push(Event::NoSpace),
                Effect::FirstCommitInTerm => {
                    let term = self.applier.progress().term;
                    self.publish_lease(LeaseChange::FirstCommitInTerm(term), now, effects);
                    effects.events.push(Event::FirstCommitInTerm);
                }
                Effect::LeaseGranted { id, ttl_seconds } => {
                    self.publish_lease(LeaseChange::Granted { id, ttl_seconds }, now, effects);
                }
                Effect::LeaseRevoked(id) => {
                    self.publish_lease(LeaseChange::Revoked(id), now, effects)
                }
                Effect::TokenAssigned(token) => self.publisher.tokens.add(token, now),
                Effect::Ignored(what) => {
                    tracing::warn!(
                        request = what,
                        "ignored a request of the version-2 API or of an unknown member"
                    )
                }
            }
        }
        if let Ok(Response::Alarm(_)) = &applied.outcome {
            self.publisher
                .state
                .set_alarms(self.applier.alarms().clone());
            effects.alarms = Some(self.applier.alarms().clone());
        }
        if let Ok(Response::Compaction(_, physical)) = &applied.outcome {
            failpoint("compactBeforeCommitScheduledCompact");
            self.scheduled_compaction_is_buffered = true;
            // The members soon compare the hash of this compaction.
            effects.hashes.extend(self.applier.store().take_hash_job());
            self.compaction.begin(now);
            self.commit_soon(now);
            if *physical {
                if let (true, Ok(response)) = (answered_here(applied.request_id), applied.outcome) {
                    let revision = self.applier.store().compact_revision();
                    let waiter = Waiter::Compaction(applied.request_id, Box::new(response));
                    self.waiters
                        .push_after_compaction(Revision(revision), waiter);
                    (effects.raft).push(RaftInput::AppliedUnanswered(applied.request_id));
                }
                return Ok(());
            }
        }
        if applied.request_id != 0 {
            effects.answers.push((
                applied.request_id,
                applied.outcome.map_err(ApplyError::into),
            ));
        }
        Ok(())
    }

    /// After a change of the cluster version, checks that this server is compatible. A downgrade forces a snapshot
    /// for older servers.
    fn check_cluster_version(&mut self, before: Option<Version>) -> Result<(), String> {
        let Some(version) = self.cluster.version else {
            return Ok(());
        };
        version::check_program(version).map_err(|error| error.to_string())?;
        if let Some(before) = before.filter(|before| version < *before) {
            tracing::info!(
                "prev-cluster-version" = %before,
                "new-cluster-version" = %version,
                "Cluster version downgrade detected, forcing snapshot"
            );
            self.force_snapshot = true;
        }
        Ok(())
    }

    fn publish_cluster<R>(&mut self, effects: &mut Effects<R>) {
        self.cluster = Arc::new(self.applier.cluster().clone());
        self.publisher.state.set_cluster(Arc::clone(&self.cluster));
        effects.cluster = Some(Arc::clone(&self.cluster));
    }

    fn publish_lease<R>(&self, change: LeaseChange, now: Instant, effects: &mut Effects<R>) {
        self.publisher.change_lease(change, now);
        effects.leases.push(change);
    }

    fn freeze_deadline(&self) -> Option<Instant> {
        (self.freeze_at).map(|at| self.pause_ends_at.map_or(at, |end| end.min(at)))
    }

    fn dirty(&mut self, now: Instant) {
        self.pause_ends_at = self.params.batch_pause.map(|pause| now + pause);
        if self.freeze_at.is_none() {
            self.freeze_at = Some(now + self.params.batch_interval);
        }
    }

    /// Ends the batch with the next timeout, whatever the interval.
    fn commit_soon(&mut self, now: Instant) {
        self.freeze_at = Some(now);
    }

    /// Entries that change little, such as refused transactions, never fill a batch. A `.snap` file does not wait for one either.
    fn count_replay(&mut self, entry: &Entry, took: Duration, now: Instant) {
        let (bytes, time) = &mut self.replay;
        *bytes += bytes_in_memory(entry);
        *time += took;
        if *bytes >= self.params.batch_bytes
            || *time >= REPLAY_TIME_MAX
            || self.force_snapshot
            || !self.due_snapshots.is_empty()
        {
            self.commit_soon(now);
        }
    }

    /// Passes a full batch to the commit stage at once. If the commit stage is still writing the previous batch and
    /// the buffer is full too, apply waits.
    fn freeze_if_full<R>(&mut self, now: Instant, effects: &mut Effects<R>) {
        let (ops, bytes) = self.applier.backend().live();
        if ops >= self.params.batch_limit || bytes >= self.params.batch_bytes {
            self.commit_soon(now);
            self.freeze(now, effects);
        }
        if self.committing && self.applier.backend().pending().1 >= self.params.buffer_bytes_max {
            rare_branch!("apply waits for the commit stage");
            self.waiting = BlockedOn::Commit;
        }
    }

    /// Passes the buffered changes to the commit stage, unless that stage is busy with a commit or an installation. This is
    /// the only way by which changes reach the database file.
    fn freeze<R>(&mut self, now: Instant, effects: &mut Effects<R>) {
        if self.committing {
            return;
        }
        if self.is_installing() && !injected_bug!("flush-during-install") {
            rare_branch!("a flush waits for an installation");
            return;
        }
        (self.freeze_at, self.pause_ends_at) = (None, None);
        let progress = self.applier.progress();
        if progress == self.frozen_position && self.applier.backend().live().0 == 0 {
            self.waiters.begin_commit();
            return self.answer_waiters(effects);
        }
        invariant!(
            progress.index >= self.frozen_position.index,
            "the database would go back from {:?} to {progress:?}",
            self.frozen_position
        );
        failpoint("commitBeforePreCommitHook");
        self.applier.save_consistent_index();
        failpoint("commitAfterPreCommitHook");
        let Some(batch) = self.applier.backend().freeze() else {
            self.freeze_at = Some(now + self.params.batch_interval);
            return;
        };
        if !injected_bug!("flush-waits-for-idle") {
            self.waiters.begin_commit();
        }
        self.compaction.begin_commit(now);
        self.committing = true;
        self.replay = Default::default();
        self.frozen_position = progress;
        effects.commit.push(CommitInput::Commit(CommitJob {
            batch,
            progress,
            cluster: Arc::clone(&self.cluster),
            force_snapshot: std::mem::take(&mut self.force_snapshot),
            due_snapshots: std::mem::take(&mut self.due_snapshots),
        }));
    }

    /// Runs one batch of a compaction, and returns the time of its end.
    fn compact<R>(&mut self, clock: impl Fn() -> Instant, effects: &mut Effects<R>) -> Instant {
        let store = self.applier.store();
        effects.hashes.extend(store.take_hash_job());
        let batch = self.compaction.step(store, clock);
        let now = batch.started + batch.took;
        effects.compacted.push(batch);
        self.dirty(now);
        if let CompactionProgress::Finished(revision) = batch.progress {
            tracing::info!(
                "compact-revision" = revision,
                "finished scheduled compaction"
            );
            self.waiters.compacted(Revision(revision));
            self.commit_soon(now);
        } else if !self.compaction.is_active() {
            (self.waiters).compacted(Revision(self.applier.store().compact_revision()));
        }
        self.flush(now, effects);
        now
    }

    /// Starts to install the database of a raft snapshot. Clients with older requests get no reply from this member:
    /// if their requests were committed, the snapshot contains them.
    fn install<R>(&mut self, snapshot: &Snapshot, now: Instant, effects: &mut Effects<R>) {
        let metadata = snapshot.metadata.clone().unwrap_or_default();
        let progress = AppliedPosition {
            index: metadata.index,
            term: metadata.term,
        };
        if progress.index <= self.applier.progress().index {
            return;
        }
        tracing::info!(
            "current-applied-index" = self.applier.progress().index.0,
            "incoming-leader-snapshot-index" = progress.index.0,
            "incoming-leader-snapshot-term" = progress.term.0,
            "applying snapshot"
        );
        let received = self
            .params
            .snap_dir
            .join(ferrite_wal::snap::snap_db_name(progress.index));
        if self.committing {
            rare_branch!("an installation begins during a commit");
        }
        effects.commit.push(CommitInput::Install { received });
        self.waiting = BlockedOn::Install {
            progress,
            since: now,
        };
    }

    fn installed<R>(
        &mut self,
        view: Arc<DatabaseView>,
        clock: &impl Fn() -> Instant,
        effects: &mut Effects<R>,
    ) -> Result<(), String> {
        let BlockedOn::Install { progress, since } = self.waiting else {
            return Err("a database was put in place that nobody asked for".into());
        };
        let found = DatabaseMetadata::read(&*view).map_err(|error| error.to_string())?;
        if found.progress.index != progress.index {
            return Err(format!(
                "the database received for raft snapshot {} holds applied index {}",
                progress.index, found.progress.index
            ));
        }
        if let Some(version) = found.version() {
            version::check_program(version).map_err(|error| error.to_string())?;
        }
        let before = self.applier.cluster();
        let cluster = Cluster {
            max_learners: before.max_learners,
            ..found.cluster(before.id.0)
        };
        let (state, members) = (&self.publisher.state, Arc::new(cluster.clone()));
        if self.has_skipped_entries() || self.repair_status().lock().is_outvoted() {
            // A leader has missed grants and revocations. New deadlines in the same term would revive leases whose expiry it has
            // decided, so it sets them in a new term.
            self.publisher.leases.end_term(progress.term);
            effects.raft.push(RaftInput::EndTerm(progress.term));
        }
        let publish = |alarms: &Alarms| {
            state.set_cluster(members);
            state.set_alarms(alarms.clone());
            state.set_position(progress);
        };
        let installed = self.applier.install(view, cluster, progress, publish);
        installed.map_err(|error| error.to_string())?;
        tracing::info!("applySnapshot: opened snapshot backend");
        let now = clock();
        self.end_repair(effects);
        self.waiting = BlockedOn::Nothing;
        self.committing = false;
        self.freeze_at = None;
        self.frozen_position = progress;
        self.last_snapshot = progress.index;
        self.due_snapshots.clear();
        self.compaction.restart(self.applier.store(), now);
        if !self.compaction.is_active() {
            self.waiters.compacted(Revision::MAX);
        }
        self.publish_cluster(effects);
        effects.alarms = Some(self.applier.alarms().clone());
        self.history.note_applied(progress.term);
        effects.progress = Some(progress);
        effects.raft.push(RaftInput::Membership(
            progress.index,
            Arc::clone(&self.cluster),
        ));
        effects.replace_peers = true;
        self.publisher.state.installed.notify_waiters();
        effects.watch.push(WatchChange::SnapshotInstalled(Revision(
            self.applier.store().current_revision(),
        )));
        effects.events.push(Event::ClusterAttributes);
        effects.commit.push(CommitInput::InstallApplied);
        self.flush(now, effects);
        effects.raft.push(RaftInput::DatabaseDurable {
            index: progress.index,
            conf_state: self.applier.cluster().conf_state(),
        });
        tracing::info!(
            "incoming-leader-snapshot-index" = progress.index.0,
            took = ?now.saturating_duration_since(since),
            "applied snapshot"
        );
        Ok(())
    }
}
