//! Write transactions. Only one runs at a time, at the revision after the current one.
//!
//! Changes are added to the index and the buffers immediately, but at a revision that readers do not use yet.
//! [`WriteTxn::end`] makes all of them visible in one step.

use std::cell::Cell;
use std::sync::Arc;

use bytes::{BufMut, Bytes};
use ferrite_injected_bugs::injected_bug;
use ferrite_proto::etcdserverpb::PutRequest;
use ferrite_proto::mvccpb::KeyValue;
use parking_lot::{MutexGuard, RwLockUpgradableReadGuard};
use prost::Message;

use crate::error::Error;
use crate::key_range::KeyRange;
use crate::range::{RangeOptions, RangeResult, ReadPoint};
use crate::schema::{Bucket, Revision};
use crate::store::{LeaseAttachments, Store, Writer};
use crate::summary::Summary;
use crate::sync::unlock_fair;
use crate::version::Version;

/// Maximum number of keys deleted under one lock, which blocks readers.
const DELETE_SLICE: usize = 256;

/// The type of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventKind {
    /// A key was created or updated.
    Put,
    /// A key was deleted.
    Delete,
}

/// A change. Its position in [`Changes::events`] is its sub-revision.
#[derive(Clone, Debug)]
pub struct Event {
    /// The type of the change.
    pub kind: EventKind,
    /// The new key-value pair; after a deletion, only the key and `mod_revision`. Its bytes do not belong to the
    /// request's buffer.
    pub kv: KeyValue,
    /// The revision of the previous value, if the writer has seen it. It saves a search in the index.
    pub(crate) replaces: Option<Revision>,
}

impl PartialEq for Event {
    fn eq(&self, other: &Event) -> bool {
        (self.kind, &self.kv) == (other.kind, &other.kv)
    }
}

impl Event {
    /// Creates an event.
    pub fn new(kind: EventKind, kv: KeyValue) -> Event {
        Event {
            kind,
            kv,
            replaces: None,
        }
    }

    /// The memory that the event keeps alive, in bytes.
    pub fn memory(&self) -> usize {
        /// The numbers of the stored pair, and the reference count of its buffer.
        const BUFFER_OVERHEAD: usize = 56;
        size_of::<Event>() + self.kv.key.len() + self.kv.value.len() + BUFFER_OVERHEAD
    }

    /// Whether the event is the first put of its key, so that it has no previous value.
    pub fn creates_key(&self) -> bool {
        self.kind == EventKind::Put && self.kv.create_revision == self.kv.mod_revision
    }
}

impl From<Event> for ferrite_proto::mvccpb::Event {
    fn from(event: Event) -> Self {
        use ferrite_proto::mvccpb::event::EventType;
        let kind = match event.kind {
            EventKind::Put => EventType::Put,
            EventKind::Delete => EventType::Delete,
        };
        Self {
            r#type: kind as i32,
            kv: Some(event.kv),
            prev_kv: None,
        }
    }
}

/// The result of a transaction.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Changes {
    /// The current revision after the transaction. It is unchanged if there were no changes.
    pub revision: i64,
    /// The changes in order; empty if there were none.
    pub events: Vec<Event>,
}

/// A write transaction. It must be finished with [`WriteTxn::end`]. If it is dropped with changes, the store must no
/// longer be used, and no pending change reaches the file.
pub struct WriteTxn<'a> {
    store: &'a Store,
    _writer: MutexGuard<'a, Writer>,
    begin: i64,
    events: Vec<Event>,
    ended: bool,
    /// Number of ranges since the start, or since [`WriteTxn::count_compares`].
    ranges: Cell<u64>,
    puts: u64,
    deletes: u64,
    put_bytes: u64,
}

impl Store {
    /// Returns by how many bytes a put would grow its prefixes now. The revisions of an existing key are taken as they
    /// are, so that a value of the same size is no growth.
    pub fn growth_by(&self, put: &PutRequest) -> i64 {
        if put.ignore_value {
            return 0;
        }
        let state = self.state.read();
        let existing = state.index.version_at(&put.key, i64::MAX);
        let (before, [created, main, version]) = match existing.filter(|old| !old.tombstone) {
            Some(old) => (old.stored_bytes(), [old.created, old.main, old.version]),
            None => (0, [state.current + 1, state.current + 1, 1]),
        };
        let lease = existing
            .filter(|_| put.ignore_lease)
            .map_or(put.lease, |it| it.lease);
        let after = stored_length(&put.key, &put.value, [created, main, version, lease]);
        after as i64 - before as i64
    }

