//! Compactions beside unfinished responses: each response gets its own revision, and nothing else stays.

use std::sync::Arc;

use ferrite_fixtures as fixtures;
use ferrite_mvcc::kv::{self, Selection};
use ferrite_mvcc::{Error, Pairs, Spill};
use ferrite_proto::etcdserverpb::RangeRequest;
use ferrite_proto::mvccpb::KeyValue;

use crate::common::Member;

fn range(key: &str, range_end: &str) -> RangeRequest {
    fixtures::range(key.to_owned(), range_end.to_owned())
}

fn select(member: &Member, request: &RangeRequest) -> Pairs {
    let selection = Selection::begin(&member.store, request).unwrap();
    selection.run(&member.store).unwrap().1
}

fn read(member: &Member, mut pairs: Pairs) -> Result<Vec<KeyValue>, Error> {
    let mut all = Vec::new();
    while let Some(page) = pairs.next_decoded(&member.store)? {
        all.extend(page);
    }
    Ok(all)
}

fn compact(member: &Member) {
    let _already_compacted = member.store.compact(member.store.current_revision());
    member.finish_compactions();
}

fn review(member: &Member) {
    member.store.review_held_versions().unwrap();
    member.finish_compactions();
}

#[test]
fn a_response_holds_only_its_own_versions_and_their_deletions() {
    let mut member = Member::new();
    let keys = ["a", "b", "c", "d", "e", "z"];
    keys.iter().for_each(|key| _ = member.put(key, "first"));
    // The selection looks at one key more than its limit.
    let pairs = select(
        &member,
        &RangeRequest {
            limit: 2,
            ..range("a", "y")
        },
    );
    for _ in 0..20 {
        keys.iter().for_each(|key| _ = member.delete(key));
        keys.iter().for_each(|key| _ = member.put(key, "later"));
        compact(&member);
    }
    assert_eq!(member.stored().len(), keys.len());
    assert_eq!(member.store.stats().garbage, 3 * 2);
    let values: Vec<_> = read(&member, pairs)
        .unwrap()
        .into_iter()
        .map(|kv| kv.value)
        .collect();
    assert_eq!(values, ["first", "first"]);
    review(&member);
    let stats = member.store.stats();
    assert_eq!((stats.garbage, stats.held_bytes), (0, 0));
}

#[test]
fn a_watcher_holds_only_the_previous_values_of_its_events() {
    let mut member = Member::new();
    member.put("a", "1");
    member.put("b", "1");
    let revision = member.put("a", "2");
    let events = member.store.history(revision, 1, 1).unwrap().events;
    let previous = member.store.previous_values(events.iter()).unwrap();
    for key in [b"a", b"b", b"a"] {
        let mut txn = member.store.write();
        txn.put(key, b"3", 0, &mut member.leases);
        txn.end();
    }
    compact(&member);
    assert_eq!(member.store.stats().garbage, 1);
    let page = previous.page(events.last().unwrap()).unwrap();
    assert!(page.read(&member.store, 1).unwrap().ends_with(b"1"));
}

#[test]
fn readers_end_when_their_copies_find_no_room_and_the_room_comes_back() {
    let mut member = Member::new();
    member.store.set_spill(Spill {
        bytes_max: 2_500,
        ..Spill::default()
    });
    for (readers, fits) in [(2, true), (3, false), (2, true)] {
        let readers = (0..readers).map(|_| {
            member.put("k", &"v".repeat(1_000));
            select(&member, &range("k", ""))
        });
        let readers: Vec<_> = readers.collect();
        member.put("k", "last");
        let current = select(&member, &range("k", ""));
        compact(&member);
        assert_eq!(member.store.review_held_versions().is_ok(), fits);
        for pairs in readers {
            assert_eq!(
                read(&member, pairs).err(),
                (!fits).then_some(Error::Compacted)
            );
        }
        assert_eq!(read(&member, current).unwrap()[0].value, "last");
        member.finish_compactions();
        review(&member);
        assert_eq!(member.store.stats().garbage, 0);
    }
}

#[test]
fn copies_stay_in_memory_while_the_disk_is_full() {
    let mut member = Member::new();
    member.store.set_spill(Spill {
        create: Box::new(|| Err(std::io::ErrorKind::StorageFull.into())),
        memory_bytes_max: 1_500,
        ..Spill::default()
    });
    for (bytes, fits) in [(1_000, true), (2_000, false), (1_000, true)] {
        member.put("k", &"v".repeat(bytes));
        let pairs = select(&member, &range("k", ""));
        member.put("k", "last");
        compact(&member);
        assert_eq!(member.store.review_held_versions().is_ok(), fits);
        let length = read(&member, pairs).map(|pairs| pairs[0].value.len());
        assert_eq!(length.ok(), fits.then_some(bytes));
        review(&member);
    }
}

