//! Reads ranges at a fixed revision, in slices.
//!
//! For each slice, a reader locks the index only while it checks up to [`SLICE_KEYS`] keys and looks up their values
//! in the buffers. Values in the file are read afterwards, from an immutable state of the file. A reader must never
//! hold the index lock while it reads the file.

use std::sync::Arc;

use bytes::Bytes;
use ferrite_proto::mvccpb::KeyValue;
use prost::Message;

use crate::error::Error;
use crate::file::FileView;
use crate::index::Resume;
use crate::key_range::KeyRange;
use crate::schema::{Bucket, Revision};
use crate::state::{SLICE_KEYS, State};
use crate::store::Store;
use crate::version::Version;

/// Most pairs of a short range. Keys that were written in another order lie all over the database file, and each then takes
/// several microseconds.
const SHORT_KEYS_MAX: usize = 100;

/// Options of a range.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RangeOptions {
    /// Maximum number of key-value pairs to return; 0 or less means no limit.
    pub limit: i64,
    /// Revision to read at; 0 or less means the current one.
    pub revision: i64,
    /// Only count the keys.
    pub count_only: bool,
    /// Use only the index: values are missing.
    pub keys_only: bool,
    /// Stop at the limit instead of counting the whole range; `count` is then the number of returned pairs.
    pub skip_total: bool,
    /// Stop after the pair with which the total size of keys and values reaches this number of bytes; 0 means no
    /// limit. Requires `skip_total`.
    pub bytes_max: usize,
    /// Read nothing, and set [`RangeResult::is_long`], unless the range has few pairs that take at most this many bytes, and that
    /// need no access to the device.
    pub short_bytes_max: Option<usize>,
}

/// The result of a range.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RangeResult {
    /// Key-value pairs in key order.
    pub kvs: Vec<KeyValue>,
    /// Number of keys in the range, regardless of the limit.
    pub count: i64,
    /// The current revision when the range started.
    pub revision: i64,
    /// Whether `bytes_max` ended the range, so that there may be more keys.
    pub truncated: bool,
    /// Whether the range was not read because of `short_bytes_max`.
    pub is_long: bool,
}

/// The state that an operation of a transaction reads.
#[derive(Clone, Copy)]
pub(crate) struct ReadPoint<'a> {
    pub(crate) store: &'a Store,
    /// The transaction's revision. After its first change, that is the one after the store's.
    pub(crate) current: i64,
    /// Number of changes that the transaction has made.
    pub(crate) changes: u32,
}

impl Store {
    /// Reads the keys from `key` (inclusive) to `range_end` (exclusive). An empty `range_end` means only `key`, a
    /// single zero byte means no upper bound.
    ///
    /// # Errors
    /// The revision is compacted (possibly during the read) or in the future, or the file is damaged.
    pub fn range(
        &self,
        key: &[u8],
        range_end: &[u8],
        options: RangeOptions,
    ) -> Result<RangeResult, Error> {
        self.counters.ranges.inc();
        self.range_uncounted(key, range_end, options)
    }

    /// Like [`Store::range`], but not counted in the metrics, for reads that are part of another range.
    pub(crate) fn range_uncounted(
        &self,
        key: &[u8],
        range_end: &[u8],
        options: RangeOptions,
    ) -> Result<RangeResult, Error> {
        self.range_at(KeyRange::new(key, range_end), options, None)
    }

    /// Returns a key at a revision (0: current), or `None` if it does not exist at this revision.
    ///
    /// # Errors
    /// The same as for [`Store::range`].
    pub fn get(&self, key: &[u8], revision: i64) -> Result<Option<KeyValue>, Error> {
        let options = RangeOptions {
            revision,
            ..RangeOptions::default()
        };
        Ok(self.range(key, &[], options)?.kvs.pop())
    }

