//! One test for each key-value row of the contract. The expected values are etcd's.

use bytes::Bytes;
use ferrite_fixtures::{delete, leased_put, op, put, range};
use ferrite_mvcc::kv::RequestError::*;
use ferrite_mvcc::kv::{self, RequestError};
use ferrite_mvcc::{Changes, EventKind, RestoreOptions};
use ferrite_proto::etcdserverpb::compare::TargetUnion;
use ferrite_proto::etcdserverpb::range_request::SortOrder::{self, Ascend, Descend};
use ferrite_proto::etcdserverpb::range_request::SortTarget;
use ferrite_proto::etcdserverpb::request_op::Request;
use ferrite_proto::etcdserverpb::response_op::Response;
use ferrite_proto::etcdserverpb::*;

use crate::common::{Member, TestLeases};

fn put_op(key: &'static str) -> RequestOp {
    op(Request::RequestPut(put(key, "v")))
}

fn delete_op(key: &'static str, end: &'static str) -> RequestOp {
    op(Request::RequestDeleteRange(delete(key, end)))
}

fn txn_op(success: Vec<RequestOp>, failure: Vec<RequestOp>) -> RequestOp {
    op(Request::RequestTxn(txn(success, failure)))
}

fn txn(success: Vec<RequestOp>, failure: Vec<RequestOp>) -> TxnRequest {
    TxnRequest {
        compare: Vec::new(),
        success,
        failure,
    }
}

/// Returns a store with the keys a (2 puts), b and c (1 put each) and d (1 put, 1 delete), at revision 7.
fn member() -> Member {
    let mut m = Member::new();
    m.put("a", "3"); // 2
    m.put("b", "1"); // 3
    m.put("c", "2"); // 4
    m.put("d", "x"); // 5
    m.delete("d"); // 6
    m.put("a", "4"); // 7
    m
}

fn keys(m: &Member, request: &RangeRequest) -> (String, bool, i64) {
    let response = kv::range(&m.store, request).expect("readable");
    let names = response
        .kvs
        .iter()
        .map(|kv| String::from_utf8_lossy(&kv.key));
    (names.collect(), response.more, response.count)
}

fn apply(m: &mut Member, request: &TxnRequest) -> Result<TxnResponse, RequestError> {
    kv::apply_txn(
        &m.store,
        request,
        &mut m.leases,
        Some(&mut kv::Deferred::default()),
    )
    .map(|(response, _)| response)
}

fn range_op(key: &'static str, end: &'static str) -> RequestOp {
    op(Request::RequestRange(range(key, end)))
}

type Applied<T> = Result<(T, Changes), RequestError>;

fn apply_put(m: &mut Member, request: &PutRequest) -> Applied<PutResponse> {
    let mut deferred = kv::Deferred::default();
    kv::apply_put(&m.store, request, &mut m.leases, &mut deferred)
}

fn apply_delete(m: &mut Member, request: &DeleteRangeRequest) -> Applied<DeleteRangeResponse> {
    let mut deferred = kv::Deferred::default();
    kv::apply_delete_range(&m.store, request, &mut m.leases, &mut deferred)
}

/// Returns a transaction that has only a success branch.
fn then(success: Vec<RequestOp>) -> TxnRequest {
    txn(success, Vec::new())
}

/// Returns a nested transaction with one operation.
fn nest(only: RequestOp) -> RequestOp {
    txn_op(vec![only], Vec::new())
}

#[test]
fn kv01_ranges_select_the_keys_of_their_interval() {
    let m = member();
    for (key, end, expected) in [
        ("a", "", "a"),
        ("d", "", ""),
        ("b", "\0", "bc"),
        ("\0", "\0", "abc"),
        ("a", "c", "ab"),
        ("b", "b", ""),
        ("c", "a", ""),
    ] {
        let (names, more, count) = keys(&m, &range(key, end));
        assert_eq!((&names[..], more), (expected, false), "[{key:?}, {end:?})");
        assert_eq!(count as usize, expected.len());
    }
}

