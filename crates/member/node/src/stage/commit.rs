//! The commit stage: writes the database file.
//!
//! After a commit makes the database durable up to an index, the stage writes the `.snap` file, then its record in
//! the log, then releases the old part of the log (`recovery/recover.rs` lists what a crash leaves). All file operations
//! use the member's [`Disk`]. After an error the stage must not be used again.
//!
//! A defragmentation ([`ferrite_datadir::defrag`]) runs in batches between the commits.
//!
//! The stage runs beside the apply stage. A batch ends between two entries and carries the applied index. Readers switch from the buffer
//! to the file in one step. An error at or after the rename of a defragmented file ends the process, because the rename may have taken
//! effect.
//!
//! A large batch is encoded and written in parts, into free pages. One meta page then makes all parts visible.

use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use ferrite_apply::AppliedPosition;
use ferrite_bolt::CommitStats;
use ferrite_datadir::DatabaseOptions;
use ferrite_datadir::defrag::{Defrag, DefragError};
use ferrite_datadir::disk::Disk;
use ferrite_datadir::engine::{DatabaseView, Engine};
use ferrite_datadir::files::DatabaseFiles;
use ferrite_datadir::replay::{Replay, ReplayError};
use ferrite_failpoints::failpoint;
use ferrite_injected_bugs::{injected_bug, invariant, rare_branch};
use ferrite_membership::{Cluster, v2store};
use ferrite_mvcc::schema::{self, Bucket};
use ferrite_mvcc::{Backend, Batch, FileView as _};
use ferrite_proto::raftpb::{ConfState, Snapshot, SnapshotMetadata};
use ferrite_proto::{LogIndex, walpb};
use ferrite_wal::snap::SnapDir;
use parking_lot::Mutex;

/// Changes to commit, and the position that they bring the file to.
pub struct CommitJob {
    /// The changes.
    pub batch: Arc<Batch>,
    /// The applied index and term after these changes.
    pub progress: AppliedPosition,
    /// The membership at that index.
    pub cluster: Arc<Cluster>,
    /// Write a `.snap` file even if few entries were applied since the last one.
    pub force_snapshot: bool,
    /// A `.snap` file is due for each of these states, which the changes contain. The oldest is first.
    pub due_snapshots: Vec<SnapshotPoint>,
}

/// Inputs of the stage.
pub enum Input {
    /// Commit these changes.
    Commit(CommitJob),
    /// Replace the database by one that was received with a raft snapshot.
    Install {
        /// The received file.
        received: PathBuf,
    },
    /// Write these verified pairs of the key bucket again.
    Rewrite(Vec<(Bytes, Bytes)>),
    /// Replace the database by the one that a repair has fetched, after this replay.
    Replace(Replay),
    /// The apply stage has loaded its state from the new database.
    InstallApplied,
    /// Defragment the file. The ticket is returned when that is done.
    Defragment {
        /// Identifies the caller.
        ticket: u64,
    },
    /// Copy the next batch of the defragmentation.
    ContinueDefrag,
}

impl std::fmt::Debug for Input {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Input::Commit(job) => write!(out, "Commit({})", job.progress.index),
            Input::Install { received } => write!(out, "Install({})", received.display()),
            other => std::mem::discriminant(other).fmt(out),
        }
    }
}

/// What the apply stage must know about damage and its repair.
pub enum Report {
    /// This batch has met damage, for this reason. Nothing was written.
    Held(CommitJob, String),
    /// The result of [`Input::Rewrite`].
    Rewritten(Result<(), String>),
    /// Why the replay of [`Input::Replace`] has failed. The damaged database stays in use.
    NotReplaced(String),
}

impl From<Report> for Effects {
    fn from(report: Report) -> Self {
        Effects {
            report: Some(report),
            ..Effects::default()
        }
    }
}

/// The state that a `.snap` file describes.
#[derive(Debug, Clone)]
pub struct SnapshotPoint {
    /// The applied index and term.
    pub position: AppliedPosition,
    /// The membership at that index.
    pub cluster: Arc<Cluster>,
}

/// The database file is durable up to this index.
#[derive(Debug)]
pub struct Durable {
    /// Applied index inside the file.
    pub index: LogIndex,
    /// Membership inside the file.
    pub conf_state: ConfState,
}

