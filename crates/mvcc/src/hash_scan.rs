//! The computation of a hash, in steps over an unchanging view.

use std::borrow::Cow;
use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use ferrite_proto::mvccpb::KeyValue;
use parking_lot::RwLock;
use prost::Message;

use crate::backend::View;
use crate::error::Error;
use crate::index::{KeyRange, Resume};
use crate::schema::{Bucket, BucketKey, Revision};
use crate::state::{SLICE_KEYS, State};

/// Maximum number of stored compaction hashes.
pub(crate) const KEPT_HASHES: usize = 10;
/// Size in bytes at which a step ends, however few revisions it has read.
const SLICE_BYTES: usize = 128 << 10;
/// First byte of an encoded `KeyValue` that begins with its key: the number and the type of that field.
const KEY_FIELD: u8 = 1 << 3 | 2;

/// A hash of the key bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HashKv {
    /// The CRC-32C checksum.
    pub hash: u32,
    /// The compacted revision when the hash was computed; −1 without a compaction.
    pub compact_revision: i64,
    /// The last revision that the hash includes.
    pub hash_revision: i64,
    /// The current revision when the hash was requested.
    pub current_revision: i64,
}

/// Hashes of the latest compactions by revision.
#[derive(Default)]
pub(crate) struct HashCache {
    pub(crate) kept: Vec<HashKv>,
}

impl HashCache {
    pub(crate) fn store(&mut self, hash: HashKv) {
        self.kept.push(hash);
        self.kept.sort_by_key(|h| h.hash_revision);
        let excess = self.kept.len().saturating_sub(KEPT_HASHES);
        self.kept.drain(..excess);
    }

    pub(crate) fn get(&self, revision: i64) -> Option<HashKv> {
        self.kept
            .iter()
            .find(|h| h.hash_revision == revision)
            .copied()
    }
}

/// Selects which revisions up to the compacted one are hashed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeepRule {
    /// Revisions that are visible at the hash's revision.
    Read,
    /// Revisions that remain after a compaction at the hash's revision.
    Compaction,
}

/// The revisions that one step hashes.
struct Slice {
    /// The key and the value of each revision, without gaps. The checksum of one long run takes less time than those of its parts.
    bytes: Vec<u8>,
    revisions: Vec<StoredRevision>,
    /// Whether no revision follows.
    is_last: bool,
}

/// A revision, and where its key and value are in [`Slice::bytes`].
struct StoredRevision {
    at: BucketKey,
    key: Range<usize>,
    value: Range<usize>,
}

/// A hash computation in progress, over an unchanging view.
pub(crate) struct HashScan {
    view: Arc<View>,
    compacted: i64,
    revision: i64,
    rule: KeepRule,
    epoch: u64,
    /// Whether any revision is kept at all. This is determined first.
    keeps_any: Option<bool>,
    search: Resume,
    /// The key at which the scan continues.
    from: Vec<u8>,
    crc: u32,
}

impl HashScan {
    pub(crate) fn new(
        view: Arc<View>,
        compacted: i64,
        revision: i64,
        rule: KeepRule,
        epoch: u64,
    ) -> Self {
        Self {
            view,
            compacted,
            revision,
            rule,
            epoch,
            keeps_any: None,
            search: None,
            from: Vec::new(),
            crc: crc32c::crc32c(Bucket::Key.name().as_bytes()),
        }
    }

    /// Runs all remaining steps.
    pub(crate) fn run(mut self, state: &RwLock<State>) -> Result<HashKv, Error> {
        loop {
            if let Some(hash) = self.step(state, SLICE_KEYS)? {
                return Ok(hash);
            }
        }
    }

    /// Processes up to `max` keys or revisions; returns the hash when it is complete.
    ///
    /// # Errors
    /// The hash's revision was compacted, the state was replaced, or the file is damaged.
    pub(crate) fn step(
        &mut self,
        state: &RwLock<State>,
        max: usize,
    ) -> Result<Option<HashKv>, Error> {
        let max = max.clamp(1, SLICE_KEYS);
        let Some(keeps_any) = self.keeps_any else {
            self.search_kept(state, max)?;
            return Ok(None);
        };
        let slice = self.read_slice(max)?;
        // Up to the compacted revision, the view may contain revisions that a compaction has yet to remove.
        let is_old = |stored: &&StoredRevision| stored.at.revision.main <= self.compacted;
        let mut old = slice.revisions.iter().take_while(is_old).peekable();
        let mut skipped = Vec::new();
        if old.peek().is_some() {
            let state = state.read();
            self.check(&state)?;
            for stored in old {
                let key = key_of(stored.at, &slice.bytes[stored.value.clone()])?;
                if !self.is_hashed(&state, keeps_any, stored.at, &key) {
                    skipped.push(stored);
                }
            }
        }
        let mut start = 0;
        for stored in skipped {
            self.crc = crc32c::crc32c_append(self.crc, &slice.bytes[start..stored.key.start]);
            start = stored.value.end;
        }
        self.crc = crc32c::crc32c_append(self.crc, &slice.bytes[start..]);
        Ok(slice.is_last.then(|| HashKv {
            hash: self.crc,
            compact_revision: self.compacted,
            hash_revision: self.revision,
            current_revision: state.read().current,
        }))
    }

