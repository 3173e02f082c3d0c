//! Bugs that etcd releases had and that a test can trigger without a crash or special timing. `xtask/tests/known-bugs.md`
//! lists all known bugs and their tests.

use std::time::Duration;

use ferrite_testkit::{Client, Cluster, WAIT_TIMEOUT, calls, pb, requests};
use pb::request_op::Request as Op;
use tonic::{Code, Streaming};

use crate::{beside_others, get, put};

/// Watches a range of keys from a revision; returns the first answer and the stream.
async fn watch(
    client: &Client,
    key: &str,
    end: &str,
    start_revision: i64,
) -> (pb::WatchResponse, Streaming<pb::WatchResponse>) {
    let request = requests::watch_range(key, end, start_revision);
    // An endless request stream keeps the watch open.
    let requests = tokio_stream::StreamExt::chain(
        tokio_stream::once(request),
        tokio_stream::pending::<pb::WatchRequest>(),
    );
    let mut responses = client.watch().watch(requests).await.unwrap().into_inner();
    let created = next(&mut responses).await;
    assert!(created.created && !created.canceled, "{created:?}");
    (created, responses)
}

async fn next(responses: &mut Streaming<pb::WatchResponse>) -> pb::WatchResponse {
    tokio::time::timeout(WAIT_TIMEOUT, responses.message())
        .await
        .expect("a response in time")
        .unwrap()
        .expect("the stream goes on")
}

/// Reads events up to this revision; returns their keys and revisions.
async fn told_until(
    responses: &mut Streaming<pb::WatchResponse>,
    revision: i64,
) -> Vec<(String, i64)> {
    let mut told = Vec::new();
    while told.last().is_none_or(|(_, last)| *last < revision) {
        for event in next(responses).await.events {
            let kv = event.kv.unwrap_or_default();
            let key = String::from_utf8_lossy(&kv.key).into_owned();
            told.push((key, kv.mod_revision));
        }
    }
    told
}

/// KB-07: a transaction makes one event for each key that it changes, for existing watchers and for later ones.
#[tokio::test(flavor = "multi_thread")]
async fn kb07_one_event_for_each_key_of_a_transaction() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder().start().await;
    let client = cluster.client(0);
    let first = put(&client, "a0", "v").await;
    let (_, mut live) = watch(&client, "a", "b", 0).await;
    let mut last = first;
    let mut expected = Vec::new();
    for round in 0..20 {
        let mut request = pb::TxnRequest::default();
        for n in 0..10 {
            let key = format!("a{n}");
            expected.push((key.clone(), first + 1 + round));
            request
                .success
                .push(requests::op(Op::RequestPut(pb::PutRequest {
                    key: key.into(),
                    prev_kv: true,
                    ..Default::default()
                })));
            // Reads between the writes must not add events.
            request
                .success
                .push(requests::op(Op::RequestRange(requests::range("a", "b"))));
        }
        let response = calls::txn(&client, request).await;
        last = response.header.unwrap().revision;
    }
    let end = put(&client, "az", "v").await;
    assert_eq!(end, last + 1);
    expected.push(("az".into(), end));
    assert_eq!(told_until(&mut live, end).await, expected);
    let (_, mut late) = watch(&client, "a", "b", first + 1).await;
    assert_eq!(told_until(&mut late, end).await, expected);
}

/// KB-20: revision 0 means "now", and the answer contains the current revision. A watch that resumes from there
/// misses nothing, even after a restart.
#[tokio::test(flavor = "multi_thread")]
async fn kb20_a_watch_from_now_is_resumed_without_a_gap() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder().start().await;
    let client = cluster.client(0);
    put(&client, "k", "before").await;
    let (created, responses) = watch(&client, "k", "", 0).await;
    let now = created.header.unwrap().revision;
    let first = put(&client, "k", "first").await;
    assert_eq!(first, now + 1);
    drop(responses);
    cluster.member(0).kill9();
    cluster.start_all().await;
    let second = put(&client, "k", "second").await;
    let (_, mut resumed) = watch(&client, "k", "", now + 1).await;
    assert_eq!(
        told_until(&mut resumed, second).await,
        [("k".to_owned(), first), ("k".to_owned(), second)]
    );
}