/// The effects of one input. Notify raft first, then the log stage, then the apply stage.
#[derive(Default)]
pub struct Effects {
    /// For the raft stage; `None` if a raft snapshot has replaced the database since the batch was made.
    pub durable: Option<Durable>,
    /// For the log stage: a `.snap` file covers the log up to each of these snapshots.
    pub snapshots: Vec<walpb::Snapshot>,
    /// Number of writes to the version-2 store that each `.snap` file stands for, as etcd counts them.
    pub v2_writes: Vec<v2store::Writes>,
    /// For the apply stage: the batch up to this index is committed.
    pub committed: Option<LogIndex>,
    /// Durations of the commit.
    pub stats: Option<CommitStats>,
    /// For the apply stage: the received database is installed.
    pub installed: Option<Arc<DatabaseView>>,
    /// For the apply stage.
    pub report: Option<Report>,
    /// Finished defragmentations, by ticket, with their results.
    pub defragmented: Vec<(u64, Result<(), String>)>,
    /// Pass another [`Input::ContinueDefrag`] after the pause that the pacer gives, and after the inputs that wait by then.
    pub continue_defrag: bool,
}

/// The state of the stage.
pub struct CommitStage {
    /// The buffer whose batches are committed.
    pub backend: Backend,
    /// The open file, shared with the code that sends it to other members.
    pub engine: Arc<Mutex<Engine>>,
    /// The disk that holds the files.
    pub disk: Disk,
    /// The `.snap` files.
    pub snaps: SnapDir,
    /// The paths of the database file and its index file.
    pub files: DatabaseFiles,
    /// Options for opening the database file.
    pub database_options: DatabaseOptions,
    /// `.snap` files to keep; 0 for all.
    pub max_snapshots: usize,
    /// Index of the newest `.snap` file.
    pub last_snapshot: LogIndex,
    /// The defragmentation and its callers.
    pub defragmentation: DefragQueue,
}

impl DefragQueue {
    /// Whether a defragmentation is in progress.
    pub fn under_way(&self) -> bool {
        self.rewrite.is_some()
    }
}

/// The defragmentation in progress and the callers that wait for one.
#[derive(Default)]
pub struct DefragQueue {
    rewrite: Option<Defrag>,
    /// Callers that this defragmentation serves.
    current: Vec<u64>,
    /// Callers that asked after it had begun, or while it could not begin.
    waiting: Vec<u64>,
    /// The database was replaced, but the apply stage has not loaded it yet. No other file may replace it until then.
    installing: bool,
}

impl CommitStage {
    /// Handles one input.
    ///
    /// # Errors
    /// The database cannot be written. The member must stop.
    pub fn step(&mut self, input: Input) -> Result<Effects, String> {
        match input {
            Input::Commit(sealed) => self.commit(sealed),
            Input::Rewrite(pairs) => self.rewrite_pairs(&pairs),
            Input::Replace(replay) => self.replace(&replay),
            Input::Install { received } => {
                self.install(|disk, files| disk.install_database(&received, files))
            }
            Input::InstallApplied => {
                self.defragmentation.installing = false;
                if !self.defragmentation.waiting.is_empty() {
                    rare_branch!("a defragmentation waits for an installation");
                }
                self.begin_rewrite()
            }
            Input::Defragment { ticket } => {
                self.defragmentation.waiting.push(ticket);
                self.begin_rewrite()
            }
            Input::ContinueDefrag => self.rewrite(),
        }
    }

    /// Starts a defragmentation, unless one is in progress, no caller waits, or an installation is incomplete.
    fn begin_rewrite(&mut self) -> Result<Effects, String> {
        let state = &mut self.defragmentation;
        if state.rewrite.is_some() || state.installing || state.waiting.is_empty() {
            return Ok(Effects::default());
        }
        state.current.append(&mut state.waiting);
        let old = self.engine.lock().clone();
        let options = self.database_options;
        let begun =
            Defrag::begin(&self.disk, &self.files.database, &old, options).and_then(|rewrite| {
                if !options.no_sync {
                    rewrite.sync_each_batch()?;
                }
                Ok(rewrite)
            });
        match begun {
            Ok(rewrite) => {
                state.rewrite = Some(rewrite);
                Ok(Effects {
                    continue_defrag: true,
                    ..Effects::default()
                })
            }
            Err(error) => self.end_rewrite(Err(error)),
        }
    }

