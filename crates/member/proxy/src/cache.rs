//! Cache of read responses. A response is used for [`LIFETIME`], or until a key in its range is written through this proxy.
//!
//! Only serializable reads are answered from the cache, because they may return old data. The proxy does not see what clients change
//! at a member: keys, users, roles and compactions. The lifetime bounds how long such a change stays unnoticed. Each response is cached
//! for one auth token, so that no client gets a key that it may not read.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::{Duration, Instant};

use bytes::Bytes;
use ferrite_client::pb;
use ferrite_proto::mvccpb::KeyValue;
use prost::Message as _;

/// Maximum number of cached responses, as in etcd.
pub const ENTRIES_MAX: usize = 2048;
/// Maximum size of all cached responses, in bytes. etcd has no such limit, but 2048 ranges of a megabyte each would
/// not fit into a proxy's memory.
const BYTES_MAX: usize = 64 << 20;

/// How long after a request was sent to a member its response is used. A member that loses its leader serves old data for about as
/// long before it notices, and a read that clients repeat all the time still reaches a member only once a second.
pub const LIFETIME: Duration = Duration::from_secs(1);

/// The token and the request, encoded as bytes.
type Key = Vec<u8>;
/// A key and a range end, as in requests.
type Range = (Bytes, Bytes);

struct Entry {
    answer: pb::RangeResponse,
    bytes: usize,
    expires: Instant,
    /// Counter value of the last use.
    used: u64,
    range: Option<Range>,
}

/// Cached responses by request.
pub struct Cache {
    entries: HashMap<Key, Entry>,
    /// Requests ordered by last use.
    by_use: BTreeMap<u64, Key>,
    /// Responses at the newest revision for a single key. A write to the key invalidates them.
    by_key: HashMap<Bytes, HashSet<Key>>,
    /// Responses at the newest revision for a range. Every write is compared with each range.
    by_range: HashMap<Range, HashSet<Key>>,
    bytes: usize,
    clock: u64,
    compacted: i64,
    /// The newest revision that a write through this proxy created.
    written: i64,
}

impl Default for Cache {
    fn default() -> Self {
        Cache {
            entries: HashMap::new(),
            by_use: BTreeMap::new(),
            by_key: HashMap::new(),
            by_range: HashMap::new(),
            bytes: 0,
            clock: 0,
            compacted: -1,
            written: 0,
        }
    }
}

/// Copies bytes into a buffer of their own. A slice of a received message keeps the message's whole buffer alive,
/// which is much larger.
pub(crate) fn compact_copy(bytes: &Bytes) -> Bytes {
    Bytes::copy_from_slice(bytes)
}

/// Copies a key-value pair like [`compact_copy`].
pub(crate) fn compact_pair(pair: &KeyValue) -> KeyValue {
    KeyValue {
        key: compact_copy(&pair.key),
        value: compact_copy(&pair.value),
        ..pair.clone()
    }
}

/// Whether two ranges have a key in common.
pub(crate) fn overlaps(a: &Range, b: (&[u8], &[u8])) -> bool {
    before_end(&a.0, b.0, b.1) && before_end(b.0, &a.0, &a.1)
}

/// Whether a key is before the end of the range that begins at `from`.
fn before_end(key: &[u8], from: &[u8], end: &[u8]) -> bool {
    match end {
        b"" => key <= from,
        b"\0" => true,
        end => key < end,
    }
}

impl Cache {
    fn key(token: &[u8], request: &pb::RangeRequest) -> Key {
        let mut key = Vec::with_capacity(4 + token.len() + request.encoded_len());
        key.extend((token.len() as u64).to_be_bytes());
        key.extend_from_slice(token);
        key.extend(request.encode_to_vec());
        key
    }

    /// Looks up the response to a serializable request.
    pub fn get(
        &mut self,
        token: &[u8],
        request: &pb::RangeRequest,
        now: Instant,
    ) -> Option<pb::RangeResponse> {
        let key = Self::key(token, request);
        let entry = self.entries.get_mut(&key)?;
        if entry.expires <= now || (1..self.compacted).contains(&request.revision) {
            self.remove(&key);
            return None;
        }
        self.clock += 1;
        self.by_use.remove(&entry.used);
        entry.used = self.clock;
        self.by_use.insert(self.clock, key);
        Some(entry.answer.clone())
    }