#[test]
fn kv01_02_14_18_invalid_requests_are_refused() {
    assert_eq!(kv::check_range(&range("", "")), Err(EmptyKey));
    let sorted = |sort_order, sort_target| RangeRequest {
        sort_order,
        sort_target,
        ..range("a", "")
    };
    assert_eq!(kv::check_range(&sorted(3, 0)), Err(InvalidSortOption));
    assert_eq!(kv::check_range(&sorted(0, -1)), Err(InvalidSortOption));
    assert_eq!(kv::check_range(&sorted(2, 4)), Ok(()));
    assert_eq!(kv::check_range_stream(&sorted(0, 4)), Ok(()));
    assert_eq!(kv::check_range_stream(&sorted(1, 0)), Ok(()));
    assert_eq!(kv::check_range_stream(&sorted(1, 1)), Err(StreamSort));
    let filtered = RangeRequest {
        max_mod_revision: 1,
        ..range("a", "")
    };
    assert_eq!(kv::check_range_stream(&filtered), Err(StreamFilter));
    assert_eq!(kv::check_delete(&delete("", "\0")), Err(EmptyKey));
    assert_eq!(kv::check_put(&put("", "v")), Err(EmptyKey));
    let ignore_value = PutRequest {
        ignore_value: true,
        ..put("a", "v")
    };
    assert_eq!(kv::check_put(&ignore_value), Err(ValueProvided));
    let ignore_lease = PutRequest {
        ignore_lease: true,
        lease: 1,
        ..put("a", "v")
    };
    assert_eq!(kv::check_put(&ignore_lease), Err(LeaseProvided));
    let empty_op = then(vec![RequestOp { request: None }]);
    assert_eq!(kv::check_txn(&empty_op, 128), Err(KeyNotFound));
    let empty_compare = TxnRequest {
        compare: vec![Compare::default()],
        ..TxnRequest::default()
    };
    assert_eq!(kv::check_txn(&empty_compare, 128), Err(EmptyKey));
}

/// KV-17, KB-24: nested transactions may use what their parent leaves of the limit.
#[test]
fn kv17_transaction_operations_are_limited() {
    let flat = |n: usize| then((0..n).map(|_| range_op("a", "")).collect());
    let nested = |outer: usize, inner: TxnRequest| {
        let mut outer = flat(outer - 1);
        outer.failure.push(op(Request::RequestTxn(inner)));
        outer
    };
    assert_eq!(kv::check_txn(&flat(4), 4), Ok(()));
    assert_eq!(kv::check_txn(&flat(5), 4), Err(TooManyOps));
    assert_eq!(kv::check_txn(&nested(3, flat(2)), 4), Ok(()));
    assert_eq!(kv::check_txn(&nested(3, flat(3)), 4), Err(TooManyOps));
    let compares = TxnRequest {
        compare: vec![
            Compare {
                key: "a".into(),
                ..Compare::default()
            };
            5
        ],
        ..TxnRequest::default()
    };
    assert_eq!(kv::check_txn(&compares, 4), Err(TooManyOps));
}

/// KV-19: duplicate keys, including those that etcd does not detect.
#[test]
fn kv19_duplicate_keys_in_a_transaction_are_refused() {
    let refused = [
        vec![put_op("a"), put_op("a")],
        vec![put_op("b"), delete_op("a", "c")],
        vec![delete_op("a", "c"), put_op("b")],
        vec![put_op("a"), delete_op("a", "")],
        vec![put_op("a"), nest(put_op("a"))],
        vec![txn_op(vec![], vec![put_op("a")]), put_op("a")],
        vec![txn_op(vec![put_op("a"), put_op("a")], vec![])],
        vec![nest(put_op("a")), nest(put_op("a"))],
        vec![delete_op("a", "b"), nest(put_op("a"))],
        vec![nest(delete_op("a", "")), put_op("a")],
        // A delete and a put in two nested transactions on the same level.
        vec![nest(delete_op("a", "")), nest(put_op("a"))],
        // Ranges that are adjacent or overlap.
        vec![
            delete_op("a", "c"),
            delete_op("b", "e"),
            delete_op("e", ""),
            put_op("d"),
        ],
        vec![delete_op("d", "e"), delete_op("a", "z"), put_op("x")],
        vec![delete_op("a", ""), delete_op("a", "b"), put_op("aa")],
    ];
    for ops in refused {
        let request = txn(vec![], ops);
        let result = kv::check_txn(&request, 128);
        assert_eq!(result, Err(DuplicateKey), "{request:?}");
    }
    let allowed = [
        vec![put_op("a"), delete_op("b", "z")],
        vec![put_op("c"), delete_op("a", "c")],
        vec![delete_op("a", "c"), delete_op("b", "d")],
        vec![txn_op(vec![put_op("a")], vec![put_op("a")])],
        // The same in the reverse order.
        vec![nest(put_op("a")), nest(delete_op("a", ""))],
        // This check treats a range without an end as empty.
        vec![put_op("b"), delete_op("a", "\0")],
        vec![put_op("b"), delete_op("c", "a")],
        vec![delete_op("a", ""), put_op("aa")],
        vec![delete_op("a", "b"), delete_op("c", "d"), put_op("b")],
    ];
    for ops in allowed {
        let request = then(ops);
        assert_eq!(kv::check_txn(&request, 128), Ok(()), "{request:?}");
    }
}

