//! Compaction. Its effect on reads is immediate; the old revisions are removed later in small steps.
//!
//! [`Store::compact`] sets the compacted revision, which alone determines what can be read and is the same on every
//! member. Each member removes old revisions at its own pace, which must never affect a response.
//!
//! A compaction waits for no response. It holds the versions that unfinished responses need, and is repeated when these have ended.
//! Readers have no effect on the database: it loses the same revisions on every member.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::error::Error;
use crate::hash::HashJob;
use crate::hash_scan::{HashScan, KEPT_HASHES};
use crate::need::Need;
use crate::schema::{self, Bucket, Revision};
use crate::spill::{Spill, SpillWriter};
use crate::store::{Compaction, HashProgress, PendingHash, Phase, Store, Writer};
use crate::sync::unlock_fair;
use ferrite_failpoints::failpoint;
use ferrite_injected_bugs::injected_bug;

/// Maximum number of revisions released or deleted under one lock, which blocks readers.
const SLICE: usize = 128;

/// Number of batches that the index releases before the file deletes them.
const RELEASED_BATCHES: usize = 64;
/// Most revisions released before the file deletes them, whatever the size of a batch. They take 2 MiB of memory, and
/// sorting them takes about 2 ms, during which the apply thread does nothing else.
const RELEASED_MAX: usize = 1 << 16;

/// Most different needs that a compaction compares with each version, under the lock of the index. Further ones are joined.
const NEEDS_MAX: usize = 1024;

/// Bytes of pairs after which a step copies no more.
const COPY_BYTES: usize = 1 << 20;

/// The state of compaction after a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CompactionProgress {
    /// There is nothing to do, or the repetition of a compaction has ended.
    Idle,
    /// There is more to do. Call again.
    Working,
    /// A [`HashJob`] on another thread still needs the old revisions. Call again later.
    AwaitingHash,
    /// The compaction at this revision is finished. Its old revisions are no longer visible, and the next commit
    /// removes them from the file.
    Finished(i64),
}

impl Store {
    /// Compacts up to `revision`: older revisions can no longer be read. [`Store::compaction_step`] removes them
    /// later.
    ///
    /// # Errors
    /// The revision is already compacted (this includes every negative one) or in the future.
    pub fn compact(&self, revision: i64) -> Result<(), Error> {
        let _no_repeated_read = self.compaction_gate.write();
        let mut writer = self.writer.lock();
        let previous = {
            let mut state = self.state.write();
            if revision <= state.compacted {
                return Err(Error::Compacted);
            }
            if revision > state.current {
                return Err(Error::FutureRevision);
            }
            let previous = std::mem::replace(&mut state.compacted, revision);
            self.publish(state.current, revision);
            previous
        };
        let is_skipped = injected_bug!("hash-needs-idle-store") && !writer.compactions.is_empty();
        // A request for the hash at revision 0 means the current revision.
        let hash =
            (self.options.compaction_hash && revision > 0 && !is_skipped).then_some(PendingHash {
                previous,

                progress: HashProgress::NotStarted,
            });
        self.mark(schema::SCHEDULED_COMPACT, revision);
        if writer.compactions.len() > KEPT_HASHES {
            // The first one is in progress. The hash of the second would not be kept, and the third deletes all that it would.
            writer.compactions.remove(1);
        }
        writer
            .compactions
            .push_back(Compaction::new(revision, hash));
        Ok(())
    }

    /// Chooses where compactions copy the pairs that readers need.
    pub fn set_spill(&self, spill: Spill) {
        self.writer.lock().spill.spill = spill;
    }