    /// Caches the response to a request that was sent at `sent`. Later lookups treat the request as serializable.
    pub fn add(
        &mut self,
        token: &[u8],
        request: &pb::RangeRequest,
        answer: &pb::RangeResponse,
        sent: Instant,
    ) {
        let bytes = answer.encoded_len();
        let revision = answer.header.as_ref().map_or(0, |header| header.revision);
        // The response is outdated: a write happened in the meantime, or the member lags behind.
        if request.revision == 0 && revision < self.written {
            return;
        }
        if request.revision < 0
            || (request.revision > 0 && request.revision <= self.compacted)
            || bytes > BYTES_MAX / 8
        {
            return;
        }
        let request = pb::RangeRequest {
            serializable: true,
            ..request.clone()
        };
        let key = Self::key(token, &request);
        self.remove(&key);
        while self.entries.len() >= ENTRIES_MAX || self.bytes + bytes > BYTES_MAX {
            let Some((_, oldest)) = self.by_use.pop_first() else {
                break;
            };
            self.remove(&oldest);
        }
        // No write changes a response at a fixed revision.
        let range = (request.revision == 0)
            .then(|| (compact_copy(&request.key), compact_copy(&request.range_end)));
        if let Some(range) = &range {
            let keys = match range.1.is_empty() {
                true => self.by_key.entry(range.0.clone()).or_default(),
                false => self.by_range.entry(range.clone()).or_default(),
            };
            keys.insert(key.clone());
        }
        self.clock += 1;
        self.by_use.insert(self.clock, key.clone());
        self.bytes += bytes + key.len();
        let entry = Entry {
            answer: pb::RangeResponse {
                header: answer.header,
                kvs: answer.kvs.iter().map(compact_pair).collect(),
                ..*answer
            },
            bytes: bytes + key.len(),
            expires: sent + LIFETIME,
            used: self.clock,
            range,
        };
        self.entries.insert(key, entry);
    }

    fn remove(&mut self, key: &Key) {
        let Some(entry) = self.entries.remove(key) else {
            return;
        };
        self.by_use.remove(&entry.used);
        self.bytes -= entry.bytes;
        let Some(range) = entry.range else { return };
        let keys = match range.1.is_empty() {
            true => self.by_key.get_mut(&range.0),
            false => self.by_range.get_mut(&range),
        };
        let Some(keys) = keys else { return };
        keys.remove(key);
        if keys.is_empty() {
            match range.1.is_empty() {
                true => self.by_key.remove(&range.0),
                false => self.by_range.remove(&range),
            };
        }
    }

    /// Removes the responses that include a key of this range, because it may have been written.
    pub fn invalidate(&mut self, key: &[u8], end: &[u8]) {
        let mut old: Vec<Key> = self
            .by_range
            .iter()
            .filter(|(range, _)| overlaps(range, (key, end)))
            .flat_map(|(_, keys)| keys.iter().cloned())
            .collect();
        if end.is_empty() {
            old.extend(self.by_key.get(key).into_iter().flatten().cloned());
        } else {
            let singles = self.by_key.iter();
            let inside =
                singles.filter(|(one, _)| before_end(key, one, b"") && before_end(one, key, end));
            old.extend(inside.flat_map(|(_, keys)| keys.iter().cloned()));
        }
        for key in old {
            self.remove(&key);
        }
    }

    /// Records the revision of a write through this proxy. Older responses are no longer added.
    pub fn wrote(&mut self, revision: i64) {
        self.written = self.written.max(revision);
    }

    /// Records the compacted revision. Later lookups before it find nothing.
    pub fn compact(&mut self, revision: i64) {
        self.compacted = self.compacted.max(revision);
    }

    /// Number of cached responses.
    #[must_use]
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Whether the cache is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::LazyLock;

    use super::*;

    static START: LazyLock<Instant> = LazyLock::new(Instant::now);

    fn range(key: &'static str, end: &'static str) -> pb::RangeRequest {
        pb::RangeRequest {
            key: key.into(),
            range_end: end.into(),
            serializable: true,
            ..Default::default()
        }
    }

    fn answer(count: i64) -> pb::RangeResponse {
        pb::RangeResponse {
            count,
            ..Default::default()
        }
    }

