//! The log thread: the only thread that writes the write-ahead log.
//!
//! It takes all waiting jobs, and the log stage writes them with a single sync. Then it sends what that sync allows,
//! for example acknowledgements to peers. A write waits while the disk is full. Any other failure ends the process.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use ferrite_failpoints::failpoint;
use ferrite_peer::Transport;
use ferrite_wal::Error as WalError;

use super::OnFatal;
use crate::channel::queue::{Queue, QueueState};
use crate::channel::sync::{Arc, AtomicU64, Ordering};
use crate::stage::apply::Input as ApplyInput;
use crate::stage::commit::Input as CommitInput;
use crate::stage::log::{Input as LogInput, LogStage};
use crate::stage::pacer::Pacer;
use crate::stage::raft::Input;

/// Syncs that take longer than this are logged, as in etcd.
const SLOW_SYNC: Duration = Duration::from_secs(1);

/// When the oldest unfinished sync began, in microseconds since `origin`; 0 if there is none.
#[derive(Debug, Clone)]
pub struct SyncTimer {
    origin: Instant,
    since: Arc<AtomicU64>,
}

impl SyncTimer {
    /// Creates a timer without a sync in progress.
    pub fn new(origin: Instant) -> Self {
        SyncTimer {
            origin,
            since: Arc::new(AtomicU64::new(0)),
        }
    }

    fn begin(&self) {
        let now = u64::try_from(self.origin.elapsed().as_micros()).unwrap_or(u64::MAX);
        self.since.store(now.max(1), Ordering::Release);
    }

    fn end(&self) {
        self.since.store(0, Ordering::Release);
    }

    /// When the write or sync in progress began, in microseconds since the origin.
    fn began(&self) -> Option<u64> {
        Some(self.since.load(Ordering::Acquire)).filter(|since| *since > 0)
    }

    /// Age at `now` of the write or sync in progress.
    pub fn age(&self, now: Instant) -> Duration {
        match self.began() {
            None => Duration::ZERO,
            Some(since) => now
                .saturating_duration_since(self.origin)
                .saturating_sub(Duration::from_micros(since)),
        }
    }
}

/// The state and the channels of the thread.
pub struct LogThread<R> {
    /// The stage.
    pub stage: LogStage,
    /// Learns how long the writes take.
    pub pacer: Pacer,
    /// Its inputs.
    pub queue: Queue<LogInput>,
    /// Receives completed jobs.
    pub raft: Box<dyn Fn(Vec<Input<R>>) + Send>,
    /// Receives snapshots to install.
    pub apply: Queue<ApplyInput>,
    /// Receives the inputs that have waited for the log.
    pub commit: Queue<CommitInput>,
    /// Sends acknowledgements to peers.
    pub transport: Transport,
    /// Measures the sync in progress, to detect a stalled disk.
    pub watch: SyncTimer,
    /// Called when the disk fails.
    pub on_fatal: OnFatal,
}

impl<R: Send + 'static> LogThread<R> {
    /// Runs until the queue is closed.
    pub fn run(mut self) {
        let mut batch = VecDeque::new();
        while self.queue.recv_batch(&mut batch, None) == QueueState::Open {
            let reason = match self.execute(&mut batch) {
                Ok(None) => continue,
                Ok(Some(reason)) => reason,
                Err(error) => format!("the write-ahead log cannot be written: {error}"),
            };
            self.on_fatal.report(reason);
            return;
        }
    }

    /// Executes a batch. Returns a reason if the process must stop.
    fn execute(&mut self, batch: &mut VecDeque<LogInput>) -> Result<Option<String>, WalError> {
        let started = Instant::now();
        self.watch.begin();
        let effects = self.stage.step(batch);
        self.watch.end();
        let effects = effects?;
        let took = started.elapsed();
        if took > SLOW_SYNC {
            tracing::warn!(took = ?took, "expected-duration" = ?SLOW_SYNC, "slow fdatasync");
        }
        if effects.ends.is_some() {
            return Ok(effects.ends);
        }
        for snapshot in effects.installs {
            self.apply.push(ApplyInput::Install(snapshot));
        }
        if !effects.to_peers.is_empty() {
            failpoint("raftBeforeFollowerSend");
            self.transport.send(effects.to_peers);
        }
        failpoint("raftBeforeAdvance");
        if effects.persisted.iter().any(|job| !job.entries.is_empty()) {
            self.pacer.record_write(started, started + took);
        }
        if !effects.persisted.is_empty() {
            let persisted = effects.persisted.into_iter().map(Input::Persisted);
            (self.raft)(persisted.collect());
        }
        if !effects.commit.is_empty() {
            self.commit.push_all(effects.commit);
        }
        Ok(None)
    }
}
