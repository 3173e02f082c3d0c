//! Tests compaction: what can still be read, what remains stored, and what a restart restores.

use std::sync::Arc;

use ferrite_mvcc::schema::{self, Bucket, BucketKey, Revision};
use ferrite_mvcc::{CompactionProgress, Error, EventKind, RangeOptions};
use prost::Message as _;

use crate::common::Member;

fn at(revision: i64) -> RangeOptions {
    RangeOptions {
        revision,
        ..RangeOptions::default()
    }
}

fn stored(member: &Member) -> Vec<(i64, i64, bool)> {
    let keys = member.stored();
    let decode = |k: &Vec<u8>| {
        let key = BucketKey::decode(k).expect("a revision");
        (key.revision.main, key.revision.sub, key.tombstone)
    };
    keys.iter().map(decode).collect()
}

/// KV-26: the revisions at which a compaction is allowed.
#[test]
fn compacted_and_future_revisions_cannot_be_compacted() {
    let mut m = Member::new();
    m.put("a", "1");
    assert_eq!(m.store.compact_revision(), -1);
    assert_eq!(m.store.compact(-1), Err(Error::Compacted));
    assert_eq!(m.store.compact(3), Err(Error::FutureRevision));
    assert_eq!(m.store.compact(0), Ok(()), "never compacted is below zero");
    assert_eq!(m.store.compact(0), Err(Error::Compacted));
    m.restart();
    assert_eq!(
        m.store.compact_revision(),
        0,
        "also a compaction at 0 that was not finished is remembered"
    );
    assert_eq!(m.store.compact(2), Ok(()));
    assert_eq!(m.store.compact(2), Err(Error::Compacted));
    assert_eq!(m.store.compact(1), Err(Error::Compacted));
}

/// KV-07: the compacted revision itself is readable.
#[test]
fn the_compacted_revision_is_readable() {
    let mut m = Member::new();
    m.put("a", "1");
    m.put("a", "2");
    m.put("a", "3");
    m.store.compact(3).unwrap();
    for finished in [false, true] {
        if finished {
            m.finish_compactions();
        }
        assert_eq!(m.store.range(b"a", b"", at(2)), Err(Error::Compacted));
        assert_eq!(m.store.range(b"a", b"", at(3)).unwrap().kvs[0].value, "2");
        assert_eq!(m.store.range(b"a", b"", at(4)).unwrap().kvs[0].value, "3");
        assert_eq!(m.store.range(b"a", b"", at(5)), Err(Error::FutureRevision));
    }
    assert_eq!(stored(&m), [(3, 0, false), (4, 0, false)]);
}

/// KV-27: which revisions remain. A tombstone remains only if it is exactly at the compacted revision.
#[test]
fn tombstones_at_the_compacted_revision_stay() {
    let mut m = Member::new();
    m.put("a", "1"); // 2
    m.put("b", "1"); // 3
    m.delete("a"); // 4
    m.delete("b"); // 5
    m.put("c", "1"); // 6
    m.store.compact(5).unwrap();
    m.finish_compactions();
    assert_eq!(stored(&m), [(5, 0, true), (6, 0, false)]);
    m.restart();
    assert_eq!(stored(&m), [(5, 0, true), (6, 0, false)]);
    m.store.compact(6).unwrap();
    m.finish_compactions();
    assert_eq!(stored(&m), [(6, 0, false)]);
    assert_eq!(m.store.stats().index_keys, 1);
    assert_eq!(m.store.stats().garbage, 0);
}

/// KB-10, KB-11: a watcher that starts at or after the compacted revision receives every event.
#[test]
fn events_from_the_compacted_revision_on_are_complete() {
    for compacted in 1..=7 {
        let mut m = Member::new();
        m.put("a", "1"); // 2
        m.put("b", "1"); // 3
        m.delete("a"); // 4
        m.put("a", "2"); // 5
        m.delete("a"); // 6
        m.delete("b"); // 7
        let all = m.store.history(2, 1000, usize::MAX).unwrap().events;
        m.store.compact(compacted).unwrap();
        m.finish_compactions();
        m.restart();
        let first = compacted.max(2);
        let got = m.store.history(first, 1000, usize::MAX).unwrap();
        let expected = all.iter().filter(|e| e.revision >= first);
        let expected = expected.map(|e| e.to_event());
        assert_eq!(got.events, expected.collect(), "compacted at {compacted}");
        assert_eq!(got.next, 8);
        if compacted > 0 {
            let before = m.store.history(compacted - 1, 10, usize::MAX);
            assert_eq!(before, Err(Error::Compacted));
        }
    }
}

