//! Restores the store from a real file that is large enough for several batches of the thread that reads ahead.

use ferrite_datadir::DatabaseOptions;
use ferrite_datadir::engine::Engine;
use ferrite_mvcc::schema::{Bucket, BucketKey, Revision};
use ferrite_mvcc::{Backend, Error, NoLeases, RangeOptions, RestoreOptions, Store};
use ferrite_proto::mvccpb::KeyValue;
use prost::Message as _;

const REVISIONS: std::ops::Range<i64> = 2..200_000;
/// Number of keys. The revisions write them in turn, so some have two versions.
const KEYS: i64 = 120_011;

/// The pair of revision `main`. The keys have different lengths and come in no order.
fn pair(main: i64) -> KeyValue {
    let is_second = main - KEYS >= REVISIONS.start;
    KeyValue {
        key: (main * 7919 % KEYS).to_string().into(),
        create_revision: if is_second { main - KEYS } else { main },
        mod_revision: main,
        version: 1 + i64::from(is_second),
        value: main.to_string().into(),
        lease: 0,
    }
}

/// Writes all revisions and what `damage` adds to a file, and restores a store from it.
fn restore(damage: impl FnOnce(&Backend)) -> Result<Store, Error> {
    let folder = tempfile::tempdir().expect("a folder");
    let options = DatabaseOptions {
        no_sync: true,
        cache_bytes: 0,
    };
    let engine = Engine::open(&folder.path().join("db"), options).expect("a database");
    let backend = || Backend::new(engine.view().expect("a view"));
    let changes = backend();
    for main in REVISIONS {
        let revision = Revision::new(main, 0).encode();
        changes.put(Bucket::Key, &revision, &pair(main).encode_to_vec());
    }
    damage(&changes);
    let batch = changes.freeze().expect("changes");
    engine.commit(&batch).expect("a commit");
    Store::restore(backend(), &mut NoLeases, RestoreOptions::default())
}

fn damage_of(damage: impl FnOnce(&Backend)) -> String {
    match restore(damage) {
        Err(Error::Damaged(reason)) => reason,
        other => panic!("{:?}", other.map(|store| store.stats())),
    }
}

#[test]
fn every_revision_is_restored() {
    let store = restore(|_| ()).expect("a store");
    assert_eq!(store.current_revision(), REVISIONS.end - 1);
    let mut newest: Vec<KeyValue> = (REVISIONS.end - KEYS..REVISIONS.end).map(pair).collect();
    newest.sort_by(|a, b| a.key.cmp(&b.key));
    let all = store.range(b"\0", b"\0", RangeOptions::default());
    assert!(all.expect("all keys").kvs == newest);
    let superseded = REVISIONS.count() - newest.len();
    assert_eq!(store.stats().garbage, superseded);

    // Each later revision replaces a version that this compaction must keep.
    store.compact(150_000).expect("a compaction");
    while store.compaction_pending() {
        store.compaction_step(10_000);
    }
    assert_eq!(store.stats().garbage, (150_001..REVISIONS.end).count());
}

#[test]
fn damage_that_the_reader_finds_in_a_late_batch_is_reported() {
    let revision = Revision::new(190_000, 0).encode();
    let reason = damage_of(|backend| backend.put(Bucket::Key, &revision, &[0xff, 0xff]));
    assert!(reason.contains("190000.0 holds no key-value"), "{reason}");
}

#[test]
fn damage_that_the_index_finds_in_the_first_batch_ends_the_reader() {
    let tombstone = BucketKey {
        revision: Revision::new(7, 0),
        tombstone: true,
    };
    let value = pair(7).encode_to_vec();
    let reason = damage_of(|backend| backend.put(Bucket::Key, &tombstone.encode(), &value));
    assert_eq!(reason, "revision 7.0 is there twice");
}
