//! The log stage: owns the write-ahead log. It decides the order of writes, and which messages may be sent once they
//! are durable.
//!
//! The apply stage runs ahead of the log, so its inputs for the commit stage pass through this queue. They follow the jobs with
//! their entries and their term, and leave after the sync. The database therefore never has more than the log.
//!
//! File operations use the log's [`Fs`](ferrite_wal::fs::Fs), which a simulation replaces. After an error the stage
//! must not be used again, because the contents of the disk are unknown.

use std::collections::VecDeque;

use ferrite_datadir::fault_marker::Marker;
use ferrite_failpoints::failpoint;
use ferrite_injected_bugs::{injected_bug, invariant, rare_branch};
use ferrite_proto::raftpb::{HardState, Message, Snapshot};
use ferrite_proto::{LogIndex, MemberId, walpb};
use ferrite_wal::snap::SnapDir;
use ferrite_wal::{Error, Wal};

use super::raft::{PersistJob, Persisted};
use super::{commit, invariants};

/// Inputs of the stage.
#[derive(Debug)]
pub enum Input {
    /// Make these entries durable.
    Persist(PersistJob),
    /// The database file and a `.snap` file cover the log up to this snapshot.
    Snapshot(walpb::Snapshot),
    /// Pass this to the commit stage when all earlier jobs are durable.
    Commit(commit::Input),
    /// Begin a new segment, because the last one is damaged.
    Cut,
    /// Remove the segments up to this sequence number, as far as no start needs them.
    DiscardThrough(u64),
    /// This member has proof that its log contradicts the cluster's.
    Fault {
        /// Prevents the next start.
        marker: Marker,
        /// What is wrong and how to repair it.
        reason: String,
    },
}

/// What may happen now that a batch is durable. Execute the installs first, then send the messages, then notify raft, and then the commit stage.
#[derive(Debug, Default)]
pub struct Effects {
    /// Raft snapshots that the apply stage must install before it applies later entries.
    pub installs: Vec<Snapshot>,
    /// Acknowledgements for other members.
    pub to_peers: Vec<Message>,
    /// Completed jobs, for the raft stage.
    pub persisted: Vec<Persisted>,
    /// Inputs for the commit stage.
    pub commit: Vec<commit::Input>,
    /// Why the process must stop now. In that case nothing is acknowledged.
    pub ends: Option<String>,
}

/// The state of the stage; see the module documentation.
pub struct LogStage {
    wal: Wal,
    snaps: SnapDir,
    member_id: MemberId,
    max_wals: usize,
    max_snapshots: usize,
    /// Index of the newest snapshot record in the log.
    last_snapshot: LogIndex,
    /// The end of the log at the last sync.
    durable_index: LogIndex,
}

impl LogStage {
    /// Continues an open log. `last_snapshot` is the index of its newest snapshot record. `max_wals` segments are
    /// kept after a release, 0 for all.
    pub fn new(
        wal: Wal,
        snaps: SnapDir,
        member_id: MemberId,
        max_wals: usize,
        last_snapshot: LogIndex,
    ) -> Self {
        let durable_index = wal.last_index();
        LogStage {
            wal,
            snaps,
            member_id,
            max_wals,
            max_snapshots: 0,
            last_snapshot,
            durable_index,
        }
    }

    /// Keeps this many `.snap` files, 0 for all. This stage purges them, because the newest record must keep its file.
    #[must_use]
    pub fn with_max_snapshots(self, max_snapshots: usize) -> Self {
        LogStage {
            max_snapshots,
            ..self
        }
    }

    /// The last log index covered by an fsync.
    #[cfg(feature = "simulated-disk")]
    pub fn durable_index(&self) -> LogIndex {
        self.durable_index
    }