/// KB-09: the current revision never decreases, whatever is compacted.
#[test]
fn the_revision_survives_compaction_of_the_last_tombstone() {
    let mut m = Member::new();
    m.put("a", "1"); // 2
    m.delete("a"); // 3
    m.put("b", "1"); // 4
    m.delete("b"); // 5
    m.store.compact(5).unwrap();
    // The scheduled revision is committed together with the compaction request.
    m.commit_all();
    m.crash();
    assert_eq!(m.store.current_revision(), 5);
    assert!(m.store.compaction_pending(), "the rest is gone on with");
    m.finish_compactions();
    m.restart();
    assert_eq!(
        (m.store.current_revision(), m.store.compact_revision()),
        (5, 5)
    );

    // The state that older etcd versions leave: the tombstone is removed, but the finished revision is not
    // recorded.
    let mut file = m.file.clone();
    file.delete(
        Bucket::Key,
        &BucketKey {
            revision: Revision::new(5, 0),
            tombstone: true,
        }
        .encode(),
    );
    file.delete(Bucket::Meta, schema::FINISHED_COMPACT.as_bytes());
    m.file = file;
    m.crash();
    assert_eq!(m.store.current_revision(), 5);
    assert_eq!(m.put("c", "1"), 6);
}

/// KV-28: a crash during a compaction loses nothing, and the compaction continues.
#[test]
fn an_interrupted_compaction_is_resumed() {
    interrupt_compactions(10, 2, 0..40);
}

/// The index releases revisions several times, and the file deletes them in between.
#[test]
fn an_interrupted_large_compaction_is_resumed() {
    interrupt_compactions(60, 1, (0..500).step_by(9));
}

/// Restarts a member after different numbers of steps of a compaction.
fn interrupt_compactions(rounds: u32, batch: usize, interrupted_after: impl Iterator<Item = u32>) {
    for steps in interrupted_after {
        let mut m = Member::new();
        for round in 0..rounds {
            for key in ["a", "b", "c"] {
                m.put(key, &format!("{key}{round}"));
            }
            m.delete("c");
        }
        let compacted = m.store.current_revision() - 6;
        let hash = m.store.hash_kv(0).unwrap().hash;
        let read = |m: &Member| -> Vec<_> {
            (compacted..=m.store.current_revision())
                .map(|r| m.store.range(b"a", b"z", at(r)).unwrap().kvs)
                .collect()
        };
        let expected = read(&m);
        m.store.compact(compacted).unwrap();
        for _ in 0..steps {
            m.store.compaction_step(batch);
        }
        m.restart();
        assert_eq!(read(&m), expected, "after {steps} steps");
        m.finish_compactions();
        assert_eq!(read(&m), expected);
        assert_eq!(m.store.stats().garbage, m.stored().len() - 2);
        m.restart();
        assert_eq!(read(&m), expected);
        assert_ne!(m.store.hash_kv(0).unwrap().hash, hash);
        assert!(!m.store.compaction_pending());
    }
}

/// MN-10: a finished compaction stores the hash of the data.
#[test]
fn compactions_keep_their_hashes() {
    let mut m = Member::new();
    for i in 0..20 {
        m.put(["a", "b", "c"][i % 3], &i.to_string());
        if i % 4 == 0 {
            m.delete("b");
        }
    }
    let mut previous = -1;
    for compacted in [4, 9, 10, 15, 20] {
        let before = m.store.hash_kv(compacted).unwrap();
        m.store.compact(compacted).unwrap();
        if compacted == 15 {
            let store = &m.store;
            let job = store.take_hash_job().expect("not begun");
            let progress = loop {
                match store.compaction_step(100) {
                    CompactionProgress::Working => {}
                    other => break other,
                }
            };
            assert_eq!(progress, CompactionProgress::AwaitingHash);
            assert_eq!(job.run(store).unwrap().hash, before.hash);
        }
        m.finish_compactions();
        let kept = m.store.hash_kv(compacted).unwrap();
        assert_eq!(kept.hash, before.hash);
        assert_eq!(kept.compact_revision, previous);
        assert_eq!(kept.hash_revision, compacted);
        assert_eq!(kept.current_revision, m.store.current_revision());
        previous = compacted;
    }
    assert!(
        m.store.hash_kv(4).is_ok(),
        "also below the compacted revision"
    );
    assert_eq!(m.store.hash_kv(5), Err(Error::Compacted));

    // The hashes of compactions that wait for each other are the same before, during and after their deletions.
    let revisions = [21, 22, 23];
    for revision in revisions {
        m.store.compact(revision).unwrap();
    }
    let hashes = || revisions.map(|revision| m.store.hash_kv(revision).unwrap());
    let before = hashes();
    assert_eq!(before.map(|hash| hash.compact_revision), [20, 21, 22]);
    while m.store.compaction_step(1) != CompactionProgress::Idle {
        assert_eq!(hashes(), before);
    }

    // Only the last ten hashes are kept.
    for _ in 0..12 {
        let revision = m.put("a", "x");
        m.store.compact(revision).unwrap();
        m.finish_compactions();
    }
    assert_eq!(m.store.hash_kv(21), Err(Error::Compacted));
    m.restart();
    let revision = m.store.compact_revision();
    let again = m.store.hash_kv(revision).unwrap();
    assert_eq!(again.compact_revision, revision, "kept in memory only");
}

