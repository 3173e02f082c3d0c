//! `etcd grpc-proxy --experimental-leasing-prefix`: proxies of Ferrite and etcd that own keys, with the same prefix
//! and in front of the same cluster.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize, Ordering};
use std::time::Duration;

use ferrite_testkit::{
    Client, Cluster, Random, ServerKind, WAIT_TIMEOUT, calls, eventually, pb, requests, wait_until,
};
use pb::request_op::Request::{RequestDeleteRange, RequestRange, RequestTxn};
use tokio::sync::Mutex;

use crate::proxies::grpc_proxy::{Proxy, read, serializable};
use crate::{beside_others, get, put};
use ServerKind::{Etcd, Ferrite};

const LEASING: &str = "--experimental-leasing-prefix=own/";

/// Two proxies of Ferrite and one of etcd.
fn kinds() -> Vec<ServerKind> {
    vec![Ferrite, Ferrite, Etcd]
}

fn version_is(key: &str, version: i64) -> pb::Compare {
    pb::Compare {
        result: pb::compare::CompareResult::Equal as i32,
        target: pb::compare::CompareTarget::Version as i32,
        key: key.to_owned().into(),
        target_union: Some(pb::compare::TargetUnion::Version(version)),
        ..Default::default()
    }
}

fn value_is(key: &str, value: &str) -> pb::Compare {
    requests::value_equals(key, value)
}

/// The ownership key for this key, as stored in the cluster.
async fn leasing_key(direct: &Client, key: &str) -> Option<(String, i64)> {
    let answer = direct.kv().range(requests::get(key)).await.expect("read");
    let pair = answer.into_inner().kvs.into_iter().next()?;
    let value = String::from_utf8_lossy(&pair.value).into_owned();
    Some((value, pair.lease))
}

async fn leases(direct: &Client) -> Vec<i64> {
    let mut stub = direct.lease();
    let all = stub.lease_leases(pb::LeaseLeasesRequest {}).await;
    let all = all.expect("leases").into_inner().leases;
    all.into_iter().map(|lease| lease.id).collect()
}

/// Reads a key until this proxy owns it.
async fn acquire(client: &Client, direct: &Client, key: &str, lease: i64) {
    wait_until("the key is acquired", async || {
        get(client, key).await;
        let found = leasing_key(direct, &format!("own/{key}")).await;
        found == Some((String::new(), lease))
    })
    .await;
}

/// The lease of the only running proxy.
async fn session(direct: &Client) -> i64 {
    eventually("there is a session", WAIT_TIMEOUT, async || {
        leases(direct).await.first().copied()
    })
    .await
}