    /// Starts a write transaction. Waits while another one or a compaction step runs.
    pub fn write(&self) -> WriteTxn<'_> {
        let writer = self.writer.lock();
        WriteTxn {
            store: self,
            _writer: writer,
            begin: self.current_revision(),
            events: Vec::new(),
            ended: false,
            ranges: Cell::new(0),
            puts: 0,
            deletes: 0,
            put_bytes: 0,
        }
    }
}

impl WriteTxn<'_> {
    /// The revision at which the transaction reads.
    pub fn revision(&self) -> i64 {
        self.begin + i64::from(!self.events.is_empty())
    }

    /// What the next operation of this transaction reads.
    pub(crate) fn read_point(&self) -> ReadPoint<'_> {
        ReadPoint {
            store: self.store,
            current: self.revision(),
            changes: self.next_sub(),
        }
    }

    /// Puts a key. The lease must exist, or be the one to which the key is already attached. Returns the revision.
    pub fn put(
        &mut self,
        key: &[u8],
        value: &[u8],
        lease: i64,
        leases: &mut dyn LeaseAttachments,
    ) -> i64 {
        self.puts += 1;
        self.put_bytes += (key.len() + value.len()) as u64;
        let main = self.begin + 1;
        let sub = self.next_sub();
        // This lock lets readers continue while the value is copied.
        let state = self.store.state.upgradable_read();
        let place = state.index.find(key);
        let (created, number) = state.index.numbers_of_put(place, main);
        let replaces = state
            .index
            .live_version(place)
            .map(Version::revision)
            .filter(|it| it.main < main);
        let (stored, kv) = encode(key, value, created, main, number, lease);
        let version = Version::new((main, sub), Some((created, number, lease)), &stored);
        let summary = Summary { key, version };
        let (key, before) = RwLockUpgradableReadGuard::upgrade(state)
            .index
            .add(place, summary);
        self.store
            .backend
            .put_owned(Bucket::Key, &version.key().encode(), stored);
        self.events.push(Event {
            kind: EventKind::Put,
            kv,
            replaces,
        });
        if before != 0 && before != lease {
            leases.detach(before, &key);
        }
        if lease != 0 {
            leases.attach(lease, key);
        }
        main
    }

    /// Deletes the keys from `key` (inclusive) to `range_end` (exclusive); returns their number.
    pub fn delete_range(
        &mut self,
        key: &[u8],
        range_end: &[u8],
        leases: &mut dyn LeaseAttachments,
    ) -> i64 {
        self.deletes += 1;
        let span = KeyRange::new(key, range_end);
        let main = self.begin + 1;
        let first = self.events.len();
        let mut resume = None;
        loop {
            let mut leased = Vec::new();
            let mut state = self.store.state.write();
            resume = state
                .index
                .delete(span, &resume, DELETE_SLICE, |key, lease| {
                    let (stored, kv) = encode_tombstone(key, main);
                    let version = Version::new((main, sub_of(self.events.len())), None, &stored);
                    self.store
                        .backend
                        .put_owned(Bucket::Key, &version.key().encode(), stored);
                    self.events.push(Event::new(EventKind::Delete, kv));
                    leased.extend((lease != 0).then(|| (lease, Arc::clone(key))));
                    version
                });
            let is_done = resume.is_none() || matches!(span, KeyRange::Key(_));
            match is_done {
                true => drop(state),
                false => unlock_fair(state),
            }
            for (lease, key) in leased {
                leases.detach(lease, &key);
            }
            if is_done {
                break;
            }
        }
        (self.events.len() - first) as i64
    }

    /// Reads a range, including the changes of this transaction.
    ///
    /// # Errors
    /// The same as for [`Store::range`].
    pub fn range(
        &self,
        key: &[u8],
        range_end: &[u8],
        options: RangeOptions,
    ) -> Result<RangeResult, Error> {
        self.ranges.set(self.ranges.get() + 1);
        self.store.range_at(
            KeyRange::new(key, range_end),
            options,
            Some(self.revision()),
        )
    }

    /// Makes all changes visible in one step and returns them.
    pub fn end(mut self) -> Changes {
        self.ended = true;
        let mut events = std::mem::take(&mut self.events);
        if injected_bug!("txn-tells-twice") && events.len() > 1 {
            events.extend_from_within(..1);
        }
        let mut revision = self.begin;
        if !events.is_empty() {
            let mut state = self.store.state.write();
            assert_eq!(state.current, self.begin, "one writer at a time");
            state.current += 1;
            revision = state.current;
            self.store.publish(state.current, state.compacted);
        }
        Changes { revision, events }
    }

    /// Counts the reads so far (compares and checks) as a transaction of their own in the metrics, as etcd does.
    pub(crate) fn count_compares(&mut self) {
        self.count();
    }

    fn count(&mut self) {
        let counters = &self.store.counters;
        let (ranges, puts, deletes) = (
            self.ranges.take(),
            std::mem::take(&mut self.puts),
            std::mem::take(&mut self.deletes),
        );
        if ranges + puts + deletes > 1 {
            counters.txns.inc();
        }
        // Most transactions have only one type of operation, so skip counters that would not change.
        for (counter, n) in [(&counters.puts, puts), (&counters.deletes, deletes)] {
            if n > 0 {
                counter.add(n);
            }
        }
        if ranges > 0 {
            counters.ranges.add(ranges);
        }
        counters.put_bytes.add(std::mem::take(&mut self.put_bytes));
    }

    fn next_sub(&self) -> u32 {
        sub_of(self.events.len())
    }
}

