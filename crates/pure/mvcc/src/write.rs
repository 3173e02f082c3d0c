//! Write transactions. Only one runs at a time, at the revision after the current one.
//!
//! Changes are added to the index immediately, but at a revision that readers do not use yet. Puts also enter the buffer
//! immediately, because the transaction may read them. Deletions enter it at the end.
//! [`WriteTxn::end`] makes all of them visible in one step.

use std::cell::Cell;
use std::sync::Arc;

use ferrite_injected_bugs::injected_bug;
use ferrite_proto::etcdserverpb::PutRequest;
use parking_lot::{MutexGuard, RwLockUpgradableReadGuard};

use crate::error::Error;
use crate::events::{Events, Put};
use crate::key_range::KeyRange;
use crate::pair_encoding::{put_tombstone, stored_length};
use crate::range::{RangeOptions, RangeResult, ReadPoint};
use crate::schema::Bucket;
use crate::store::{LeaseAttachments, Store, Writer};
use crate::summary::Summary;
use crate::sync::unlock_fair;
use crate::version::Version;

/// Maximum number of keys deleted under one lock, which blocks readers.
const DELETE_SLICE: usize = 256;

/// The result of a transaction.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Changes {
    /// The current revision after the transaction. It is unchanged if there were no changes.
    pub revision: i64,
    /// The changes in order. The position of each is its sub-revision.
    pub events: Events,
}

/// A write transaction. It must be finished with [`WriteTxn::end`]. If it is dropped with changes, the store must no
/// longer be used, and no pending change reaches the file.
pub struct WriteTxn<'a> {
    store: &'a Store,
    _writer: MutexGuard<'a, Writer>,
    begin: i64,
    events: Events,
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
            events: Events::default(),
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
        let mut put = Put::new(key, value, [created, main, number, lease]);
        put.replaces = replaces;
        let version = Version::new((main, sub), Some((created, number, lease)), &put.stored);
        let summary = Summary { key, version };
        let (key, before) = RwLockUpgradableReadGuard::upgrade(state)
            .index
            .add(place, summary);
        self.store
            .backend
            .put_owned(Bucket::Key, &version.key().encode(), put.stored.clone());
        self.events.push_put(put);
        if before != 0 && before != lease {
            leases.detach(before, Arc::clone(&key));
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
        let (mut resume, mut stored) = (None, Vec::new());
        loop {
            let mut leased = Vec::new();
            let mut state = self.store.state.write();
            resume = state
                .index
                .delete(span, &resume, DELETE_SLICE, |key, lease| {
                    stored.clear();
                    put_tombstone(key, &mut stored);
                    let version = Version::new((main, sub_of(self.events.len())), None, &stored);
                    self.events.push_deletion(Arc::clone(key), main);
                    leased.extend((lease != 0).then(|| (lease, Arc::clone(key))));
                    version
                });
            let is_done = resume.is_none() || matches!(span, KeyRange::Key(_));
            match is_done {
                true => drop(state),
                false => unlock_fair(state),
            }
            for (lease, key) in leased {
                leases.detach(lease, key);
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
        for (first, deletions) in events.deletions() {
            self.store.backend.put_tombstones(first, deletions);
        }
        if injected_bug!("txn-tells-twice")
            && events.len() > 1
            && let Some(first) = events.iter().next()
        {
            events.push(first.to_event());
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