    /// Schedules the removal of held versions whose readers have ended. Call it after each compaction, and regularly while
    /// [`Store::holds_versions`].
    ///
    /// # Errors
    /// A compaction since the last call could not copy a pair, and has ended the readers that it passed.
    pub fn review_held_versions(&self) -> io::Result<()> {
        let mut writer = self.writer.lock();
        let compacted = self.compact_revision();
        let unused = (self.state.write().retired).take_if(|old| !self.pins.has_readers_of(old));
        drop(unused);
        if writer.compactions.is_empty()
            && self.state.read().index.held.len() > 0
            && !is_subset(&writer.needs, &self.overtaken_needs(compacted))
        {
            writer.compactions.push_back(Compaction {
                is_repetition: true,
                ..Compaction::new(compacted, None)
            });
        }
        writer.spill_failure.take().map_or(Ok(()), Err)
    }

    /// Whether versions that a compaction or an installed snapshot has passed are kept for readers.
    pub fn holds_versions(&self) -> bool {
        let state = self.state.read();
        state.index.held.len() > 0 || state.retired.is_some()
    }

    fn overtaken_needs(&self, compacted: i64) -> Vec<Need> {
        let mut needs = self.pins.overtaken(self.state.read().kept_from, compacted);
        if needs.len() > NEEDS_MAX {
            let joined = needs.drain(NEEDS_MAX - 1..).reduce(Need::joined);
            needs.extend(joined);
            needs.sort_unstable();
        }
        needs
    }

    /// The total size of the pairs that compactions have deleted.
    pub fn compacted_bytes(&self) -> u64 {
        self.counters.compacted_bytes.get()
    }

    /// Whether a compaction is unfinished.
    pub fn compaction_pending(&self) -> bool {
        !self.writer.lock().compactions.is_empty()
    }

    /// Takes the hash of the current compaction, to compute it on another thread. Otherwise,
    /// [`Store::compaction_step`] computes it first. Returns `None` if there is no hash or its computation has
    /// started.
    pub fn take_hash_job(&self) -> Option<HashJob> {
        let mut writer = self.writer.lock();
        let compaction = writer.compactions.front_mut()?;
        let scan = self.first_scan(compaction)?;
        let done = Arc::new(AtomicBool::new(false));
        compaction.hash.as_mut()?.progress = HashProgress::InJob(done.clone());
        Some(HashJob::new(scan, done))
    }

    /// Runs a step of the oldest unfinished compaction: hashes or removes up to `max` revisions. The apply thread
    /// calls this between entries.
    pub fn compaction_step(&self, max: usize) -> CompactionProgress {
        let mut writer = self.writer.lock();
        let Writer {
            compactions,
            needs,
            spill,
            spill_failure,
        } = &mut *writer;
        let Some(compaction) = compactions.front_mut() else {
            return CompactionProgress::Idle;
        };
        if let Some(progress) = self.hash_step(compaction, max) {
            return progress;
        }
        let revision = compaction.revision;
        if matches!(compaction.phase, Phase::NotStarted) {
            // Later pins need nothing that this compaction removes.
            let current = self.overtaken_needs(revision);
            compaction.phase = match is_subset(needs, &current) {
                true => Phase::Garbage,
                false => Phase::Held(None),
            };
            *needs = current;
        }
        if !self.state.read().index.held.uncopied.is_empty() {
            if let Err(error) = self.copy_held(spill, revision, max) {
                self.state.write().kept_from = revision;
                *spill_failure = Some(error);
            }
            return CompactionProgress::Working;
        }
        failpoint("compactAfterAcquiredBatchTxLock");
        let more = match compaction.released.next_to_delete(max) {
            Some((keys, bytes)) => {
                for slice in keys.chunks(SLICE) {
                    self.backend.delete_all(Bucket::Key, slice);
                }
                self.counters.compacted.add(keys.len() as u64);
                self.counters.compacted_bytes.add(bytes as u64);
                true
            }
            None => self.release(compaction, needs, max),
        };
        failpoint("compactBeforeCommitBatch");
        failpoint("compactAfterCommitBatch");
        if more {
            return CompactionProgress::Working;
        }

        let is_repetition = compaction.is_repetition;
        compactions.pop_front();
        failpoint("compactBeforeSetFinishedCompact");
        self.mark(schema::FINISHED_COMPACT, revision);
        failpoint("compactAfterSetFinishedCompact");
        match is_repetition {
            true => CompactionProgress::Idle,
            false => CompactionProgress::Finished(revision),
        }
    }