/// KB-23: a lease is revoked while a put attaches a key to it. The put either fails, or the key is deleted with the
/// lease.
#[tokio::test(flavor = "multi_thread")]
async fn kb23_no_key_stays_on_a_lease_that_is_gone() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder().start().await;
    let client = cluster.client(0);
    for id in 1..=40 {
        calls::grant(&client, id, 600).await;
        let puts = (0..4).map(|n| {
            let client = client.clone();
            tokio::spawn(async move {
                let request = requests::leased_put(format!("l{id}/{n}"), "", id);
                client.kv().put(request).await
            })
        });
        let puts: Vec<_> = puts.collect();
        // Varies the order of the puts and the revocation.
        if id % 2 == 0 {
            tokio::time::sleep(Duration::from_micros(300)).await;
        }
        let revoke = pb::LeaseRevokeRequest { id };
        client.lease().lease_revoke(revoke).await.unwrap();
        for one in puts {
            if let Err(status) = one.await.unwrap() {
                assert_eq!(
                    (status.code(), status.message()),
                    (Code::NotFound, "etcdserver: requested lease not found")
                );
            }
        }
    }
    let left = requests::range("l", "m");
    let left = calls::range(&client, left).await.kvs;
    assert!(left.is_empty(), "{left:?}");
}

/// A write that takes effect only while the lock's key is the one that this client created.
async fn fenced(client: &Client, key: &bytes::Bytes, created: i64, value: &str) -> bool {
    let held = pb::Compare {
        result: pb::compare::CompareResult::Equal as i32,
        target: pb::compare::CompareTarget::Create as i32,
        key: key.clone(),
        target_union: Some(pb::compare::TargetUnion::CreateRevision(created)),
        ..Default::default()
    };
    let write = Op::RequestPut(requests::put("account", value));
    let request = requests::txn_if(Vec::from([held]), Vec::from([requests::op(write)]));
    let answer = client.kv().txn(request).await.expect("a transaction");
    answer.into_inner().succeeded
}

/// KB-19: a client that sleeps past the end of its lease still believes that it holds the lock. The lock alone does
/// not stop its writes; a transaction that compares the lock's key does. docs/start/applications.md explains this to users.
#[tokio::test(flavor = "multi_thread")]
async fn kb19_a_transaction_that_compares_the_lock_key_is_fenced() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder().start().await;
    let client = cluster.client(0);
    let lock = async |lease: i64| {
        let mut request = tonic::Request::new(ferrite_proto::v3lockpb::LockRequest {
            name: "accounts".into(),
            lease,
        });
        // The call may wait for a whole TTL, which is as long as the client's default deadline.
        request.set_timeout(WAIT_TIMEOUT);
        let locked = client.lock().lock(request).await;
        let locked = locked.expect("the lock").into_inner();
        let request = pb::RangeRequest {
            key: locked.key.clone(),
            ..Default::default()
        };
        let found = calls::range(&client, request).await;
        (locked.key, found.kvs[0].create_revision)
    };
    for (id, ttl) in [(1, 5), (2, 600)] {
        calls::grant(&client, id, ttl).await;
    }
    let (first, first_created) = lock(1).await;
    assert!(fenced(&client, &first, first_created, "first").await);
    // The first client sleeps until its lease expires, and the second one takes the lock.
    let (second, second_created) = lock(2).await;
    assert_ne!(first, second);
    assert!(
        second_created > first_created,
        "the token of the fence rises"
    );
    assert!(fenced(&client, &second, second_created, "second").await);
    assert!(!fenced(&client, &first, first_created, "late").await);
    assert_eq!(get(&client, "account").await.as_deref(), Some("second"));
    // The first client locks again and gets a key with the same name. A write with the old revision still fails.
    calls::grant(&client, 1, 600).await;
    let request = ferrite_proto::v3lockpb::UnlockRequest { key: second };
    client.lock().unlock(request).await.expect("unlocked");
    let (again, again_created) = lock(1).await;
    assert_eq!(again, first);
    assert!(!fenced(&client, &first, first_created, "later").await);
    assert!(fenced(&client, &again, again_created, "third").await);
    // A plain put ignores the lock.
    put(&client, "account", "by anybody").await;
}