#[test]
fn a_put_that_keeps_a_part_of_a_key_is_refused_after_an_open_delete_of_that_key() {
    for (ignore_value, ignore_lease) in [(true, false), (false, true)] {
        let keep = |key| {
            op(Request::RequestPut(PutRequest {
                ignore_value,
                ignore_lease,
                ..put(key, "")
            }))
        };
        let delete = || delete_op("b", "\0");
        for (ops, wanted) in [
            (vec![delete(), keep("b")], Err(DuplicateKey)),
            (
                vec![
                    txn_op(vec![], vec![delete()]),
                    txn_op(vec![keep("c")], vec![]),
                ],
                Err(DuplicateKey),
            ),
            (vec![delete(), keep("a")], Ok(())),
            (vec![delete(), put_op("b")], Ok(())),
            (vec![keep("b"), delete()], Ok(())),
            (vec![txn_op(vec![delete()], vec![keep("b")])], Ok(())),
        ] {
            let request = txn(ops, vec![]);
            assert_eq!(kv::check_txn(&request, 128), wanted, "{request:?}");
        }
    }
}

#[test]
fn kv03_04_05_06_39_ranges_are_limited_filtered_and_sorted() {
    let m = member(); // a: mod 7, create 2, version 2; b: 3; c: 4
    let all = range("\0", "\0");
    let limited = |limit| RangeRequest {
        limit,
        ..all.clone()
    };
    let sorted = |target: SortTarget, order: SortOrder, limit| RangeRequest {
        sort_target: target as i32,
        sort_order: order as i32,
        ..limited(limit)
    };
    let table = [
        (limited(2), "ab", true),
        (limited(3), "abc", false),
        (limited(-1), "abc", false),
        (sorted(SortTarget::Key, Descend, 1), "c", true),
        (
            RangeRequest {
                min_mod_revision: 4,
                ..all.clone()
            },
            "ac",
            false,
        ),
        (
            RangeRequest {
                max_mod_revision: 4,
                ..limited(1)
            },
            "b",
            true,
        ),
        (
            RangeRequest {
                min_create_revision: 3,
                max_create_revision: 3,
                ..limited(1)
            },
            "b",
            false,
        ),
        // Sorted by value in both directions: 4, 1, 2.
        (sorted(SortTarget::Value, Descend, 0), "acb", false),
        (sorted(SortTarget::Value, Ascend, 0), "bca", false),
        (sorted(SortTarget::Mod, SortOrder::None, 0), "bca", false),
        // A sort target without an order: the result is ascending, and the limit applies after the sort.
        (sorted(SortTarget::Version, SortOrder::None, 1), "b", true),
        (sorted(SortTarget::Value, SortOrder::None, 1), "b", true),
        (sorted(SortTarget::Mod, Descend, 1), "a", true),
        (
            RangeRequest {
                count_only: true,
                min_mod_revision: 7,
                ..limited(1)
            },
            "",
            false,
        ),
    ];
    for (request, names, more) in table {
        let got = keys(&m, &request);
        assert_eq!(got, (names.to_owned(), more, 3), "{request:?}");
    }
}

#[test]
fn kv07_08_ranges_read_past_revisions() {
    let m = member();
    let at = |revision| RangeRequest {
        revision,
        ..range("a", "")
    };
    let a = kv::range(&m.store, &at(2)).unwrap();
    assert_eq!(
        (&a.kvs[0].value[..], a.header.unwrap().revision),
        (&b"3"[..], 7)
    );
    assert_eq!(kv::range(&m.store, &at(-3)).unwrap().kvs[0].value, "4");
    assert_eq!(kv::range(&m.store, &at(8)), Err(FutureRevision));
    assert_eq!(kv::range(&m.store, &at(1)).unwrap().count, 0);
}