/// A read's answer as text, without values that always differ.
fn shown(answer: pb::RangeResponse) -> String {
    let pairs = answer.kvs.iter().map(|pair| {
        let (key, value) = (
            String::from_utf8_lossy(&pair.key),
            String::from_utf8_lossy(&pair.value),
        );
        format!("{key}={value} version {}", pair.version)
    });
    let pairs: Vec<String> = pairs.collect();
    format!("{pairs:?} {} {}", answer.count, answer.more)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn a_proxy_serves_owned_keys_while_the_members_are_down() {
    let _turn = beside_others().await;
    let dir = tempfile::tempdir().expect("a folder");
    for kind in kinds().into_iter().skip(1) {
        let cluster = Cluster::builder().start().await;
        let direct = cluster.client(0);
        let flags = [LEASING, "--namespace=deep/"];
        let proxy = Proxy::start(kind, &dir, &[cluster.member(0).endpoint()], &flags).await;
        let client = proxy.client();
        let lease = session(&direct).await;
        let ask = pb::LeaseTimeToLiveRequest {
            id: lease,
            keys: false,
        };
        let left = direct.lease().lease_time_to_live(ask).await.expect("left");
        assert_eq!(left.into_inner().granted_ttl, 60, "{kind:?}");
        put(&direct, "deep/k", "v").await;
        for key in ["k", "missing"] {
            wait_until("the key is acquired", async || {
                get(&client, key).await;
                let found = leasing_key(&direct, &format!("deep/own/{key}")).await;
                found == Some((String::new(), lease))
            })
            .await;
        }
        // A write of the owner, and a key that disappears with the lease of another client.
        put(&client, "k", "w").await;
        calls::grant(&client, 5, 60).await;
        let leased = requests::leased_put("leased", "x", 5);
        client.kv().put(leased).await.expect("put");
        assert_eq!(get(&client, "leased").await.as_deref(), Some("x"));
        assert_eq!(leasing_key(&direct, "deep/own/leased").await, None);

        cluster.member(0).pause();
        for (request, says) in [
            (requests::get("k"), "[\"k=w version 2\"] 1 false"),
            (serializable("k"), "[\"k=w version 2\"] 1 false"),
            (requests::get("missing"), "[] 0 false"),
            (
                pb::RangeRequest {
                    keys_only: true,
                    ..requests::get("k")
                },
                "[\"k= version 2\"] 1 false",
            ),
            (
                pb::RangeRequest {
                    count_only: true,
                    ..requests::get("k")
                },
                "[] 1 false",
            ),
            (
                pb::RangeRequest {
                    max_mod_revision: 1,
                    ..requests::get("k")
                },
                "[] 1 false",
            ),
        ] {
            // etcd 3.5.1 returns values even then.
            if kind == Etcd && request.keys_only {
                continue;
            }
            let answer = client.kv().range(request).await.expect("read");
            assert_eq!(shown(answer.into_inner()), says, "{kind:?}");
        }
        let txn = |compare| pb::TxnRequest {
            compare: vec![compare],
            success: vec![requests::op(RequestRange(requests::get("k")))],
            failure: vec![requests::op(RequestRange(requests::get("missing")))],
        };
        let cases = [
            (version_is("k", 2), true),
            (version_is("k", 1), false),
            (value_is("k", "w"), true),
            (version_is("missing", 0), true),
            // etcd 3.5.1 treats a missing key as equal to any value.
            (value_is("missing", ""), kind == Etcd),
        ];
        for (compare, holds) in cases {
            let answer = client.kv().txn(txn(compare.clone())).await.expect("read");
            let answer = answer.into_inner();
            assert_eq!(answer.succeeded, holds, "{kind:?} {compare:?}");
            let found = match &answer.responses[0].response {
                Some(pb::response_op::Response::ResponseRange(found)) => found.kvs.len(),
                other => panic!("{other:?}"),
            };
            assert_eq!(found, usize::from(holds));
        }
        cluster.member(0).resume();
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn a_write_revokes_the_ownership_of_its_key() {
    let _turn = beside_others().await;
    let dir = tempfile::tempdir().expect("a folder");
    let cluster = Cluster::builder().start().await;
    let direct = cluster.client(0);
    let endpoint = cluster.member(0).endpoint();
    let mut proxies = Vec::new();
    for kind in kinds() {
        let before = leases(&direct).await;
        let proxy = Proxy::start(kind, &dir, &[endpoint], &[LEASING]).await;
        let lease = eventually("a session", WAIT_TIMEOUT, async || {
            let all = leases(&direct).await.into_iter();
            all.into_iter().find(|lease| !before.contains(lease))
        })
        .await;
        let client = proxy.client();
        proxies.push((kind, proxy, client, lease));
    }
    let mut round = 0;
    for (_, _, owner, lease) in &proxies {
        for (kind, _, writer, _) in &proxies {
            for way in 0..7 {
                // etcd 3.5.1 does not ask the owners of keys in a range with an open end.
                if way == 6 && *kind == Etcd {
                    continue;
                }
                round += 1;
                // Each case has its own key, because a proxy does not acquire a released key again at once.
                let key = format!("k{round:03}");
                put(&direct, &key, "old").await;
                acquire(owner, &direct, &key, *lease).await;
                let mut kv = writer.kv();
                let end = format!("{key}\u{7f}");
                let new = requests::put_op(&key, "new");
                let gone = requests::op(RequestDeleteRange(requests::delete_range(&key, &end)));
                let left = match way {
                    0 => {
                        kv.put(requests::put(&key, "new")).await.expect("put");
                        Some("new")
                    }
                    1 => {
                        kv.delete_range(requests::delete(&key)).await.unwrap();
                        None
                    }
                    2 => {
                        let answer = kv.delete_range(requests::delete_range(&key, &end)).await;
                        assert_eq!(answer.expect("deleted").into_inner().deleted, 1);
                        None
                    }
                    3 => {
                        let txn = pb::TxnRequest {
                            compare: vec![value_is(&key, "old")],
                            success: vec![new, requests::op(RequestRange(requests::get(&key)))],
                            failure: vec![requests::put_op("other", "x")],
                        };
                        let answer = kv.txn(txn).await.expect("committed").into_inner();
                        assert!(answer.succeeded && answer.responses.len() == 2);
                        Some("new")
                    }
                    4 => {
                        let inner = requests::txn_of_ops(vec![new]);
                        let txn = pb::TxnRequest {
                            compare: vec![value_is(&key, "something else")],
                            failure: vec![requests::op(RequestTxn(inner))],
                            ..Default::default()
                        };
                        let answer = kv.txn(txn).await.expect("committed").into_inner();
                        assert!(!answer.succeeded);
                        Some("new")
                    }
                    5 => {
                        let txn = requests::txn_of_ops(vec![gone]);
                        kv.txn(txn).await.expect("committed");
                        None
                    }
                    _ => {
                        kv.delete_range(requests::delete_range(&key, "\0"))
                            .await
                            .expect("deleted");
                        None
                    }
                };
                for (reader_kind, _, reader, _) in &proxies {
                    assert_eq!(
                        get(reader, &key).await.as_deref(),
                        left,
                        "{key}, way {way}: written through {kind:?}, read through {reader_kind:?}"
                    );
                }
                assert_eq!(get(&direct, &key).await.as_deref(), left, "{key}");
            }
        }
    }
    // Changes many keys of other owners at once, in the largest possible transaction.
    let (_, _, first, lease) = &proxies[0];
    let keys: Vec<String> = (0..127).map(|at| format!("m{at:03}")).collect();
    for key in &keys {
        acquire(first, &direct, key, *lease).await;
    }
    let txn = requests::txn_of_ops(
        keys.iter()
            .map(|key| requests::put_op(key, "all"))
            .collect(),
    );
    let (_, _, second, _) = &proxies[1];
    second.kv().txn(txn).await.expect("committed");
    for key in &keys {
        assert_eq!(get(first, key).await.as_deref(), Some("all"), "{key}");
    }
    // Deleting everything also deletes the ownership keys, so no proxy owns a key afterwards.
    put(&direct, "z", "old").await;
    acquire(first, &direct, "z", *lease).await;
    second
        .kv()
        .delete_range(requests::delete_range("\0", "\0"))
        .await
        .expect("deleted");
    assert_eq!(get(first, "z").await, None);
    assert_eq!(get(second, "z").await, None);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn no_proxy_returns_a_value_older_than_an_acknowledged_write() {
    let _turn = beside_others().await;
    let dir = tempfile::tempdir().expect("a folder");
    let cluster = Cluster::builder().start().await;
    let endpoint = cluster.member(0).endpoint();
    let mut proxies = Vec::new();
    for kind in kinds() {
        proxies.push(Proxy::start(kind, &dir, &[endpoint], &[LEASING]).await);
    }
    let clients: Vec<Client> = proxies.iter().map(Proxy::client).collect();
    // One writer puts increasing numbers to each key; many clients read.
    const KEYS: usize = 24;
    let acknowledged: Arc<Vec<AtomicI64>> = Arc::new((0..KEYS).map(|_| 0.into()).collect());
    let stop = Arc::new(AtomicBool::new(false));
    let reads = Arc::new(AtomicUsize::new(0));
    let mut tasks = tokio::task::JoinSet::new();
    for writer in 0..3 {
        let (clients, acknowledged) = (clients.clone(), Arc::clone(&acknowledged));
        let stop = Arc::clone(&stop);
        let mut random = Random::of(writer);
        tasks.spawn(async move {
            for number in 1.. {
                for at in (writer as usize..KEYS).step_by(3) {
                    if stop.load(Ordering::Relaxed) {
                        return;
                    }
                    let client = &clients[random.below(clients.len() as u64) as usize];
                    put(client, &format!("k{at:02}"), &number.to_string()).await;
                    acknowledged[at].store(number, Ordering::SeqCst);
                    // Gives a proxy time to acquire the key before the next write.
                    tokio::time::sleep(Duration::from_millis(200)).await;
                }
            }
        });
    }
    // etcd's proxy can keep an outdated value when two reads acquire a key at the same time, so its reads of a key take turns.
    let etcd_proxy = kinds().iter().position(|kind| *kind == Etcd);
    let etcd_reads: Arc<[Mutex<()>; KEYS]> = Arc::default();
    for reader in 0..6 {
        let (clients, acknowledged) = (clients.clone(), Arc::clone(&acknowledged));
        let (stop, reads) = (Arc::clone(&stop), Arc::clone(&reads));
        let etcd_reads = Arc::clone(&etcd_reads);
        let mut random = Random::of(100 + reader);
        tasks.spawn(async move {
            while !stop.load(Ordering::Relaxed) {
                let at = random.below(KEYS as u64) as usize;
                let proxy = random.below(clients.len() as u64) as usize;
                let turn = match etcd_proxy == Some(proxy) {
                    true => Some(etcd_reads[at].lock().await),
                    false => None,
                };
                let least = acknowledged[at].load(Ordering::SeqCst);
                let value = get(&clients[proxy], &format!("k{at:02}")).await;
                drop(turn);
                let value = value.map_or(0, |value| value.parse().expect("a number"));
                assert!(
                    value >= least,
                    "k{at:02} through {proxy}: {value} < {least}"
                );
                reads.fetch_add(1, Ordering::Relaxed);
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        });
    }
    let since = std::time::Instant::now();
    wait_until("enough reads", async || {
        let is_long_enough = since.elapsed() > Duration::from_secs(5);
        is_long_enough && reads.load(Ordering::Relaxed) > 100
    })
    .await;
    stop.store(true, Ordering::Relaxed);
    while let Some(ended) = tasks.join_next().await {
        ended.expect("nothing old was read");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_that_acquire_a_key_together_do_not_hide_a_write() {
    let _turn = beside_others().await;
    let dir = tempfile::tempdir().expect("a directory");
    let cluster = Cluster::builder().start().await;
    let endpoint = cluster.member(0).endpoint();
    let owner = Proxy::start(Ferrite, &dir, &[endpoint], &[LEASING]).await;
    let other = Proxy::start(Ferrite, &dir, &[endpoint], &[LEASING]).await;
    let mut tasks = tokio::task::JoinSet::new();
    for task in 0..8 {
        let (reader, writers) = (owner.client(), [owner.client(), other.client()]);
        tasks.spawn(async move {
            for (number, writer) in writers.iter().cycle().take(40).enumerate() {
                let key = format!("k{task}-{number}");
                let read = async || get(&reader, &key).await;
                let write = async {
                    // The first read that ends has acquired the key, and the others may still be in progress.
                    read().await;
                    put(writer, &key, "new").await;
                    assert_eq!(read().await.as_deref(), Some("new"), "{key}");
                };
                tokio::join!(write, read(), read(), read());
                assert_eq!(read().await.as_deref(), Some("new"), "{key}");
            }
        });
    }
    tasks.join_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_waits_for_a_paused_owner_but_not_for_a_stopped_one() {
    let _turn = beside_others().await;
    let dir = tempfile::tempdir().expect("a folder");
    let cluster = Cluster::builder().start().await;
    let direct = cluster.client(0);
    let endpoint = cluster.member(0).endpoint();
    let owner = Proxy::start(Ferrite, &dir, &[endpoint], &[LEASING]).await;
    let lease = session(&direct).await;
    let other = Proxy::start(Ferrite, &dir, &[endpoint], &[LEASING]).await;
    let (client, writer) = (owner.client(), other.client());
    put(&direct, "k", "old").await;
    acquire(&client, &direct, "k", lease).await;
    owner.running.pause();
    let waits = tokio::spawn(async move {
        put(&writer, "k", "new").await;
        writer
    });
    wait_until("the owner is asked", async || {
        let found = leasing_key(&direct, "own/k").await;
        found == Some(("REVOKE".to_owned(), lease))
    })
    .await;
    assert_eq!(get(&direct, "k").await.as_deref(), Some("old"));
    assert!(!waits.is_finished());
    owner.running.resume();
    let writer = waits.await.expect("written");
    assert_eq!(get(&client, "k").await.as_deref(), Some("new"));

    // Revoking the proxy's lease ends its session, and a new one begins.
    acquire(&client, &direct, "l", lease).await;
    let revoke = pb::LeaseRevokeRequest { id: lease };
    direct.lease().lease_revoke(revoke).await.expect("revoked");
    put(&writer, "l", "new").await;
    wait_until("it is heard of", async || {
        get(&client, "l").await.as_deref() == Some("new")
    })
    .await;
    let lease = eventually("another session", WAIT_TIMEOUT, async || {
        get(&client, "m").await;
        let (_, found) = leasing_key(&direct, "own/m").await?;
        (found != lease).then_some(found)
    })
    .await;

    // A proxy that stops releases its keys.
    acquire(&client, &direct, "n", lease).await;
    let Proxy { running, .. } = owner;
    running.terminate().await;
    assert_eq!(leasing_key(&direct, "own/n").await, None);
    assert!(!leases(&direct).await.contains(&lease));
    put(&writer, "n", "new").await;

    // With authentication on, the members decide who may read a key.
    let mut auth = direct.auth();
    let root = requests::add_user("root", "pw");
    auth.user_add(root).await.expect("a user");
    let grant = requests::grant_role("root", "root");
    auth.user_grant_role(grant).await.expect("granted");
    auth.auth_enable(pb::AuthEnableRequest {})
        .await
        .expect("on");
    let rooted = other.client();
    rooted.authenticate("root", "pw").await.expect("a token");
    put(&rooted, "n", "rooted").await;
    let pair = ("n".to_owned(), "rooted".to_owned());
    assert_eq!(read(&rooted, requests::get("n")).await, [pair]);
    assert!(other.client().kv().range(requests::get("n")).await.is_err());
    let deleted = rooted
        .kv()
        .delete_range(requests::delete_range("a", "z"))
        .await;
    assert!(deleted.expect("deleted").into_inner().deleted >= 3);
    assert_eq!(leasing_key(&rooted, "own/n").await, None);
}