/// The hash is combined from the checksums in the index, and equals the checksum of the kept bytes.
#[test]
fn the_hash_of_large_values_is_that_of_their_bytes() {
    let mut m = Member::new();
    let value = |i: usize| i.to_string().repeat(50 << 10);
    for i in 0..20 {
        m.put(&format!("k{i}"), &value(i));
    }
    m.store.compact(21).unwrap();
    m.finish_compactions();
    for i in (0..20).step_by(3) {
        m.put(&format!("k{i}"), "new");
    }
    let revision = m.store.current_revision();
    let mut kept = m.store.range(b"k", b"l", at(revision)).unwrap().kvs;
    kept.sort_by_key(|kv| kv.mod_revision);
    let mut hashed = b"key".to_vec();
    for kv in kept {
        hashed.extend(Revision::new(kv.mod_revision, 0).encode().iter());
        hashed.extend(kv.encode_to_vec());
    }

    m.store.compact(revision).unwrap();
    let job = m.store.take_hash_job().expect("not begun");
    let found = job.run(&m.store).unwrap();
    assert_eq!(found.hash, crc32c::crc32c(&hashed));
}

/// A raft snapshot replaces everything in one step.
#[test]
fn an_installed_snapshot_replaces_the_store() {
    let mut other = Member::new();
    for i in 0..50 {
        other.put(&format!("k{}", i % 7), &i.to_string());
    }
    other.leases.granted.insert(9);
    let mut txn = other.store.write();
    txn.put(b"leased", b"v", 9, &mut other.leases);
    txn.end();
    other.store.compact(20).unwrap();
    other.commit_all();

    let mut m = Member::new();
    m.put("gone", "x");
    m.freeze();
    m.put("gone too", "x");
    m.leases.granted.insert(9);
    m.leases.attached.clear();
    let file = Arc::new(other.file.clone());
    let loaded = m.store.load(file, &mut m.leases).unwrap();
    m.store.install(loaded, || ());
    assert_eq!(m.store.backend().pending(), (0, 0));
    assert_eq!(m.store.current_revision(), 52);
    assert_eq!(m.store.compact_revision(), 20);
    assert_eq!(m.leases.attached, other.leases.attached);
    assert_eq!(m.store.hash_kv(30), other.store.hash_kv(30));
    let all = m.store.range(b"\0", b"\0", at(0)).unwrap();
    assert_eq!(all, other.store.range(b"\0", b"\0", at(0)).unwrap());
    assert!(m.store.compaction_pending());
    m.finish_compactions();
}

