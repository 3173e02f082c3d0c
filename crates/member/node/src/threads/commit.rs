//! The commit thread: the only thread that writes the database file. It runs the commit stage and passes its effects
//! to the other threads.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use ferrite_metrics::Metrics;

use super::OnFatal;
use crate::channel::queue::{Queue, QueueState};
use crate::channel::sync::Arc;

use crate::stage::apply::Input as ApplyInput;
use crate::stage::commit::{CommitStage, Effects, Input as CommitInput};
use crate::stage::log::Input as LogInput;
use crate::stage::pacer::{Pacer, Work};
use crate::stage::raft::Input;
use crate::state::wait::Waiters;

/// Commits that take longer than this are logged.
const SLOW_COMMIT: Duration = Duration::from_secs(1);

/// The state and the channels of the thread.
pub struct CommitThread<R> {
    /// The stage.
    pub stage: CommitStage,
    /// Its inputs.
    pub queue: Queue<CommitInput>,
    /// Learns how far the database file is durable.
    pub raft: Queue<Input<R>>,
    /// Learns that a commit is complete.
    pub apply: Queue<ApplyInput>,
    /// Learns which part of the log can be released.
    pub wal: Queue<LogInput>,

    /// Clients that wait for a defragmentation.
    pub defragmentations: Arc<Waiters<Result<(), String>>>,
    /// Decides the pauses of a defragmentation.
    pub pacer: Pacer,
    /// The metrics of this process.
    pub metrics: Arc<Metrics>,
    /// When the defragmentation in progress began.
    pub defragmenting: Option<Instant>,
    /// Called when the disk fails.
    pub on_fatal: OnFatal,
}

impl<R: Send + 'static> CommitThread<R> {
    /// Runs until the queue is closed.
    pub fn run(mut self) {
        let mut batch = VecDeque::new();
        // When the defragmentation in progress continues.
        let mut resume_at: Option<Instant> = None;
        while self.queue.recv_batch(&mut batch, resume_at) == QueueState::Open {
            if resume_at.take_if(|at| *at <= Instant::now()).is_some() {
                batch.push_back(CommitInput::ContinueDefrag);
            }
            for command in batch.drain(..) {
                let started = Instant::now();
                match self.stage.step(command) {
                    Ok(effects) => {
                        self.record_metrics(&effects, started);
                        if effects.continue_defrag {
                            let now = Instant::now();
                            let pause = self.pacer.charge(Work::Defragmentation, started, now);
                            resume_at = Some(now + pause);
                        }
                        self.execute(effects, started);
                    }
                    Err(reason) => {
                        let path = self.stage.files.database.display();
                        self.on_fatal
                            .report(format!("the database {path} cannot be written: {reason}"));
                        return;
                    }
                }
            }
        }
    }

    fn record_metrics(&mut self, effects: &Effects, started: Instant) {
        let metrics = &self.metrics;
        if let Some(stats) = &effects.stats {
            metrics.commit.observe(started.elapsed());
            // Merging and splitting pages is one operation here, so all of it is recorded as spill time.
            metrics.commit_rebalance.observe(Duration::ZERO);
            metrics.commit_spill.observe(stats.rebuild);
            metrics.commit_write.observe(stats.write + stats.sync);
        }
        for written in &effects.v2_writes {
            metrics.v2_store_written(written.created, written.set);
        }
        let ended = !effects.defragmented.is_empty();
        if ended && let Some(began) = self.defragmenting.take() {
            metrics.defrag.observe(began.elapsed());
        }
        let under_way = self.stage.defragmentation.under_way();
        if under_way && self.defragmenting.is_none() {
            self.defragmenting = Some(started);
        }
        metrics.defrag_inflight.set(under_way.into());
    }

    fn execute(&self, effects: Effects, started: Instant) {
        let now = Instant::now();
        let took = now.saturating_duration_since(started);
        if effects.committed.is_some() && took > SLOW_COMMIT {
            tracing::warn!(took = ?took, "slow commit of the database file");
        }
        if let Some(durable) = effects.durable {
            self.raft.push(Input::DatabaseDurable {
                index: durable.index,
                conf_state: durable.conf_state,
            });
        }
        for record in effects.snapshots {
            self.wal.push(LogInput::Snapshot(record));
        }
        if let Some(index) = effects.committed {
            self.apply.push(ApplyInput::Committed(index));
        }
        if let Some(report) = effects.report {
            self.apply.push(ApplyInput::Report(report));
        }
        if let Some(view) = effects.installed {
            self.apply.push(ApplyInput::Installed(view));
        }
        for (ticket, outcome) in effects.defragmented {
            self.defragmentations.answer(ticket, outcome);
        }
    }
}
