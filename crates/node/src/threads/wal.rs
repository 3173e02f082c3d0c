//! The log thread: the only thread that writes the write-ahead log.
//!
//! It takes all waiting jobs, and the log stage writes them with a single sync. Then it sends what that sync allows,
//! for example acknowledgements to peers. A failed write or sync ends the process.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use ferrite_failpoints::failpoint;
use ferrite_peer::Transport;
use ferrite_wal::{AppendPriority, Error as WalError};

use super::OnFatal;
use crate::channel::queue::{Queue, QueueState};
use crate::channel::sync::{Arc, AtomicU64, Ordering};
use crate::stage::apply::Input as ApplyInput;
use crate::stage::log::{Input as LogInput, LogStage};
use crate::stage::raft::Input;

/// Syncs that take longer than this are logged, as in etcd.
const SLOW_SYNC: Duration = Duration::from_secs(1);

/// The log thread of the only voter applies puts of up to this size itself if it has nothing else to write. All other
/// entries may take long, whatever their size: it leaves them to the apply thread, and goes on writing.
const APPLIED_HERE_BYTES: usize = 64 << 10;

/// A batch with an entry of this size has priority over other writes to the disk.
const PRIORITY_ENTRY_BYTES: usize = 256 << 10;

/// First byte of an encoded `InternalRaftRequest` with a put: the number and the type of that field.
const PUT_FIELD: u8 = 4 << 3 | 2;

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

    /// Age at `now` of the write or sync in progress.
    pub fn age(&self, now: Instant) -> Duration {
        match self.since.load(Ordering::Acquire) {
            0 => Duration::ZERO,
            since => now
                .saturating_duration_since(self.origin)
                .saturating_sub(Duration::from_micros(since)),
        }
    }
}

/// The state and the channels of the thread.
pub struct LogThread<R> {
    /// The stage.
    pub stage: LogStage,
    /// Lets other writes to the disk wait for large entries.
    pub priority: AppendPriority,
    /// Its inputs.
    pub queue: Queue<LogInput>,
    /// Receives completed jobs.
    pub raft: Queue<Input<R>>,
    /// Receives snapshots to install.
    pub apply: Queue<ApplyInput>,
    /// Runs the raft stage or wakes its thread; with true also the apply stage.
    pub run_next: Box<dyn Fn(bool) + Send>,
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
        let effects = match batch.iter().any(has_priority) {
            true => self.priority.run(|| self.stage.step(batch))?,
            false => self.stage.step(batch)?,
        };
        self.watch.end();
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
        let mut entries = effects.persisted.iter().flat_map(|job| &job.entries);
        let is_short = entries.clone().map(|entry| entry.data.len()).sum::<usize>()
            <= APPLIED_HERE_BYTES
            && entries.all(|entry| entry.data.first() == Some(&PUT_FIELD));
        let persisted = effects.persisted.into_iter().map(Input::Persisted);
        self.raft.add_all(persisted);
        (self.run_next)(is_short && self.queue.is_empty());
        Ok(None)
    }
}

fn has_priority(input: &LogInput) -> bool {
    let LogInput::Persist(job) = input else {
        return false;
    };
    job.entries
        .iter()
        .any(|entry| entry.data.len() >= PRIORITY_ENTRY_BYTES)
}