#[test]
fn a_compaction_passes_any_number_of_responses() {
    let mut member = Member::new();
    let key = |number: usize| format!("k{}", number % 7);
    let readers = (0..1_100).map(|number| {
        member.put(&key(number), &number.to_string());
        select(&member, &range(&key(number), ""))
    });
    let readers: Vec<_> = readers.collect();
    compact(&member);
    for (number, pairs) in readers.into_iter().enumerate() {
        assert_eq!(read(&member, pairs).unwrap()[0].value, number.to_string());
    }
    review(&member);
    assert!(!member.store.holds_versions());
}

#[test]
fn a_response_outlasts_an_installed_database_that_lacks_its_revision() {
    let (mut member, mut leader) = (Member::new(), Member::new());
    let mut readers = Vec::new();
    for value in ["copied", "buffered"] {
        leader.put("k", value);
        member.put("k", value);
        readers.push((select(&member, &range("k", "")), value));
        compact(&member);
    }
    leader.put("k", "new");
    compact(&leader);
    leader.commit_all();
    for _ in 0..2 {
        let file = Arc::new(leader.file.clone());
        let loaded = member.store.load(file, &mut member.leases).unwrap();
        member.store.install(loaded, || ());
        review(&member);
    }
    readers.push((select(&member, &range("k", "")), "new"));
    for (pairs, value) in readers {
        assert_eq!(read(&member, pairs).unwrap()[0].value, value);
    }
    assert!(member.store.holds_versions());
    review(&member);
    assert!(!member.store.holds_versions());
}

#[test]
fn a_response_without_values_needs_no_copies() {
    let mut member = Member::new();
    member.put("deleted", "v");
    let pairs = select(
        &member,
        &RangeRequest {
            keys_only: true,
            ..range("deleted", "")
        },
    );
    member.delete("deleted");
    member.put("other", "v");
    compact(&member);
    assert_eq!(member.store.stats().held_bytes, 0);
    assert_eq!(member.store.get(b"deleted", 0), Ok(None));
    assert_eq!(read(&member, pairs).unwrap()[0].key, "deleted");
}

/// One member has readers and the other has none. Both get the same writes and compactions.
#[test]
fn readers_change_no_result_whatever_the_order_of_writes_compactions_and_crashes() {
    for seed in 1..=60_u64 {
        let mut state = seed;
        let mut below = |bound: u64| {
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1);
            (state >> 33) % bound
        };
        let (mut member, mut plain) = (Member::new(), Member::new());
        let mut readers: Vec<(Pairs, Vec<KeyValue>)> = Vec::new();
        let everything = |it: &Member| kv::range(&it.store, &range("k", "l")).unwrap();
        for step in 0..400 {
            let key = format!("k{}", below(8));
            match below(20) {
                0..=5 => [&mut member, &mut plain]
                    .into_iter()
                    .for_each(|it| _ = it.put(&key, &step.to_string())),
                6..=8 => [&mut member, &mut plain]
                    .into_iter()
                    .for_each(|it| _ = it.delete(&key)),
                9 | 10 => {
                    let request = RangeRequest {
                        limit: below(4).cast_signed(),
                        sort_order: below(3).try_into().unwrap(),
                        sort_target: below(5).try_into().unwrap(),
                        ..range(&key, &format!("k{}", below(10)))
                    };
                    readers.push((
                        select(&member, &request),
                        kv::range(&plain.store, &request).unwrap().kvs,
                    ));
                }
                11 if !readers.is_empty() => {
                    let (pairs, expected) =
                        readers.swap_remove(below(readers.len() as u64) as usize);
                    assert_eq!(read(&member, pairs), Ok(expected), "seed {seed}");
                }
                12 | 13 => {
                    let revision = (plain.store.current_revision() - below(3).cast_signed()).max(1);
                    assert_eq!(
                        member.store.compact(revision),
                        plain.store.compact(revision)
                    );
                    plain.finish_compactions();
                }
                14 => _ = member.store.review_held_versions(),
                15 => {
                    member.commit_all();
                    let crashed =
                        Member::open(member.file.clone(), member.leases.clone(), member.options);
                    assert_eq!(everything(&crashed), everything(&plain), "seed {seed}");
                    crashed.finish_compactions();
                    assert_eq!(crashed.stored(), plain.stored(), "seed {seed}");
                }
                _ => (0..below(20)).for_each(|_| _ = member.store.compaction_step(3)),
            }
            if !member.store.compaction_pending() {
                assert_eq!(member.stored(), plain.stored(), "seed {seed}");
            }
            assert_eq!(everything(&member), everything(&plain), "seed {seed}");
            assert_eq!(
                member.store.hash_kv(0),
                plain.store.hash_kv(0),
                "seed {seed}"
            );
        }
        drop(readers);
        member.finish_compactions();
        review(&member);
        assert_eq!(
            member.store.compaction_hashes().first().map(|it| it.hash),
            plain.store.compaction_hashes().first().map(|it| it.hash)
        );
        assert_eq!(member.store.hash(), plain.store.hash(), "seed {seed}");
    }
}