    /// Copies the next batch. After the last one, the new file replaces the old one.
    fn rewrite(&mut self) -> Result<Effects, String> {
        let Some(mut rewrite) = self.defragmentation.rewrite.take() else {
            return Ok(Effects::default());
        };
        let old = self.engine.lock().clone();
        let mut copied = rewrite.copy(&old);
        // Commits wait meanwhile. Otherwise clients that write more than a batch for each commit would outrun the copy.
        while matches!(copied, Ok(false)) && rewrite.is_behind() {
            copied = rewrite.copy(&old);
        }
        match copied {
            Ok(false) => {
                self.defragmentation.rewrite = Some(rewrite);
                Ok(Effects {
                    continue_defrag: true,
                    ..Effects::default()
                })
            }
            Ok(true) => {
                let done = rewrite.finish(
                    &self.disk,
                    &self.files.database,
                    &old,
                    self.database_options,
                );
                match done {
                    Ok(new) => {
                        let view = new.view().map_err(|error| error.to_string())?;
                        *self.engine.lock() = new;
                        self.backend.swap_file(view);
                        self.end_rewrite(Ok(()))
                    }
                    Err(error) => self.end_rewrite(Err(error)),
                }
            }
            Err(error) => {
                rewrite.abandon(&self.disk);
                self.end_rewrite(Err(error))
            }
        }
    }

    /// Answers the current callers, and starts again for those that asked meanwhile.
    fn end_rewrite(&mut self, outcome: Result<(), DefragError>) -> Result<Effects, String> {
        if let Err(DefragError::RenameUncertain(reason)) = outcome {
            return Err(reason);
        }
        let outcome = outcome.map_err(|error| error.to_string());
        let served = std::mem::take(&mut self.defragmentation.current);
        let mut effects = self.begin_rewrite()?;
        effects
            .defragmented
            .extend(served.into_iter().map(|ticket| (ticket, outcome.clone())));
        Ok(effects)
    }

    fn rewrite_pairs(&mut self, pairs: &[(Bytes, Bytes)]) -> Result<Effects, String> {
        // After an installation, the pairs concern the old file.
        if !self.defragmentation.installing {
            let engine = self.engine.lock().clone();
            match engine.rewrite(pairs).and_then(|()| engine.view()) {
                Ok(view) => self.backend.swap_file(view),
                Err(error) if error.is_damage() => {
                    return Ok(Report::Rewritten(Err(error.to_string())).into());
                }
                Err(error) => return Err(error.to_string()),
            }
        }
        Ok(Report::Rewritten(Ok(())).into())
    }

    fn replace(&mut self, replay: &Replay) -> Result<Effects, String> {
        let (path, index) = (self.files.fetched_database(), self.files.fetched_index());
        let fetched = self.disk.open_database(&path, index, self.database_options);
        if let Err(error) = fetched
            .map_err(ReplayError::from)
            .and_then(|fetched| replay.run(&fetched))
        {
            return Ok(Report::NotReplaced(error.to_string()).into());
        }
        self.install(Disk::install_fetched)
    }

    fn commit(&mut self, sealed: CommitJob) -> Result<Effects, String> {
        let index = sealed.progress.index;
        invariant!(
            !self.defragmentation.installing,
            "the changes up to entry {index} belong to a replaced database"
        );
        let engine = self.engine.lock().clone();
        let stats = match engine.commit(&sealed.batch) {
            Err(error) if error.is_damage() => {
                return Ok(Report::Held(sealed, error.to_string()).into());
            }
            stats => stats.map_err(|error| error.to_string())?,
        };
        let view = engine.view().map_err(|error| error.to_string())?;
        // A page that cannot be read is left to the repair.
        let stored = || {
            view.get(Bucket::Meta, schema::CONSISTENT_INDEX.as_bytes())
                .ok()
        };
        invariant!(
            stored().is_none_or(|it| it.as_deref() == Some(&index.0.to_be_bytes())),
            "the commit up to entry {index} has stored the applied index {:?}",
            stored()
        );
        let still_current = self.backend.commit_done(view);
        let mut effects = match self.mirror_to_defrag(&sealed.batch) {
            Ok(()) => Effects::default(),
            Err(error) => self.end_rewrite(Err(error))?,
        };
        effects.committed = Some(index);
        effects.stats = Some(stats);
        if still_current {
            effects.durable = Some(Durable {
                index,
                conf_state: sealed.cluster.conf_state(),
            });
            for point in self.snapshot_points(&sealed) {
                effects.snapshots.push(self.save_snapshot(&point)?);
                effects.v2_writes.push(v2store::writes(&point.cluster));
            }
        }
        Ok(effects)
    }

