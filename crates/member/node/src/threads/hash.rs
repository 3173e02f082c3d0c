//! The thread that computes the hash of a compaction.

use std::sync::Arc;
use std::time::Instant;

use ferrite_mvcc::{Error, HashJob, HashKv, Store};

use crate::stage::pacer::{Pacer, Work};

/// Computes the hash on its own thread, because the computation walks the whole index.
pub(super) fn spawn(job: HashJob, store: Arc<Store>, pacer: Pacer) {
    let spawned = std::thread::Builder::new()
        .name("hash".into())
        .spawn(move || match compute(job, &store, &pacer) {
            Ok(found) => tracing::info!(
                hash = found.hash,
                revision = found.hash_revision,
                "compact-revision" = found.compact_revision,
                "storing new hash"
            ),
            // A snapshot has replaced the data.
            Err(error) => tracing::warn!(error = %error, "gave up the hash of a compaction"),
        });
    if let Err(error) = spawned {
        tracing::warn!(error = %error, "no thread to compute the hash of a compaction");
    }
}

fn compute(mut job: HashJob, store: &Store, pacer: &Pacer) -> Result<HashKv, Error> {
    loop {
        let started = Instant::now();
        if let Some(hash) = job.step(store)? {
            return Ok(hash);
        }
        std::thread::sleep(pacer.charge(Work::Hash, started, Instant::now()));
    }
}