#[test]
fn kv09_keys_only_comes_from_the_index() {
    let mut m = Member::new();
    m.leases.granted.insert(5);
    let request = leased_put("a", "v", 5);
    apply_put(&mut m, &request).unwrap();
    let keys_only = RangeRequest {
        keys_only: true,
        ..range("a", "")
    };
    let kv = kv::range(&m.store, &keys_only).unwrap().kvs.remove(0);
    assert_eq!((kv.create_revision, kv.mod_revision, kv.version), (2, 2, 1));
    assert_eq!((&kv.value[..], kv.lease), (&b""[..], 5));
    let by_value = RangeRequest {
        sort_target: 4,
        ..keys_only
    };
    let kv = kv::range(&m.store, &by_value).unwrap().kvs.remove(0);
    assert_eq!((&kv.value[..], kv.lease), (&b""[..], 5));
}

#[test]
fn kv14_15_puts_keep_or_change_values_and_leases() {
    let mut m = Member::new();
    m.leases.granted.extend([1, 2]);
    let apply =
        |m: &mut Member, request: &PutRequest| apply_put(m, request).map(|(r, c)| (r, c.revision));
    let missing = PutRequest {
        ignore_value: true,
        ..put("a", "")
    };
    assert_eq!(apply(&mut m, &missing), Err(KeyNotFound));
    let missing = PutRequest {
        ignore_lease: true,
        ..put("a", "v")
    };
    assert_eq!(apply(&mut m, &missing), Err(KeyNotFound));
    let unknown = leased_put("a", "v", 3);
    assert_eq!(apply(&mut m, &unknown), Err(LeaseNotFound));
    assert_eq!(m.store.current_revision(), 1, "refused puts change nothing");

    let request = PutRequest {
        lease: 1,
        prev_kv: true,
        ..put("a", "1")
    };
    let (response, _) = apply(&mut m, &request).unwrap();
    assert_eq!(
        (response.header.unwrap().revision, response.prev_kv),
        (2, None)
    );
    assert_eq!(m.leases.attached[&b"a"[..]], 1);
    apply(&mut m, &leased_put("a", "2", 2)).unwrap();
    assert_eq!(m.leases.attached[&b"a"[..]], 2, "moved to the new lease");
    let request = PutRequest {
        ignore_lease: true,
        prev_kv: true,
        ..put("a", "3")
    };
    let (response, _) = apply(&mut m, &request).unwrap();
    let previous = response.prev_kv.unwrap();
    assert_eq!(
        (&previous.value[..], previous.version, previous.lease),
        (&b"2"[..], 2, 2)
    );
    assert_eq!(m.leases.attached[&b"a"[..]], 2);
    let request = PutRequest {
        ignore_value: true,
        ..put("a", "")
    };
    let (response, _) = apply(&mut m, &request).unwrap();
    assert_eq!(response.prev_kv, None, "read, but not asked for");
    assert!(m.leases.attached.is_empty(), "lease 0 detaches");
    assert_eq!(m.store.get(b"a", 0).unwrap().unwrap().value, "3");
}

/// KB-23: a restart never attaches a key to a lease that has ended.
#[test]
fn kb23_restart_attaches_to_existing_leases_only() {
    let mut m = Member::new();
    m.leases.granted.extend([1, 2]);
    for (key, lease) in [("a", 1), ("b", 2), ("c", 1)] {
        let request = leased_put(key, "v", lease);
        apply_put(&mut m, &request).unwrap();
    }
    m.delete("c");
    m.commit_all();
    let mut leases = TestLeases::default();
    leases.granted.insert(1);
    let mut m = Member::open(m.file.clone(), leases, RestoreOptions::default());
    assert_eq!(m.leases.attached, [(b"a".to_vec(), 1)].into());
    // A put that keeps its lease does not attach the key either.
    let request = PutRequest {
        ignore_lease: true,
        ..put("b", "w")
    };
    apply_put(&mut m, &request).unwrap();
    assert_eq!(m.leases.attached, [(b"a".to_vec(), 1)].into());
    assert_eq!(m.store.get(b"b", 0).unwrap().unwrap().lease, 2);
}

