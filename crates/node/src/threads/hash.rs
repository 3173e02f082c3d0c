//! The thread that computes the hash of a compaction.

use std::sync::Arc;
use std::time::{Duration, Instant};

use ferrite_mvcc::{Error, HashJob, HashKv, Store};

/// The thread pauses this many times as long as it computed. All members hash a compaction at the same moment, and clients would
/// wait for processor time.
const PAUSE_FACTOR: u32 = 3;

/// The factor while clients write. A write passes through several threads, and each of them can wait for a processor.
const PAUSE_FACTOR_DURING_WRITES: u32 = 9;

/// Longest pause. The next compaction waits for the hash, so a busy machine must not delay it for long.
const PAUSE_MAX: Duration = Duration::from_millis(10);

/// Computes the hash on its own thread, because the computation reads every revision up to the compacted one.
pub(super) fn spawn(job: HashJob, store: Arc<Store>) {
    let spawned = std::thread::Builder::new()
        .name("hash".into())
        .spawn(move || match compute(job, &store) {
            Ok(found) => tracing::info!(
                hash = found.hash,
                revision = found.hash_revision,
                "compact-revision" = found.compact_revision,
                "storing new hash"
            ),
            // Either a snapshot has replaced the data, or it is unreadable and other reads will report that too.
            Err(error) => tracing::warn!(error = %error, "gave up the hash of a compaction"),
        });
    if let Err(error) = spawned {
        tracing::warn!(error = %error, "no thread to compute the hash of a compaction");
    }
}

fn compute(mut job: HashJob, store: &Store) -> Result<HashKv, Error> {
    let mut revision = store.current_revision();
    loop {
        let started = Instant::now();
        if let Some(hash) = job.step(store)? {
            return Ok(hash);
        }
        let previous = std::mem::replace(&mut revision, store.current_revision());
        let factor = match revision == previous {
            true => PAUSE_FACTOR,
            false => PAUSE_FACTOR_DURING_WRITES,
        };
        std::thread::sleep((started.elapsed() * factor).min(PAUSE_MAX));
    }
}