    fn kept(cache: &mut Cache, request: &pb::RangeRequest) -> Option<i64> {
        cache.get(b"", request, *START).map(|answer| answer.count)
    }

    #[test]
    fn a_response_expires_however_often_it_is_used() {
        for revision in [0, 5] {
            let mut cache = Cache::default();
            let request = pb::RangeRequest {
                revision,
                ..range("a", "")
            };
            cache.add(b"", &request, &answer(1), *START);
            assert!(cache.get(b"", &request, *START + LIFETIME / 2).is_some());
            assert_eq!(cache.get(b"", &request, *START + LIFETIME), None);
            assert!(cache.is_empty());
        }
    }

    #[test]
    fn a_write_invalidates_only_overlapping_cache_entries() {
        let ranges = [
            range("a", ""),
            range("b", ""),
            range("a", "c"),
            range("c", "d"),
            range("b", "\0"),
        ];
        for (write, left) in [
            (("a", ""), [false, true, false, true, true]),
            (("b", ""), [true, false, false, true, false]),
            (("c", ""), [true, true, true, false, false]),
            (("d", ""), [true, true, true, true, false]),
            (("a", "b"), [false, true, false, true, true]),
            (("\0", "\0"), [false; 5]),
            (("d", "\0"), [true, true, true, true, false]),
        ] {
            let mut cache = Cache::default();
            for request in &ranges {
                cache.add(b"", request, &answer(1), *START);
            }
            cache.invalidate(write.0.as_bytes(), write.1.as_bytes());
            let found = ranges
                .clone()
                .map(|request| kept(&mut cache, &request).is_some());
            assert_eq!(found, left, "{write:?}");
        }
    }

    #[test]
    fn a_linearizable_answer_serves_serializable_reads_of_the_same_caller() {
        let mut cache = Cache::default();
        let linearizable = pb::RangeRequest {
            serializable: false,
            ..range("a", "")
        };
        cache.add(b"alice", &linearizable, &answer(1), *START);
        assert!(cache.get(b"alice", &range("a", ""), *START).is_some());
        assert_eq!(cache.get(b"bob", &range("a", ""), *START), None);
        assert_eq!(cache.get(b"", &range("a", ""), *START), None);
    }

    #[test]
    fn a_response_for_a_past_revision_is_cached_until_compaction() {
        let mut cache = Cache::default();
        let at = |revision| pb::RangeRequest {
            revision,
            ..range("a", "")
        };
        cache.add(b"", &at(5), &answer(5), *START);
        cache.invalidate(b"a", b"");
        assert_eq!(kept(&mut cache, &at(5)), Some(5));
        cache.compact(7);
        assert_eq!(kept(&mut cache, &at(5)), None);
        assert_eq!(kept(&mut cache, &at(7)), None);
        cache.add(b"", &at(6), &answer(6), *START);
        assert!(cache.is_empty());
    }

    #[test]
    fn a_response_overtaken_by_a_write_is_not_cached() {
        let mut cache = Cache::default();
        let at = |revision| pb::RangeResponse {
            header: Some(pb::ResponseHeader {
                revision,
                ..Default::default()
            }),
            count: revision,
            ..Default::default()
        };
        cache.wrote(7);
        cache.add(b"", &range("a", ""), &at(6), *START);
        assert_eq!(kept(&mut cache, &range("a", "")), None);
        cache.add(b"", &range("a", ""), &at(7), *START);
        assert_eq!(kept(&mut cache, &range("a", "")), Some(7));
    }

    #[test]
    fn the_least_recently_used_entry_is_evicted_first() {
        let mut cache = Cache::default();
        let at = |revision| pb::RangeRequest {
            revision,
            ..range("a", "")
        };
        for revision in 1..=ENTRIES_MAX as i64 {
            cache.add(b"", &at(revision), &answer(revision), *START);
        }
        assert_eq!(kept(&mut cache, &at(1)), Some(1));
        cache.add(b"", &at(9_999), &answer(9_999), *START);
        assert_eq!(cache.len(), ENTRIES_MAX);
        assert_eq!(kept(&mut cache, &at(1)), Some(1));
        assert_eq!(kept(&mut cache, &at(2)), None);
        assert_eq!(cache.by_use.len(), ENTRIES_MAX);
    }
}