    /// Like [`Store::get`], if it is known which `revision` the key has at the main revision `at`.
    pub(crate) fn get_known(
        &self,
        key: &[u8],
        revision: Revision,
        at: i64,
    ) -> Result<KeyValue, Error> {
        self.counters.ranges.inc();
        let mut buffered = Vec::with_capacity(1);
        let file = {
            let state = self.state.read();
            state.check_readable(at)?;
            self.backend
                .buffered(Bucket::Key, [revision.encode()].into_iter(), &mut buffered)
        };
        self.read_pair(&*file, buffered.pop().flatten(), key, revision, at)
    }

    /// Decodes the pair of a revision, which is read from the file unless it was in the buffers.
    fn read_pair(
        &self,
        file: &dyn FileView,
        buffered: Option<Bytes>,
        key: &[u8],
        revision: Revision,
        at: i64,
    ) -> Result<KeyValue, Error> {
        let value = match buffered {
            Some(value) => value,
            None => match file.get(Bucket::Key, &revision.encode())? {
                Some(value) => value,
                None => {
                    // The value may be missing because the whole state was replaced by a newer one. Check this
                    // first.
                    self.state.read().check_readable(at)?;
                    return Err(missing(revision));
                }
            },
        };
        let kv = decode(revision, value)?;
        if kv.key != key {
            return Err(Error::Damaged(format!(
                "revision {}.{} holds another key than the index says",
                revision.main, revision.sub
            )));
        }
        Ok(kv)
    }

    /// Reads a range. `current` replaces the store's current revision if it is set.
    pub(crate) fn range_at(
        &self,
        span: KeyRange<'_>,
        options: RangeOptions,
        current: Option<i64>,
    ) -> Result<RangeResult, Error> {
        let limit = usize::try_from(options.limit).unwrap_or(0);
        let limit = if limit == 0 { usize::MAX } else { limit };
        let mut room = match options.bytes_max {
            0 => usize::MAX,
            bytes => bytes,
        };
        let mut result = RangeResult::default();
        let mut resume: Resume = None;
        let mut slice = RangePage::default();

        let (at, total) = {
            let state = self.state.read();
            let current = current.unwrap_or(state.current);
            let at = resolve_revision(&state, options.revision, current)?;
            result.revision = current;
            if options.count_only {
                result.count = state.index.count(span, at) as i64;
                return Ok(result);
            }
            resume = slice.fill(&state, span, &resume, at, limit);
            let is_complete = resume.is_none() || slice.found.len() >= limit;
            if !slice.is_within(&options, is_complete) {
                result.is_long = true;
                return Ok(result);
            }
            slice.look_up(self, &options);
            let needs_total = resume.is_some() && !options.skip_total;
            (at, needs_total.then(|| state.index.count(span, at)))
        };
        if options.short_bytes_max.is_some() && !slice.read_cached() {
            result.is_long = true;
            return Ok(result);
        }
        loop {
            slice.read_file(self, at, &options, &mut room, &mut result.kvs)?;
            if room == 0 {
                result.truncated = !slice.found.is_empty() || resume.is_some();
                break;
            }
            if resume.is_none() || result.kvs.len() >= limit {
                break;
            }
            let state = self.state.read();
            state.check_readable(at)?;
            let left = limit - result.kvs.len();
            resume = slice.fill(&state, span, &resume, at, left);
            slice.look_up(self, &options);
        }
        result.count = total.unwrap_or(result.kvs.len()) as i64;
        Ok(result)
    }

    /// Returns the compacted and the current revision.
    pub(crate) fn bounds(&self) -> (i64, i64) {
        let state = self.state.read();
        (state.compacted, state.current)
    }
}

/// Returns the revision to read at.
pub(crate) fn resolve_revision(state: &State, wanted: i64, current: i64) -> Result<i64, Error> {
    if wanted > current {
        return Err(Error::FutureRevision);
    }
    let at = if wanted <= 0 { current } else { wanted };
    state.check_readable(at)?;
    Ok(at)
}

/// The result of one slice: versions, and the values that were in the buffers.
#[derive(Default)]
struct RangePage {
    found: Vec<(Arc<[u8]>, Version)>,
    values: Vec<Option<Bytes>>,
    file: Option<Arc<dyn FileView>>,
}

