//! Hashes for comparing the data of members. For the same content they are equal to etcd's.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::error::Error;
use crate::hash_scan::{HashKv, HashScan, KeepRule};
use crate::need::Need;
use crate::schema::{self, Bucket};
use crate::state::SLICE_KEYS;
use crate::store::{Compaction, Store};

/// The hash of a compaction, for computing it on another thread than the apply thread.
pub struct HashJob {
    scan: HashScan,
    done: Arc<AtomicBool>,
}

impl HashJob {
    pub(crate) fn new(scan: HashScan, done: Arc<AtomicBool>) -> Self {
        Self { scan, done }
    }

    /// Computes the hash and stores it for [`Store::hash_kv`]. Dropping the job abandons the hash.
    ///
    /// # Errors
    /// The state was replaced in the meantime.
    pub fn run(mut self, store: &Store) -> Result<HashKv, Error> {
        loop {
            if let Some(hash) = self.step(store)? {
                return Ok(hash);
            }
        }
    }

    /// Hashes a slice of the revisions. After the last one, stores the hash and returns it.
    ///
    /// # Errors
    /// As for [`run`](Self::run). The job must then be dropped.
    pub fn step(&mut self, store: &Store) -> Result<Option<HashKv>, Error> {
        let hash = self.scan.step(&store.state, SLICE_KEYS)?;
        if let Some(hash) = hash {
            store.hashes.lock().store(hash);
        }
        Ok(hash)
    }
}

impl Drop for HashJob {
    fn drop(&mut self) {
        self.done.store(true, Ordering::Release);
    }
}

impl Store {
    /// Returns the hashes of up to ten finished compactions, the latest first.
    pub fn compaction_hashes(&self) -> Vec<HashKv> {
        self.hashes.lock().kept.iter().rev().copied().collect()
    }

    /// Returns the hash of all revisions up to `revision` (0: the current one). If `revision` is that of a recent
    /// compaction, returns the hash of that compaction, however far this member has deleted.
    ///
    /// # Errors
    /// The revision is compacted or in the future.
    pub fn hash_kv(&self, revision: i64) -> Result<HashKv, Error> {
        if let Some(scan) = self.pending_hash(revision) {
            let hash = scan.run(&self.state);
            // Otherwise a later compaction may have changed the index during the scan.
            if self.pending_hash(revision).is_some() {
                return hash;
            }
        }
        if let Some(kept) = self.hashes.lock().get(revision) {
            return Ok(HashKv {
                current_revision: self.current_revision(),
                ..kept
            });
        }
        loop {
            match self.hash_now(revision) {
                // A compaction has overtaken the current revision. Start again with the new one.
                Err(Error::Compacted) if revision == 0 => {}
                done => return done,
            }
        }
    }

    /// Returns a scan for the hash of the compaction at `revision`, if that hash is still to be stored.
    fn pending_hash(&self, revision: i64) -> Option<HashScan> {
        if revision > self.compact_revision() || self.hashes.lock().get(revision).is_some() {
            return None;
        }
        let writer = self.writer.lock();
        let mut compactions = writer.compactions.iter();
        self.compaction_scan(compactions.find(|compaction| compaction.revision == revision)?)
    }

    /// Returns a scan for the pending hash of a compaction. Its result does not depend on how far earlier compactions have
    /// deleted, because the scan skips what they delete.
    pub(crate) fn compaction_scan(&self, compaction: &Compaction) -> Option<HashScan> {
        let previous = compaction.hash.as_ref()?.previous;
        Some(HashScan::new(
            &self.state.read(),
            previous,
            compaction.revision,
            KeepRule::Compaction,
        ))
    }

    fn hash_now(&self, revision: i64) -> Result<HashKv, Error> {
        let (scan, current) = {
            let state = self.state.read();
            if revision > 0 {
                state.check_readable(revision)?;
            }
            if revision > state.current {
                return Err(Error::FutureRevision);
            }
            let at = if revision == 0 {
                state.current
            } else {
                revision
            };
            if at < 0 {
                // No revision is negative, so only the bucket's name is hashed.
                return Ok(HashKv {
                    hash: crc32c::crc32c(Bucket::Key.name().as_bytes()),
                    compact_revision: state.compacted,
                    hash_revision: at,
                    current_revision: state.current,
                    is_ambiguous: false,
                });
            }
            let rule = KeepRule::Read(
                self.pins
                    .pin(&state, Need::everything_from(state.compacted))?,
            );
            let scan = HashScan::new(&state, state.compacted, at, rule);
            (scan, state.current)
        };
        Ok(HashKv {
            current_revision: current,
            ..scan.run(&self.state)?
        })
    }

    /// Returns the hash of all buckets and the revision at which it was computed. Values that can differ between
    /// members are excluded: applied index, term and storage version.
    ///
    /// # Errors
    /// The file is damaged.
    pub fn hash(&self) -> Result<(u32, i64), Error> {
        let (view, revision) = {
            // With this lock there is no running transaction, so the view contains exactly this revision.
            let _writer = self.writer.lock();
            (self.backend.view(), self.current_revision())
        };
        let mut crc = 0;
        for bucket in Bucket::ALL {
            crc = crc32c::crc32c_append(crc, bucket.name().as_bytes());
            view.scan(bucket, &[], None, &mut |key, value| {
                if !is_member_local(bucket, key) {
                    crc = crc32c::crc32c_append(crc, key);
                    crc = crc32c::crc32c_append(crc, value);
                }
                ControlFlow::Continue(())
            })?;
        }
        Ok((crc, revision))
    }
}

/// Whether a key has a different value on each member, or is one that etcd lacks.
fn is_member_local(bucket: Bucket, key: &[u8]) -> bool {
    let own = [
        schema::CONSISTENT_INDEX,
        schema::TERM,
        schema::STORAGE_VERSION,
    ];
    (bucket == Bucket::Meta && own.iter().any(|name| name.as_bytes() == key))
        || (bucket == Bucket::Cluster && key.starts_with(b"refusedVoter/"))
}
