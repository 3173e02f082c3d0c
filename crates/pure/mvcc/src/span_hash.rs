//! A hash of all that clients can read between two revisions, for the comparison among members of Ferrite.
//!
//! It is a sum over the checksums in the index. So it reads no value, and needs neither the list nor the sort of etcd's hash. It does
//! not depend on what compactions have deleted so far.

use crate::error::Error;
use crate::index::ResumeVersions;
use crate::key_history::KeyHistory;
use crate::key_range::KeyRange;
use crate::state::SLICE_KEYS;
use crate::store::Store;
use crate::version::Version;

/// The hash of the keys at revision `from`, and of all changes after it up to revision `to`, while it is computed.
pub struct SpanHash {
    from: i64,
    to: i64,
    epoch: u64,
    resume: ResumeVersions,
    sum: u64,
}

impl Store {
    /// Number of databases that have replaced the state since the start.
    pub fn epoch(&self) -> u64 {
        self.state.read().epoch
    }
}

impl SpanHash {
    /// Begins a hash of the state with this [`Store::epoch`].
    pub fn new(epoch: u64, from: i64, to: i64) -> Self {
        SpanHash {
            from,
            to,
            epoch,
            resume: None,
            sum: 0,
        }
    }

    /// Hashes a slice of the index. Returns the hash after the last one.
    ///
    /// # Errors
    /// The store lacks a revision of the span, or its state was replaced.
    pub fn step(&mut self, store: &Store) -> Result<Option<u64>, Error> {
        let state = store.state.read();
        if state.epoch != self.epoch {
            return Err(Error::Compacted);
        }
        state.check_readable(self.from)?;
        if self.to > state.current {
            return Err(Error::FutureRevision);
        }
        let add = |history: &KeyHistory, version: &Version| {
            let is_readable = match version.main > self.from {
                true => version.main <= self.to,
                false => !version.tombstone && history.at(self.from) == Some(version),
            };
            if is_readable {
                self.sum = self.sum.wrapping_add(term(version));
            }
        };
        self.resume =
            (state.index).walk_versions(KeyRange::From(&[]), &self.resume, SLICE_KEYS, add);
        Ok(self.resume.is_none().then_some(self.sum))
    }
}

/// What a version adds to the sum. Members compare these sums, so another formula needs another path on the peer port.
fn term(version: &Version) -> u64 {
    let words = [
        version.main.cast_unsigned(),
        u64::from(version.sub) << 1 | u64::from(version.tombstone),
        u64::from(version.length) << 32 | u64::from(version.checksum),
    ];
    // Each round is the finalizer of SplitMix64, so that two differences do not cancel each other.
    words.into_iter().fold(0, |mixed, word| {
        let mixed = mixed ^ word;
        let mixed = (mixed ^ mixed >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ mixed >> 31
    })
}