    /// Returns the states in a committed batch that get a `.snap` file, without those whose files would be purged at once.
    fn snapshot_points(&self, sealed: &CommitJob) -> Vec<SnapshotPoint> {
        let mut points = sealed.due_snapshots.clone();
        if sealed.force_snapshot {
            points.push(SnapshotPoint {
                position: sealed.progress,
                cluster: Arc::clone(&sealed.cluster),
            });
        }
        points.dedup_by_key(|point| point.position.index);
        points.retain(|point| point.position.index > self.last_snapshot);
        if self.max_snapshots > 0 {
            points.drain(..points.len().saturating_sub(self.max_snapshots));
        }
        points
    }

    /// Applies a committed batch to the defragmentation in progress. If that fails, the defragmentation is aborted.
    fn mirror_to_defrag(&mut self, batch: &Batch) -> Result<(), DefragError> {
        let Some(mut rewrite) = self.defragmentation.rewrite.take() else {
            return Ok(());
        };
        if injected_bug!("defragmentation-forgets") {
            self.defragmentation.rewrite = Some(rewrite);
            return Ok(());
        }
        match rewrite.apply_batch(batch) {
            Ok(()) => {
                self.defragmentation.rewrite = Some(rewrite);
                Ok(())
            }
            Err(error) => {
                rewrite.abandon(&self.disk);
                Err(error)
            }
        }
    }

    fn save_snapshot(&mut self, point: &SnapshotPoint) -> Result<walpb::Snapshot, String> {
        let AppliedPosition { index, term } = point.position;
        let conf_state = point.cluster.conf_state();
        let snapshot = Snapshot {
            data: Bytes::from(v2store::encode(&point.cluster)),
            metadata: Some(SnapshotMetadata {
                conf_state: Some(conf_state.clone()),
                index,
                term,
            }),
        };
        self.snaps
            .save(&snapshot)
            .map_err(|error| error.to_string())?;
        self.last_snapshot = index;
        release_received(&self.snaps, index);
        tracing::info!("snapshot-index" = index.0, "saved snapshot to disk");
        Ok(walpb::Snapshot {
            index,
            term,
            conf_state: Some(conf_state),
        })
    }

    /// Renames the received file over the current one. Open readers keep the old file. A defragmentation in progress
    /// is abandoned and restarts from the received file.
    fn install(
        &mut self,
        rename: impl FnOnce(&Disk, &DatabaseFiles) -> std::io::Result<()>,
    ) -> Result<Effects, String> {
        let state = &mut self.defragmentation;
        state.installing = true;
        state.waiting.append(&mut state.current);
        if let Some(rewrite) = state.rewrite.take() {
            rare_branch!("an installation ends a defragmentation");
            rewrite.abandon(&self.disk);
        }
        rename(&self.disk, &self.files)
            .map_err(|error| format!("renaming the received database: {error}"))?;
        failpoint("applyBeforeOpenSnapshot");
        let engine = self
            .disk
            .open_database(
                &self.files.database,
                self.files.index(),
                self.database_options,
            )
            .map_err(|error| error.to_string())?;
        failpoint("applyAfterOpenSnapshot");
        let view = engine.view().map_err(|error| error.to_string())?;
        *self.engine.lock() = engine;
        Ok(Effects {
            installed: Some(view),
            ..Effects::default()
        })
    }
}

/// Removes the received databases up to the `applied` index. None of them can be installed, so one that stays only takes space.
pub(crate) fn release_received(snaps: &SnapDir, applied: LogIndex) {
    if let Err(error) = snaps.release_received(applied) {
        tracing::warn!(%error, "failed to remove orphaned .snap.db file");
    }
}