#[test]
fn kv16_deletes_remove_and_return_their_keys() {
    let mut m = member();
    let (nothing, changes) = apply_delete(&mut m, &delete("x", "")).unwrap();
    assert_eq!((nothing.deleted, nothing.header.unwrap().revision), (0, 7));
    assert_eq!((changes.revision, changes.events.len()), (7, 0));
    let request = DeleteRangeRequest {
        prev_kv: true,
        ..delete("a", "c")
    };
    let (gone, changes) = apply_delete(&mut m, &request).unwrap();
    assert_eq!((gone.deleted, gone.header.unwrap().revision), (2, 8));
    let previous: Vec<_> = gone.prev_kvs.iter().map(|kv| &kv.key[..]).collect();
    assert_eq!(previous, [b"a", b"b"]);
    assert!(
        changes
            .events
            .iter()
            .all(|e| e.kind() == EventKind::Delete && e.revision == 8)
    );
    assert_eq!(m.put("a", "new"), 9);
    let a = m.store.get(b"a", 0).unwrap().unwrap();
    assert_eq!((a.create_revision, a.version), (9, 1), "a new life");
}

/// KV-20, KV-38.
#[test]
fn kv20_38_compares_evaluate_every_target() {
    let mut m = member(); // a: value 4, version 2, create 2, mod 7; d gone
    type Row = (
        &'static str,
        &'static str,
        i32,
        i32,
        Option<TargetUnion>,
        bool,
    );
    let table: [Row; 18] = [
        // Key, range end, target, result (0 =, 1 >, 2 <, 3 !=), value, and whether the compare succeeds.
        ("a", "", 0, 0, Some(TargetUnion::Version(2)), true),
        ("a", "", 1, 1, Some(TargetUnion::CreateRevision(2)), false),
        ("a", "", 2, 2, Some(TargetUnion::ModRevision(8)), true),
        ("a", "", 3, 0, Some(TargetUnion::Value("4".into())), true),
        ("a", "", 3, 1, Some(TargetUnion::Value("3".into())), true),
        ("a", "", 4, 0, Some(TargetUnion::Lease(0)), true),
        ("d", "", 0, 0, Some(TargetUnion::Version(0)), true),
        ("d", "", 2, 2, Some(TargetUnion::ModRevision(1)), true),
        ("d", "", 3, 0, Some(TargetUnion::Value(Bytes::new())), false),
        ("d", "", 3, 3, Some(TargetUnion::Value("x".into())), false),
        ("a", "d", 0, 1, Some(TargetUnion::Version(0)), true),
        ("a", "d", 0, 0, Some(TargetUnion::Version(1)), false),
        ("x", "\0", 1, 0, Some(TargetUnion::CreateRevision(0)), true),
        // The value belongs to another target, or is missing.
        ("a", "", 0, 0, Some(TargetUnion::ModRevision(2)), false),
        ("a", "", 3, 1, None, true),
        // Unknown result and unknown target.
        ("a", "", 0, 9, Some(TargetUnion::Version(77)), true),
        ("a", "", 9, 0, Some(TargetUnion::Version(77)), true),
        ("a", "", 9, 1, Some(TargetUnion::Version(77)), false),
    ];
    for (key, end, target, result, target_union, holds) in table {
        let compare = Compare {
            result,
            target,
            key: key.into(),
            range_end: end.into(),
            target_union,
        };
        let request = TxnRequest {
            compare: vec![compare],
            ..TxnRequest::default()
        };
        assert_eq!(
            apply(&mut m, &request).unwrap().succeeded,
            holds,
            "{request:?}"
        );
        assert_eq!(
            kv::range_txn(&m.store, &request, &mut kv::Deferred::default())
                .unwrap()
                .succeeded,
            holds
        );
    }
}