impl RangePage {
    fn fill(
        &mut self,
        state: &State,
        span: KeyRange<'_>,
        resume: &Resume,
        at: i64,
        limit: usize,
    ) -> Resume {
        self.found.clear();
        if let (KeyRange::Key(key), None) = (span, resume) {
            let version = state.index.version_at(key, at);
            if let Some(version) = version.filter(|v| !v.tombstone) {
                self.found.push((key.into(), *version));
            }
            return None;
        }
        state.index.walk(
            span,
            resume,
            Revision::end_of(at),
            SLICE_KEYS,
            |key, version| {
                self.found.push((key.clone(), *version));
                self.found.len() < limit
            },
        )
    }

    /// Whether `options` allow to read the range that begins with this page.
    fn is_within(&self, options: &RangeOptions, is_complete: bool) -> bool {
        let Some(bytes_max) = options.short_bytes_max else {
            return true;
        };
        let lengths = self
            .found
            .iter()
            .map(|(key, version)| match options.keys_only {
                true => key.len(),
                false => version.stored_bytes(),
            });
        is_complete && self.found.len() <= SHORT_KEYS_MAX && lengths.sum::<usize>() <= bytes_max
    }

    /// Takes the values from the buffers. This must run under the same lock as `fill`, because a compaction could
    /// remove a version in between.
    fn look_up(&mut self, store: &Store, options: &RangeOptions) {
        self.values.clear();
        self.file = None;
        if !options.keys_only && !self.found.is_empty() {
            let keys = self.found.iter().map(|(_, v)| v.revision().encode());
            self.file = Some(store.backend.buffered(Bucket::Key, keys, &mut self.values));
        }
    }

    /// Reads the remaining values from the caches of the file. Returns false if one needs the device. An unreadable one stays missing.
    fn read_cached(&mut self) -> bool {
        let Some(file) = self.file.as_ref().filter(|_| self.values.contains(&None)) else {
            return true;
        };
        file.is_cached(&mut || {
            let pairs = self.found.iter().zip(&mut self.values);
            for ((_, version), value) in pairs.filter(|(_, value)| value.is_none()) {
                match file.get(Bucket::Key, &version.revision().encode()) {
                    Ok(found) => *value = found,
                    Err(_) => break,
                }
            }
        })
    }

    /// Reads the remaining values from the file and returns the key-value pairs until `room` is used up. The others
    /// stay in `found`.
    fn read_file(
        &mut self,
        store: &Store,
        at: i64,
        options: &RangeOptions,
        room: &mut usize,
        out: &mut Vec<KeyValue>,
    ) -> Result<(), Error> {
        if options.keys_only {
            out.extend(self.found.drain(..).map(|entry| without_value(&entry)));
            return Ok(());
        }
        let Some(file) = self.file.take() else {
            return Ok(());
        };
        let mut read = 0;
        for ((key, version), value) in self.found.iter().zip(self.values.drain(..)) {
            if *room == 0 {
                break;
            }
            let kv = store.read_pair(&*file, value, key, version.revision(), at)?;
            *room = room.saturating_sub(kv.key.len() + kv.value.len());
            out.push(kv);
            read += 1;
        }
        self.found.drain(..read);
        Ok(())
    }
}

/// The pair as the index knows it.
pub(crate) fn without_value((key, version): &(Arc<[u8]>, Version)) -> KeyValue {
    KeyValue {
        key: Bytes::copy_from_slice(key),
        create_revision: version.created,
        mod_revision: version.main,
        version: version.version,
        lease: version.lease,
        ..KeyValue::default()
    }
}

pub(crate) fn missing(revision: Revision) -> Error {
    Error::Damaged(format!(
        "revision {}.{} is in the index and not in the database",
        revision.main, revision.sub
    ))
}

/// Decodes a stored key-value pair. Its key and value are slices of the stored bytes.
pub(crate) fn decode(revision: Revision, value: Bytes) -> Result<KeyValue, Error> {
    KeyValue::decode(value).map_err(|e| {
        Error::Damaged(format!(
            "revision {}.{} holds no key-value: {e}",
            revision.main, revision.sub
        ))
    })
}