    /// Reads the next revisions, at most `max`.
    fn read_slice(&mut self, max: usize) -> Result<Slice, Error> {
        let mut slice = Slice {
            bytes: Vec::with_capacity(2 * SLICE_BYTES),
            revisions: Vec::with_capacity(max),
            is_last: true,
        };
        let mut damage = None;
        let to = Revision::new(self.revision.saturating_add(1), 0).encode();
        self.view
            .scan(Bucket::Key, &self.from, Some(&to), &mut |key, value| {
                let at = match BucketKey::decode(key) {
                    Ok(at) => at,
                    Err(error) => {
                        damage = Some(error);
                        return ControlFlow::Break(());
                    }
                };
                let [key, value] = [key, value].map(|part| {
                    let start = slice.bytes.len();
                    slice.bytes.extend_from_slice(part);
                    start..slice.bytes.len()
                });
                slice.revisions.push(StoredRevision { at, key, value });
                if slice.revisions.len() < max && slice.bytes.len() < SLICE_BYTES {
                    return ControlFlow::Continue(());
                }
                slice.is_last = false;
                ControlFlow::Break(())
            })?;
        if let Some(damage) = damage {
            return Err(Error::Damaged(damage.to_string()));
        }
        if let Some(last) = slice.revisions.last() {
            self.from = [&slice.bytes[last.key.clone()], &[0]].concat();
        }
        Ok(slice)
    }

    /// Whether a revision up to the compacted one is hashed.
    fn is_hashed(&self, state: &State, keeps_any: bool, at: BucketKey, key: &[u8]) -> bool {
        if at.tombstone {
            return false;
        }
        let seen_at = match (keeps_any, self.rule) {
            (true, _) => self.revision,
            // If no key is visible at the hash's revision, etcd hashes every revision that is still stored, that is,
            // what the last compaction left.
            (false, KeepRule::Read) => self.compacted,
            (false, KeepRule::Compaction) => return true,
        };
        let seen = state.index.version_at(key, seen_at);
        seen.is_some_and(|v| v.revision() == at.revision)
    }

    /// Continues the search for a key that is kept.
    fn search_kept(&mut self, state: &RwLock<State>, max: usize) -> Result<(), Error> {
        let state = state.read();
        self.check(&state)?;
        if self.compacted < 0 {
            // Without a compaction, all revisions are hashed.
            self.keeps_any = Some(true);
            return Ok(());
        }
        let mut found = false;
        let search = state.index.walk(
            KeyRange::From(&[]),
            &self.search,
            self.revision,
            max,
            |_, _| {
                found = true;
                false
            },
        );
        if self.rule == KeepRule::Compaction && !found && self.search.is_none() {
            // A compaction also keeps a tombstone exactly at its revision.
            drop(state);
            found = self.has_tombstone_at_revision()?;
        }
        if found || search.is_none() {
            self.keeps_any = Some(found);
        }
        self.search = search;
        Ok(())
    }

    fn has_tombstone_at_revision(&self) -> Result<bool, Error> {
        let from = Revision::new(self.revision, 0).encode();
        let to = Revision::new(self.revision.saturating_add(1), 0).encode();
        let mut found = false;
        self.view
            .scan(Bucket::Key, &from, Some(&to), &mut |key, _| {
                found = BucketKey::decode(key).is_ok_and(|k| k.tombstone);
                if found {
                    ControlFlow::Break(())
                } else {
                    ControlFlow::Continue(())
                }
            })?;
        Ok(found)
    }

    /// Checks that the index still contains everything that was visible at the hash's revision.
    fn check(&self, state: &State) -> Result<(), Error> {
        let readable = match self.rule {
            KeepRule::Read => self.revision,
            // Compactions are processed in order, so a later one has not removed anything yet.
            KeepRule::Compaction => i64::MAX,
        };
        if state.epoch != self.epoch {
            return Err(Error::Compacted);
        }
        state.check_readable(readable)
    }
}

/// Returns the key of an encoded `KeyValue`. Both Ferrite and etcd write it first, so the other fields are usually not decoded.
fn key_of(at: BucketKey, value: &[u8]) -> Result<Cow<'_, [u8]>, Error> {
    if let Some(mut rest) = value.strip_prefix(&[KEY_FIELD])
        && let Ok(length) = prost::decode_length_delimiter(&mut rest)
        && let Some(key) = rest.get(..length)
    {
        return Ok(Cow::Borrowed(key));
    }
    match KeyValue::decode(value) {
        Ok(kv) => Ok(Cow::Owned(kv.key.into())),
        Err(e) => Err(Error::Damaged(format!(
            "revision {}.{} holds no key-value: {e}",
            at.revision.main, at.revision.sub
        ))),
    }
}