/// Damage is reported and never causes a panic.
#[test]
fn damaged_records_are_reported_on_restore() {
    let mut m = Member::new();
    m.put("a", "1");
    m.put("b", "1");
    m.commit_all();
    let a = Revision::new(2, 0).encode();
    let restore = |file: ferrite_mvcc::MemFile| {
        let backend = ferrite_mvcc::Backend::new(Arc::new(file));
        ferrite_mvcc::Store::restore(
            backend,
            &mut ferrite_mvcc::NoLeases,
            ferrite_mvcc::RestoreOptions::default(),
        )
        .map(|_| ())
    };
    let mut no_kv = m.file.clone();
    no_kv.put(Bucket::Key, &a, &[0xff, 0xff]);
    let mut no_revision = m.file.clone();
    no_revision.put(Bucket::Key, b"short", b"");
    let mut large_sub = m.file.clone();
    large_sub.put(
        Bucket::Key,
        &Revision::new(9, 1 << 40).encode(),
        b"\x0a\x01a",
    );
    let mut twice = m.file.clone();
    let gone = BucketKey {
        revision: Revision::new(2, 0),
        tombstone: true,
    };
    twice.put(Bucket::Key, &gone.encode(), b"\x0a\x01a");
    let mut large_main = m.file.clone();
    large_main.put(
        Bucket::Key,
        &Revision::new(i64::MAX, 0).encode(),
        b"\x0a\x01a",
    );
    let mut bad_mark = m.file.clone();
    bad_mark.put(Bucket::Meta, schema::FINISHED_COMPACT.as_bytes(), b"x");
    for file in [no_kv, no_revision, large_sub, twice, large_main, bad_mark] {
        let result = restore(file);
        assert!(matches!(&result, Err(Error::Damaged(what)) if !what.is_empty()));
    }
    // A value disappears from the file while the store is in use.
    let mut file = m.file.clone();
    file.delete(Bucket::Key, &a);
    m.store.backend().swap_file(Arc::new(file));
    assert!(matches!(
        m.store.range(b"a", b"", at(0)),
        Err(Error::Damaged(_))
    ));
    assert!(m.store.range(b"b", b"", at(0)).is_ok());
}

/// An abandoned transaction never reaches the file.
#[test]
fn an_abandoned_transaction_is_never_committed() {
    let mut m = Member::new();
    let mut txn = m.store.write();
    txn.put(b"a", b"1", 0, &mut m.leases);
    drop(txn);
    assert_eq!(m.store.current_revision(), 1);
    assert!(m.store.backend().freeze().is_none());
}

/// History is returned in batches that never split a revision.
#[test]
fn the_history_of_a_quiet_key_has_one_part_and_no_other_keys() {
    let mut m = Member::new();
    let keys = (0..5_000).map(|n| format!("other/{n}"));
    for key in ["quiet".to_owned()].into_iter().chain(keys) {
        let mut txn = m.store.write();
        txn.put(key.as_bytes(), b"v", 0, &mut m.leases);
        txn.end();
    }
    m.commit_all();
    m.delete("quiet");
    let read = |key: &'static str, end: &'static str| {
        let ranges = [(key.into(), end.into())];
        let part = m.store.history_of(&ranges, 2, 10, usize::MAX).unwrap();
        let revisions = part.events.iter().map(|event| event.revision);
        (revisions.collect::<Vec<_>>(), part.next)
    };
    assert_eq!(read("quiet", ""), (vec![2, 5_003], 5_004));
    // A part reads at most 128 distant records.
    let distant = (0..200).map(|n| (format!("other/{}", n * 20).into(), "".into()));
    let part = m
        .store
        .history_of(&Vec::from_iter(distant), 2, 1_000, usize::MAX)
        .unwrap();
    assert_eq!((part.events.len(), part.next), (128, 3 + 128 * 20));
    // This range has too many keys for a search of the index.
    assert_eq!(read("other/", "other0"), ((3..12).collect(), 12));
}

#[test]
fn history_batches_end_between_revisions() {
    let mut m = Member::new();
    for i in 0..5 {
        let mut txn = m.store.write();
        for key in [b"a", b"b", b"c"] {
            txn.put(key, i.to_string().as_bytes(), 0, &mut m.leases);
        }
        txn.end();
        if i == 1 {
            m.commit_all();
        }
        if i == 3 {
            m.freeze();
        }
    }
    m.delete("b");
    let first = m.store.history(2, 4, usize::MAX).unwrap();
    assert_eq!((first.events.len(), first.next), (6, 4));
    let rest = m.store.history(first.next, 1000, usize::MAX).unwrap();
    assert_eq!((rest.events.len(), rest.next), (10, 8));
    let last = rest.events.last().unwrap();
    assert_eq!((last.kind(), last.revision), (EventKind::Delete, 7));
    assert_eq!(m.store.history(8, 10, usize::MAX).unwrap().next, 8);
}

#[test]
fn the_current_hash_covers_the_data_after_a_compaction_at_revision_zero() {
    let mut member = Member::new();
    member.store.compact(0).expect("the first compaction");
    member.finish_compactions();
    let revision = member.put("key", "v");
    assert_eq!(member.store.hash_kv(0), member.store.hash_kv(revision));
}