/// KV-21, KV-36: all compares and checks use the state before the transaction.
#[test]
fn kv21_36_compares_see_the_state_before_the_transaction() {
    let mut m = member();
    let ignore = PutRequest {
        ignore_value: true,
        ..put("new", "")
    };
    let request = then(vec![
        put_op("new"),
        txn_op(vec![op(Request::RequestPut(ignore))], vec![]),
    ]);
    assert_eq!(apply(&mut m, &request), Err(KeyNotFound));
    let unknown_lease = leased_put("z", "v", 9);
    let bad = || op(Request::RequestPut(unknown_lease.clone()));
    assert_eq!(
        apply(&mut m, &then(vec![put_op("y"), bad()])),
        Err(LeaseNotFound)
    );
    assert_eq!(m.store.current_revision(), 7, "nothing was executed");
    assert!(
        apply(&mut m, &txn(vec![put_op("y")], vec![bad()])).is_ok(),
        "a branch not taken"
    );

    let absent = Compare {
        key: "k".into(),
        target: 0,
        ..Compare::default()
    };
    let nested = TxnRequest {
        compare: vec![absent],
        success: vec![range_op("k", "")],
        failure: vec![],
    };
    let response = apply(
        &mut m,
        &then(vec![put_op("k"), op(Request::RequestTxn(nested))]),
    )
    .unwrap();
    let Some(Response::ResponseTxn(nested)) = &response.responses[1].response else {
        panic!("a txn answers a txn");
    };
    assert!(nested.succeeded);
    assert_eq!(
        nested.header,
        Some(ResponseHeader::default()),
        "an empty header"
    );
    let Some(Response::ResponseRange(seen)) = &nested.responses[0].response else {
        panic!("a range answers a range");
    };
    assert_eq!(seen.count, 1, "but ranges see what was written before them");
}

/// KV-22: revisions in headers and events.
#[test]
fn kv22_a_transaction_takes_at_most_one_revision() {
    let mut m = member();
    let request = then(vec![
        range_op("a", ""),
        delete_op("x", ""),
        put_op("p"),
        delete_op("a", "c"),
        range_op("a", ""),
    ]);
    let (response, changes) = kv::apply_txn(
        &m.store,
        &request,
        &mut m.leases,
        Some(&mut kv::Deferred::default()),
    )
    .unwrap();
    let revisions: Vec<_> = response
        .responses
        .iter()
        .map(|r| match r.response.as_ref().expect("a response") {
            Response::ResponseRange(r) => r.header,
            Response::ResponsePut(r) => r.header,
            Response::ResponseDeleteRange(r) => r.header,
            Response::ResponseTxn(r) => r.header,
        })
        .map(|h| h.expect("a header").revision)
        .collect();
    assert_eq!(revisions, [7, 7, 8, 8, 8]);
    assert_eq!(response.header.unwrap().revision, 8);
    let names: Vec<_> = changes.events.iter().map(|e| e.key).collect();
    assert_eq!(names, [b"p", b"a", b"b"]);
    let unchanged = apply(&mut m, &then(vec![delete_op("x", "")])).unwrap();
    assert_eq!(unchanged.header.unwrap().revision, 8);
}

/// KV-23, KB-13: explicit revisions in a txn.
#[test]
fn kv23_kb13_explicit_revisions_in_a_transaction_are_checked() {
    let at = |revision| {
        op(Request::RequestRange(RangeRequest {
            revision,
            ..range("a", "")
        }))
    };
    let mut m = member();
    for revision in [-1, 0, 1, 2, 7] {
        assert!(
            apply(&mut m, &then(vec![at(revision)])).is_ok(),
            "{revision}"
        );
    }
    assert_eq!(apply(&mut m, &then(vec![at(-2)])), Err(Compacted));
    assert_eq!(apply(&mut m, &then(vec![at(8)])), Err(FutureRevision));
    // The revision that this transaction will create is refused too.
    assert_eq!(
        apply(&mut m, &then(vec![put_op("n"), at(8)])),
        Err(FutureRevision)
    );

    // The result depends neither on the progress of a compaction nor on whether ranges are skipped.
    m.store.compact(5).unwrap();
    for finished in [false, true] {
        if finished {
            m.finish_compactions();
            m.restart();
        }
        for (revision, refused) in [(-1, true), (0, false), (4, true), (5, false)] {
            for skip in [false, true] {
                let before = m.store.current_revision();
                let request = then(vec![put_op("w"), at(revision)]);
                let result = kv::apply_txn(
                    &m.store,
                    &request,
                    &mut m.leases,
                    (!skip).then(kv::Deferred::default).as_mut(),
                );
                assert_eq!(result.is_err(), refused, "revision {revision}");
                let written = m.store.current_revision() - before;
                assert_eq!(
                    written,
                    i64::from(!refused),
                    "refused whole or executed whole"
                );
            }
        }
    }
}