    /// Copies up to `max` pairs that the compaction at `revision` holds, unless all readers before it are ended.
    fn copy_held(&self, spill: &mut SpillWriter, revision: i64, max: usize) -> io::Result<()> {
        let mut bytes = 0;
        for _ in 0..max {
            let version = {
                let mut state = self.state.write();
                if state.kept_from >= revision {
                    state.index.held.uncopied.clear();
                }
                state.index.held.uncopied.pop()
            };
            let Some(version) = version else { break };
            let pair = self.backend.get(Bucket::Key, &version.key().encode());
            let pair = pair.map_err(io::Error::other)?;
            let copy = spill.write(&pair.ok_or(io::ErrorKind::NotFound)?)?;
            self.state.write().index.held.add_copy(&version, copy);
            bytes += version.stored_bytes();
            if bytes >= COPY_BYTES {
                break;
            }
        }
        Ok(())
    }

    /// Advances the hash of a compaction. Returns `None` if the compaction may delete.
    fn hash_step(&self, compaction: &mut Compaction, max: usize) -> Option<CompactionProgress> {
        let scan = self.first_scan(compaction);
        let hash = compaction.hash.as_mut()?;
        if let Some(scan) = scan {
            hash.progress = HashProgress::InSteps(Box::new(scan));
        }
        match &mut hash.progress {
            HashProgress::InSteps(scan) => match scan.step(&self.state, max) {
                Ok(None) => return Some(CompactionProgress::Working),
                Ok(Some(result)) => self.hashes.lock().store(result),
                // The state was replaced, so the hash is of no use.
                Err(_) => {}
            },
            HashProgress::InJob(done) if !done.load(Ordering::Acquire) => {
                return Some(CompactionProgress::AwaitingHash);
            }
            HashProgress::InJob(_) | HashProgress::NotStarted => {}
        }
        compaction.hash = None;
        None
    }

    /// Returns the scan for a hash whose computation has not started.
    fn first_scan(&self, compaction: &Compaction) -> Option<HashScan> {
        match compaction.hash.as_ref()?.progress {
            HashProgress::NotStarted => self.compaction_scan(compaction),
            HashProgress::InSteps(_) | HashProgress::InJob(_) => None,
        }
    }

    /// Lets the index release up to `max` revisions. Returns whether there is more to do.
    fn release(&self, compaction: &mut Compaction, needs: &[Need], max: usize) -> bool {
        let released = &mut compaction.released;
        let (mut left, mut more) = (max, true);
        while more && left > 0 {
            let slice = left.min(SLICE);
            left -= slice;
            let mut state = self.state.write();
            let index = &mut state.index;
            if let Phase::Held(resume) = &mut compaction.phase {
                let resume = index.sweep(resume.take(), needs, slice);
                compaction.phase = resume.map_or(Phase::Garbage, |id| Phase::Held(Some(id)));
            } else {
                more = index.collect(compaction.revision, needs, slice, released.list());
            }
            unlock_fair(state);
        }
        let enough = max.saturating_mul(RELEASED_BATCHES).min(RELEASED_MAX);
        if !more || released.len() >= enough {
            released.begin_deletion();
        }
        more || released.len() > 0
    }

    fn mark(&self, name: &str, revision: i64) {
        let value = Revision::new(revision, 0).encode();
        self.backend.put(Bucket::Meta, name.as_bytes(), &value);
    }
}

/// Whether every need in `part` is in `all`, which is sorted.
fn is_subset(part: &[Need], all: &[Need]) -> bool {
    part.iter().all(|need| all.binary_search(need).is_ok())
}
