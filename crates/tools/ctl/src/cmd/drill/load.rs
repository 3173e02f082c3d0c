//! The load of a drill: continuous writes and reads while members stop and start. Attempts run independently, so that
//! a hanging one does not delay the next. No key is written twice: a write that was not acknowledged may still have
//! been applied, and must not affect the check for lost writes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ferrite_cli::outages;
use ferrite_client::{Client, describe, pb};
use parking_lot::Mutex;
use tokio::task::{JoinHandle, JoinSet};

/// Interval between attempts. It limits the precision with which an outage is measured.
pub const TICK: Duration = Duration::from_millis(20);
/// Maximum number of concurrent writes, and of concurrent reads.
const UNDER_WAY_MAX: usize = 256;
/// Maximum number of distinct error texts that are kept.
const ERRORS_MAX: usize = 8;

/// The results of the attempts so far.
#[derive(Default)]
pub struct LoadLog {
    /// Acknowledged keys and their values.
    pub written: BTreeMap<String, String>,
    writes: Vec<Instant>,
    reads: Vec<Instant>,
    /// Number of failed writes and of failed reads.
    pub refused: (usize, usize),
    /// Number of occurrences of each error text.
    pub errors: BTreeMap<String, usize>,
}

/// A running load. Dropping it stops the attempts.
pub struct Load {
    book: Arc<Mutex<LoadLog>>,
    begun: Instant,
    task: JoinHandle<()>,
}

impl Load {
    /// Starts to write keys under `prefix` and to read.
    pub fn start(client: Client, prefix: String) -> Self {
        let book = Arc::new(Mutex::new(LoadLog::default()));
        let task = tokio::spawn(attempts(client, prefix, Arc::clone(&book)));
        Self {
            book,
            begun: Instant::now(),
            task,
        }
    }

    /// Whether at least `count` writes and `count` reads have succeeded since `mark`.
    pub fn has_successes_since(&self, mark: Instant, count: usize) -> bool {
        let book = self.book.lock();
        let since = |moments: &[Instant]| moments.iter().filter(|at| **at >= mark).count();
        since(&book.writes) >= count && since(&book.reads) >= count
    }

    /// Stops the load. Attempts in progress are cancelled and not counted.
    pub fn finish(self) -> LoadResult {
        self.task.abort();
        LoadResult {
            span: (self.begun, Instant::now()),
            book: std::mem::take(&mut *self.book.lock()),
        }
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// The results of a finished load.
pub struct LoadResult {
    span: (Instant, Instant),
    /// The results of all attempts.
    pub book: LoadLog,
}

impl LoadResult {
    /// The longest time without a successful write, and without a successful read, that ended after `mark`.
    pub fn refused_for(&self, mark: Instant) -> (Duration, Duration) {
        let of = |moments: &Vec<Instant>| {
            outages::longest_outage_after(moments.clone(), self.span, mark)
        };
        (of(&self.book.writes), of(&self.book.reads))
    }

    /// The longest time between two successful writes before `mark`.
    pub fn usual_gap(&self, mark: Instant) -> Duration {
        outages::longest_gap_before(self.book.writes.clone(), mark)
    }
}

async fn attempts(client: Client, prefix: String, book: Arc<Mutex<LoadLog>>) {
    let mut ticks = tokio::time::interval(TICK);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let (mut writes, mut reads) = (JoinSet::new(), JoinSet::new());
    let mut number = 0u64;
    loop {
        ticks.tick().await;
        while writes.try_join_next().is_some() {}
        while reads.try_join_next().is_some() {}
        if writes.len() < UNDER_WAY_MAX {
            let key = format!("{prefix}{number:08}");
            writes.spawn(write(client.clone(), key, Arc::clone(&book)));
            number += 1;
        }
        if reads.len() < UNDER_WAY_MAX {
            reads.spawn(read(client.clone(), prefix.clone(), Arc::clone(&book)));
        }
    }
}

async fn write(client: Client, key: String, book: Arc<Mutex<LoadLog>>) {
    let value = format!("value of {key}");
    let request = pb::PutRequest {
        key: key.clone().into(),
        value: value.clone().into(),
        ..Default::default()
    };
    let answer = client.kv().put(request).await;
    let mut book = book.lock();
    match answer {
        Ok(_) => {
            book.writes.push(Instant::now());
            book.written.insert(key, value);
        }
        Err(status) => {
            book.refused.0 += 1;
            book.note(describe(&status));
        }
    }
}

async fn read(client: Client, key: String, book: Arc<Mutex<LoadLog>>) {
    let request = pb::RangeRequest {
        key: key.into(),
        ..Default::default()
    };
    let answer = client.kv().range(request).await;
    let mut book = book.lock();
    match answer {
        Ok(_) => book.reads.push(Instant::now()),
        Err(status) => {
            book.refused.1 += 1;
            book.note(describe(&status));
        }
    }
}

impl LoadLog {
    fn note(&mut self, error: String) {
        if self.errors.len() < ERRORS_MAX || self.errors.contains_key(&error) {
            *self.errors.entry(error).or_default() += 1;
        }
    }
}