/// KV-24.
#[test]
fn kv24_read_only_transactions_need_no_log_entry() {
    let get = |serializable| {
        op(Request::RequestRange(RangeRequest {
            serializable,
            ..range("a", "")
        }))
    };
    let table = [
        (then(vec![]), true, false),
        (txn(vec![get(true)], vec![get(true)]), true, true),
        (txn(vec![get(true)], vec![get(false)]), true, false),
        (txn(vec![get(true)], vec![put_op("a")]), false, false),
        (then(vec![nest(get(true))]), false, false),
    ];
    for (request, readonly, serializable) in table {
        assert_eq!(kv::is_txn_readonly(&request), readonly, "{request:?}");
        assert_eq!(
            kv::is_txn_serializable(&request),
            serializable,
            "{request:?}"
        );
    }
}

/// KV-25: the response to a skipped range contains only a header.
#[test]
fn kv25_a_skipped_range_returns_only_a_header() {
    let mut m = member();
    let request = then(vec![put_op("p"), range_op("a", "z")]);
    let (response, _) = kv::apply_txn(&m.store, &request, &mut m.leases, None).unwrap();
    let Some(Response::ResponseRange(skipped)) = &response.responses[1].response else {
        panic!("a range answers a range");
    };
    assert_eq!(skipped.header.unwrap().revision, 8);
    assert_eq!((skipped.count, skipped.kvs.len()), (0, 0));
}

/// KV-29, KB-24: the size includes nested transactions.
#[test]
fn kv29_quota_costs_include_nested_transactions() {
    assert_eq!(kv::put_cost(&put("ab", "cde")), 261);
    assert_eq!(kv::LEASE_GRANT_COST, 64);
    let request = txn(
        vec![put_op("a"), delete_op("b", "z")],
        vec![
            put_op("a"),
            txn_op(vec![put_op("b")], vec![put_op("b"), put_op("c")]),
        ],
    );
    assert_eq!(kv::txn_cost(&request), 3 * 258);
    assert_eq!(kv::txn_cost(&then(vec![delete_op("a", "")])), 0);
}

/// KV-12: a chunk of a streamed range indicates whether there are more keys, without counting them.
#[test]
fn kv12_a_chunk_reports_more_keys_without_counting_them() {
    let m = member();
    let request = RangeRequest {
        limit: 1,
        ..range("\0", "\0")
    };
    let chunk = kv::range_chunk(&m.store, &request, 0).unwrap();
    assert_eq!((chunk.kvs.len(), chunk.more, chunk.count), (1, true, 2));
    // The size limit may end a chunk, but each chunk has at least one key-value pair.
    let all = range("\0", "\0");
    let whole = kv::range_chunk(&m.store, &all, 0).unwrap();
    assert!(!whole.more && whole.kvs.len() > 2, "{whole:?}");
    for bytes_max in [1, 2, 3, 1 << 20] {
        let chunk = kv::range_chunk(&m.store, &all, bytes_max).unwrap();
        let mut bytes = 0;
        let fits = whole.kvs.iter().take_while(|kv| {
            let before = bytes;
            bytes += kv.key.len() + kv.value.len();
            before < bytes_max
        });
        assert_eq!(chunk.kvs, fits.cloned().collect::<Vec<_>>());
        assert_eq!(chunk.more, chunk.kvs.len() < whole.kvs.len());
    }
    assert_eq!(kv::count(&m.store, b"b", b"\0", 7), Ok(2));
}

/// DK-13: the stored bytes.
#[test]
fn dk13_stored_records_have_etcds_bytes() {
    use ferrite_mvcc::schema::{Bucket, BucketKey, Revision};
    let mut m = Member::new();
    m.leases.granted.insert(300);
    let request = leased_put("k", "v", 300);
    apply_put(&mut m, &request).unwrap();
    apply_put(&mut m, &put("k", "")).unwrap();
    m.delete("k");
    m.commit_all();
    use ferrite_mvcc::FileView;
    let get = |main, tombstone| {
        let key = BucketKey {
            revision: Revision::new(main, 0),
            tombstone,
        };
        m.file.get(Bucket::Key, &key.encode()).unwrap().unwrap()
    };
    let first = [
        0x0a, 1, b'k', 0x10, 2, 0x18, 2, 0x20, 1, 0x2a, 1, b'v', 0x30, 0xac, 2,
    ];
    assert_eq!(get(2, false)[..], first);
    assert_eq!(
        get(3, false)[..],
        [0x0a, 1, b'k', 0x10, 2, 0x18, 3, 0x20, 2]
    );
    assert_eq!(get(4, true)[..], [0x0a, 1, b'k']);
}