    /// Writes a batch, followed by a single fsync if any job in it requires one.
    ///
    /// # Errors
    /// The I/O error. The member must stop.
    pub fn step(&mut self, batch: &mut VecDeque<Input>) -> Result<Effects, Error> {
        let mut effects = Effects {
            persisted: Vec::with_capacity(batch.len()),
            ..Effects::default()
        };
        let mut sync = false;
        for input in batch.drain(..) {
            match input {
                Input::Persist(job) => {
                    sync |= job.must_sync;
                    failpoint("raftBeforeSave");
                    self.persist(job, &mut effects)?;
                }
                Input::Snapshot(record) => self.snapshot(&record)?,
                Input::Commit(input) => {
                    if let commit::Input::Commit(job) = &input {
                        invariants::applied_is_logged(job.progress.index, self.wal.last_index());
                    }
                    effects.commit.push(input);
                }
                Input::Cut => self.wal.cut()?,
                Input::DiscardThrough(seq) => self.wal.discard_through(seq)?,
                Input::Fault { marker, reason } => {
                    let reason = match marker.write(&reason) {
                        Ok(()) => reason,
                        Err(error) => format!(
                            "{reason}. The file {} that keeps this member from starting again cannot be written: {error}",
                            marker.path().display()
                        ),
                    };
                    return Ok(Effects {
                        ends: Some(reason),
                        ..Effects::default()
                    });
                }
            }
        }
        if sync {
            if !injected_bug!("acknowledge-before-fsync") {
                failpoint("walBeforeSync");
                self.wal.sync()?;
                failpoint("walAfterSync");
            }
            self.durable_index = self.wal.last_index();
            failpoint("raftAfterSave");
        } else {
            // With `--force-new-cluster`, etcd drops the entries beyond the commit index that it finds.
            self.wal.flush()?;
        }
        let (written, synced) = (self.wal.last_index(), self.durable_index);
        invariant!(
            written == synced,
            "entry {written} is acknowledged, and the sync covers {synced}"
        );
        Ok(effects)
    }

    fn persist(&mut self, job: PersistJob, effects: &mut Effects) -> Result<(), Error> {
        if let Some(snapshot) = &job.snapshot {
            // The order matters after a crash: the `.snap` file, its record, then the hard state and later entries.
            failpoint("raftBeforeSaveSnap");
            self.snaps.save(snapshot)?;
            failpoint("raftBeforeWALSaveSnaphot");
            let metadata = snapshot.metadata.clone().unwrap_or_default();
            self.last_snapshot = self.last_snapshot.max(metadata.index);
            self.wal.save_snapshot(&walpb::Snapshot {
                index: metadata.index,
                term: metadata.term,
                conf_state: metadata.conf_state,
            })?;
            failpoint("raftAfterSaveSnap");
        }
        if let Some(state) = job.hard_state {
            invariants::keeps_term_and_vote(*self.wal.hard_state(), state);
        }
        if let (Some(_), Some(state), Some(first)) =
            (&job.snapshot, job.hard_state, job.entries.first())
        {
            // Only this commit index makes the record count. Without it, a start would join the entries to the discarded log.
            let commit = first.index - 1;
            self.wal
                .save(Some(&HardState { commit, ..state }), &[], false)?;
        }
        self.wal.save(
            job.hard_state
                .as_ref()
                .filter(|_| !injected_bug!("lose-hard-state")),
            &job.entries,
            job.snapshot.is_some(),
        )?;
        if let Some(snapshot) = &job.snapshot {
            failpoint("raftBeforeApplySnap");
            effects.installs.push(snapshot.clone());
            failpoint("raftAfterApplySnap");
        }
        for response in &job.responses {
            invariants::vote_is_logged(response, *self.wal.hard_state());
        }
        let own = self.member_id;
        let mut responses = job.responses;
        effects
            .to_peers
            .extend(responses.extract_if(.., |message| message.to != own));
        effects.persisted.push(Persisted {
            hard_state: job.hard_state,
            entries: job.entries,
            snapshot: job.snapshot,
            responses,
        });
        Ok(())
    }

    fn snapshot(&mut self, record: &walpb::Snapshot) -> Result<(), Error> {
        // A snapshot from the leader may be newer than this one. Its record must remain the newest, because the log
        // has no entries between the two.
        if record.index > self.last_snapshot {
            invariants::applied_is_logged(record.index, self.wal.last_index());
            self.last_snapshot = record.index;
            // A snapshot counts only if the log has a commit index that covers it, and the raft stage defers that index.
            let state = *self.wal.hard_state();
            if state.commit < record.index {
                rare_branch!("a snapshot record ahead of the commit index");
                let commit = record.index;
                (self.wal).save(Some(&HardState { commit, ..state }), &[], false)?;
            }
            failpoint("raftBeforeWALSaveSnaphot");
            self.wal.save_snapshot(record)?;
            self.wal.release_to(record.index);
            failpoint("raftAfterWALRelease");
        } else {
            rare_branch!("a snapshot record behind a received snapshot");
        }
        self.snaps.purge(self.max_snapshots, self.last_snapshot)?;
        if self.max_wals > 0 {
            self.wal.purge(self.max_wals)?;
        }
        Ok(())
    }
}