impl Drop for WriteTxn<'_> {
    fn drop(&mut self) {
        self.count();
        if !self.ended && !self.events.is_empty() {
            self.store.backend.poison();
        }
    }
}

fn sub_of(changes: usize) -> u32 {
    u32::try_from(changes).unwrap_or_else(|_| panic!("a transaction has under 2^32 changes"))
}

/// The length of an encoded `KeyValue` with these fields. A number takes a tag and its digits, or nothing if it is zero.
pub(crate) fn stored_length(key: &[u8], value: &[u8], numbers: [i64; 4]) -> usize {
    let present = numbers.into_iter().filter(|number| *number != 0);
    let numbers =
        present.map(|number| 1 + prost::encoding::encoded_len_varint(number.cast_unsigned()));
    bytes_field_len(key) + numbers.sum::<usize>() + bytes_field_len(value)
}

/// Encodes a key-value pair for storage; also returns it as slices of the encoded bytes.
fn encode(
    key: &[u8],
    value: &[u8],
    create_revision: i64,
    mod_revision: i64,
    version: i64,
    lease: i64,
) -> (Bytes, KeyValue) {
    // Use the generated code only for the numbers, so that key and value are copied just once, into the result.
    let numbers = KeyValue {
        create_revision,
        mod_revision,
        version,
        ..KeyValue::default()
    };
    let tail = KeyValue {
        lease,
        ..KeyValue::default()
    };
    let total = stored_length(key, value, [create_revision, mod_revision, version, lease]);
    let mut out = Vec::with_capacity(total);
    put_bytes_field(1, key, &mut out);
    let key_end = out.len();
    // Cannot fail: a `Vec` grows as needed.
    numbers.encode_raw(&mut out);
    put_bytes_field(5, value, &mut out);
    let value_end = out.len();
    tail.encode_raw(&mut out);
    let stored = Bytes::from(out);
    let kv = KeyValue {
        key: stored.slice(key_end - key.len()..key_end),
        value: stored.slice(value_end - value.len()..value_end),
        create_revision,
        mod_revision,
        version,
        lease,
    };
    (stored, kv)
}

fn encode_tombstone(key: &Arc<[u8]>, main: i64) -> (Bytes, KeyValue) {
    let mut out = Vec::with_capacity(bytes_field_len(key));
    put_bytes_field(1, key, &mut out);
    let stored = Bytes::from(out);
    let kv = KeyValue {
        key: stored.slice(stored.len() - key.len()..),
        mod_revision: main,
        ..KeyValue::default()
    };
    (stored, kv)
}

fn bytes_field_len(bytes: &[u8]) -> usize {
    if bytes.is_empty() {
        return 0;
    }
    1 + prost::encoding::encoded_len_varint(bytes.len() as u64) + bytes.len()
}

fn put_bytes_field(tag: u8, bytes: &[u8], out: &mut Vec<u8>) {
    if !bytes.is_empty() {
        out.put_u8(tag << 3 | 2);
        prost::encoding::encode_varint(bytes.len() as u64, out);
        out.put_slice(bytes);
    }
}
