//! `etcd grpc-proxy`: the same requests through the proxies of Ferrite and etcd, in front of clusters of both
//! kinds. And what Ferrite's proxy guarantees beyond that: shared watches, separate namespaces, members that come
//! and go.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, Instant};

use ferrite_testkit::pb::watch_request::RequestUnion;
use ferrite_testkit::{
    CertParams, Client, ClientConfig, Cluster, NameServer, Pki, Ports, ServerKind, TestProcess,
    WAIT_TIMEOUT, calls, eventually, ferrite_program, oracle, pb, requests, run, wait_until,
};
use tempfile::TempDir;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Status, Streaming};

use crate::limits::fairness::sample;
use crate::{beside_others, get, http_get, put};
use ServerKind::{Etcd, Ferrite};

/// A proxy that ends with the test.
pub(crate) struct Proxy {
    pub(crate) running: TestProcess,
    pub(crate) address: String,
    _ports: Ports,
}

impl Proxy {
    pub(crate) async fn start(
        kind: ServerKind,
        dir: &TempDir,
        endpoints: &[&str],
        arguments: &[&str],
    ) -> Self {
        Self::start_with(kind, dir, endpoints, arguments, &[]).await
    }

    async fn start_with(
        kind: ServerKind,
        dir: &TempDir,
        endpoints: &[&str],
        arguments: &[&str],
        variables: &[(&str, &str)],
    ) -> Self {
        let mut ports = Ports::default();
        let address = format!("127.0.0.1:{}", ports.take());
        let first = [
            "grpc-proxy",
            "start",
            &format!("--listen-addr={address}"),
            &format!("--endpoints={}", endpoints.join(",")),
            &format!("--advertise-client-url={address}"),
        ];
        let log = dir.path().join(format!("{address}.log"));
        let running = TestProcess::start(
            &kind.server(),
            &[&first, arguments].concat(),
            variables,
            &log,
            "started gRPC proxy",
        )
        .await;
        Proxy {
            running,
            address,
            _ports: ports,
        }
    }

    pub(crate) fn client(&self) -> Client {
        Client::new(ClientConfig::new([&self.address])).expect("a client")
    }
}

/// All keys, or all keys of a namespace.
fn all() -> pb::RangeRequest {
    requests::range("\0", "\0")
}

pub(crate) fn serializable(key: &str) -> pb::RangeRequest {
    requests::serializable_get(key)
}

pub(crate) async fn read(client: &Client, request: pb::RangeRequest) -> Vec<(String, String)> {
    let answer = client.kv().range(request).await.expect("read").into_inner();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let pairs = answer.kvs.iter();
    pairs
        .map(|pair| (text(&pair.key), text(&pair.value)))
        .collect()
}

/// The value of a metric on a metrics page.
fn figure(page: &str, name: &str) -> Option<f64> {
    let line = page
        .lines()
        .find(|line| line.starts_with(&format!("{name} ")))?;
    line.rsplit(' ').next()?.parse().ok()
}

/// A watch through a proxy.
struct Watch {
    requests: mpsc::Sender<pb::WatchRequest>,
    answers: Streaming<pb::WatchResponse>,
}

impl Watch {
    async fn of(
        client: &Client,
        first: pb::WatchRequest,
        requires_leader: bool,
    ) -> Result<Self, Status> {
        let (requests, queued) = mpsc::channel(8);
        requests.send(first).await.expect("there is room");
        let mut request = Request::new(ReceiverStream::new(queued));
        if requires_leader {
            let value = "true".parse().expect("text");
            request.metadata_mut().insert("hasleader", value);
        }
        let answers = client.watch().watch(request).await?.into_inner();
        Ok(Watch { requests, answers })
    }

    async fn next(&mut self) -> pb::WatchResponse {
        let answer = tokio::time::timeout(WAIT_TIMEOUT, self.answers.message()).await;
        let answer = answer.expect("an answer in time").expect("an answer");
        answer.expect("the stream goes on")
    }

    /// Reads this many events and returns their revisions.
    async fn revisions(&mut self, count: usize) -> Vec<i64> {
        let mut found = Vec::new();
        while found.len() < count {
            let answer = self.next().await;
            assert!(!answer.canceled, "{answer:?}");
            found.extend(answer.events.iter().map(|event| {
                let pair = event.kv.as_ref().expect("a pair");
                pair.mod_revision
            }));
        }
        found
    }
}

/// Makes many different requests and returns the answers as text for a comparison, without values that always
/// differ.
async fn conversation(client: &Client) -> Vec<String> {
    let mut said = Vec::new();
    let mut say = |what: &str, answer: Result<String, Status>| {
        said.push(match answer {
            Ok(text) => format!("{what}: {text}"),
            Err(status) => format!("{what}: refused: {}", status.message()),
        });
    };
    let mut kv = client.kv();
    let put = |key: &str, value: &str, prev_kv: bool| pb::PutRequest {
        prev_kv,
        ..requests::put(key, value)
    };
    for (key, value) in [("a", "1"), ("b", "2"), ("c", "3"), ("a", "4")] {
        let answer = kv.put(put(key, value, true)).await;
        say(
            "put",
            answer.map(|answer| format!("{:?}", answer.into_inner().prev_kv)),
        );
    }
    say(
        "no key",
        kv.put(put("", "x", false)).await.map(|_| String::new()),
    );
    for request in [
        requests::get("a"),
        serializable("a"),
        serializable("a"),
        all(),
        pb::RangeRequest { limit: 1, ..all() },
        pb::RangeRequest {
            count_only: true,
            ..all()
        },
        pb::RangeRequest {
            keys_only: true,
            sort_order: pb::range_request::SortOrder::Descend as i32,
            ..all()
        },
        requests::get_at("a", 3),
        requests::get_at("a", 9_999),
        requests::get("none"),
    ] {
        let answer = kv.range(request).await.map(|answer| {
            let answer = answer.into_inner();
            format!("{:?} {} {}", answer.kvs, answer.more, answer.count)
        });
        say("range", answer);
    }
    use pb::request_op::Request::{RequestDeleteRange, RequestPut, RequestRange, RequestTxn};
    let compare = |value: &str| requests::value_equals("a", value);
    for value in ["4", "5"] {
        let txn = pb::TxnRequest {
            compare: vec![compare(value)],
            success: vec![
                requests::op(RequestRange(requests::get("a"))),
                requests::op(RequestPut(put("a", "5", true))),
                requests::op(RequestTxn(requests::txn_of_ops(vec![requests::op(
                    RequestRange(requests::get("b")),
                )]))),
            ],
            failure: vec![requests::op(RequestDeleteRange(pb::DeleteRangeRequest {
                key: "b".into(),
                prev_kv: true,
                ..Default::default()
            }))],
        };
        let answer = kv.txn(txn).await.map(|answer| {
            let answer = answer.into_inner();
            let responses: Vec<String> = answer
                .responses
                .iter()
                .map(|one| {
                    format!("{:?}", one.response)
                        .split("header")
                        .count()
                        .to_string()
                })
                .collect();
            format!("{} {responses:?}", answer.succeeded)
        });
        say("txn", answer);
        say(
            "read",
            Ok(format!("{:?}", read(client, serializable("a")).await)),
        );
    }
    let delete = pb::DeleteRangeRequest {
        key: "b".into(),
        range_end: "d".into(),
        prev_kv: true,
    };
    let answer = kv.delete_range(delete).await;
    say(
        "delete",
        answer.map(|answer| {
            let answer = answer.into_inner();
            format!("{} {:?}", answer.deleted, answer.prev_kvs)
        }),
    );
    say(
        "gone",
        Ok(format!("{:?}", read(client, serializable("b")).await)),
    );
    let compaction = requests::physical_compaction(4);
    say(
        "compact",
        kv.compact(compaction).await.map(|_| String::new()),
    );
    say(
        "compact",
        kv.compact(compaction).await.map(|_| String::new()),
    );
    let old = pb::RangeRequest {
        revision: 3,
        ..serializable("a")
    };
    say("old", kv.range(old).await.map(|_| String::new()));

    let mut lease = client.lease();
    let grant = pb::LeaseGrantRequest { ttl: 60, id: 77 };
    say(
        "grant",
        lease
            .lease_grant(grant)
            .await
            .map(|a| a.into_inner().ttl.to_string()),
    );
    say(
        "grant",
        lease.lease_grant(grant).await.map(|_| String::new()),
    );
    let leased = pb::PutRequest {
        lease: 77,
        ..put("l", "x", false)
    };
    say("leased", kv.put(leased).await.map(|_| String::new()));
    let ask = pb::LeaseTimeToLiveRequest { id: 77, keys: true };
    let left = lease.lease_time_to_live(ask).await;
    say("left", left.map(|a| format!("{:?}", a.into_inner().keys)));
    // etcd does not serve a stream whose client has closed its side.
    let (keep, asked) = mpsc::channel(1);
    let ask = pb::LeaseKeepAliveRequest { id: 77 };
    keep.send(ask).await.expect("there is room");
    let mut kept = lease
        .lease_keep_alive(ReceiverStream::new(asked))
        .await
        .expect("a stream")
        .into_inner();
    let first = kept.message().await.map(|answer| {
        let answer = answer.expect("an answer");
        format!("{} {}", answer.id, answer.ttl)
    });
    say("kept", first);
    drop(kept);
    let leases = lease.lease_leases(pb::LeaseLeasesRequest {}).await;
    say(
        "leases",
        leases.map(|a| format!("{:?}", a.into_inner().leases)),
    );
    let revoke = pb::LeaseRevokeRequest { id: 77 };
    say(
        "revoke",
        lease.lease_revoke(revoke).await.map(|_| String::new()),
    );
    say(
        "revoke",
        lease.lease_revoke(revoke).await.map(|_| String::new()),
    );
    // etcd's cache does not notice keys that are deleted with their lease.
    say(
        "revoked",
        Ok(format!("{:?}", read(client, requests::get("l")).await)),
    );

    let promote = client
        .cluster()
        .member_promote(pb::MemberPromoteRequest { id: 1 })
        .await;
    say("promote", promote.map(|_| String::new()));
    let members = calls::try_members(client).await;
    say(
        "members",
        members.map(|answer| {
            let members = answer.into_inner().members;
            let one = &members[0];
            format!("{} {} {}", members.len(), one.id, one.client_urls.len())
        }),
    );
    let alarms = client
        .maintenance()
        .alarm(pb::AlarmRequest::default())
        .await;
    say(
        "alarms",
        alarms.map(|a| format!("{:?}", a.into_inner().alarms)),
    );
    let status = calls::try_status(client).await;
    say(
        "status",
        status.map(|a| (a.into_inner().leader != 0).to_string()),
    );
    let role = pb::AuthRoleAddRequest { name: "r".into() };
    say(
        "role",
        client
            .auth()
            .role_add(role.clone())
            .await
            .map(|_| String::new()),
    );
    say(
        "role",
        client.auth().role_add(role).await.map(|_| String::new()),
    );
    let health = client
        .health()
        .check(ferrite_testkit::health::HealthCheckRequest::default())
        .await;
    say("health", health.map(|_| String::new()));

    let mut watch = Watch::of(client, requests::watch("w", 0), false)
        .await
        .expect("a watch");
    let created = watch.next().await;
    say(
        "created",
        Ok(format!("{} {}", created.watch_id, created.created)),
    );
    for value in ["1", "2"] {
        kv.put(put("w", value, false)).await.expect("put");
    }
    let first = watch.next().await;
    let pair = first.events[0].kv.as_ref().expect("a pair");
    say(
        "event",
        Ok(format!("{:?} {:?}", pair.value, first.events[0].prev_kv)),
    );
    let cancel = pb::WatchRequest {
        request_union: Some(RequestUnion::CancelRequest(pb::WatchCancelRequest {
            watch_id: 0,
        })),
    };
    watch.requests.send(cancel).await.expect("sent");
    let canceled = loop {
        let answer = watch.next().await;
        if answer.canceled {
            break answer;
        }
    };
    say(
        "canceled",
        Ok(format!("{} {}", canceled.watch_id, canceled.cancel_reason)),
    );
    watch
        .requests
        .send(requests::watch("w", 2))
        .await
        .expect("sent");
    let past = loop {
        let answer = watch.next().await;
        if answer.canceled {
            break answer;
        }
    };
    say(
        "compacted",
        Ok(format!("{} {}", past.watch_id, past.compact_revision)),
    );
    said
}

async fn compared(cluster: ServerKind, arguments: &[&str]) {
    let dir = tempfile::tempdir().expect("a folder");
    let mut said = Vec::new();
    for kind in [Etcd, Ferrite] {
        let cluster = Cluster::builder().kinds(&[cluster]).start().await;
        let endpoint = cluster.member(0).endpoint();
        let proxy = Proxy::start(kind, &dir, &[endpoint], arguments).await;
        said.push(conversation(&proxy.client()).await);
    }
    let [etcd, ferrite] = &said[..] else {
        panic!("two conversations");
    };
    let has_namespace = arguments.iter().any(|it| it.starts_with("--namespace"));
    for (etcd, ferrite) in etcd.iter().zip(ferrite) {
        // etcd's proxy lets the clients of a namespace change roles.
        if has_namespace && etcd.starts_with("role") {
            assert!(ferrite.contains("beyond the --namespace"), "{ferrite}");
            continue;
        }
        assert_eq!(ferrite, etcd, "before {cluster:?} with {arguments:?}");
    }
    assert_eq!(ferrite.len(), etcd.len());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn proxied_responses_match_those_of_etcds_proxy() {
    let _turn = beside_others().await;
    compared(Ferrite, &[]).await;
    compared(Etcd, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn namespaced_responses_match_those_of_etcds_proxy() {
    let _turn = beside_others().await;
    compared(Ferrite, &["--namespace=deep/er/"]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn ordered_reads_match_those_of_etcds_proxy() {
    let _turn = beside_others().await;
    compared(Ferrite, &["--experimental-serializable-ordering"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hundred_watchers_of_a_range_share_one_upstream_watcher() {
    let _turn = beside_others().await;
    let dir = tempfile::tempdir().expect("a folder");
    let cluster = Cluster::builder().start().await;
    let endpoint = cluster.member(0).endpoint();
    let proxy = Proxy::start(Ferrite, &dir, &[endpoint], &[]).await;
    let client = proxy.client();
    let direct = cluster.client(0);
    put(&direct, "k", "0").await;
    let first = put(&direct, "k", "1").await;
    let mut watches = Vec::new();
    for at in 0..100 {
        // Some watches start at an old revision, the others now.
        let start = if at % 4 == 3 { first } else { 0 };
        let mut watch = Watch::of(&client, requests::watch("k", start), false)
            .await
            .expect("a watch");
        let created = watch.next().await;
        assert!(created.created && !created.canceled, "{created:?}");
        assert!(created.header.expect("a header").cluster_id != 0);
        watches.push((start, watch));
    }
    let second = put(&direct, "k", "2").await;
    for (start, watch) in &mut watches {
        let wanted = match start {
            0 => vec![second],
            first => vec![*first, second],
        };
        assert_eq!(watch.revisions(wanted.len()).await, wanted);
    }
    wait_until("they are one", async || {
        let page = http_get(endpoint, "/metrics").await;
        figure(&page, "etcd_debugging_mvcc_watcher_total") == Some(1.0)
    })
    .await;
    let third = put(&direct, "k", "3").await;
    for (_, watch) in &mut watches {
        assert_eq!(watch.revisions(1).await, [third]);
    }
    let own = http_get(&proxy.address, "/proxy/metrics").await;
    let sharing = figure(&own, "etcd_grpc_proxy_watchers_coalescing_total");
    assert_eq!(sharing, Some(99.0));
    assert!(figure(&own, "etcd_grpc_proxy_events_coalescing_total") >= Some(99.0));
    // Watches of different ranges share one stream. Ending some does not affect the others.
    let mut ranges = Vec::new();
    for at in 0..20 {
        let mut watch = Watch::of(&client, requests::watch(format!("other{at}"), 0), false)
            .await
            .expect("a watch");
        assert!(watch.next().await.created);
        ranges.push(watch);
    }
    let kept = ranges.split_off(10);
    drop(ranges);
    wait_until("eleven ranges are left", async || {
        let page = http_get(endpoint, "/metrics").await;
        figure(&page, "etcd_debugging_mvcc_watcher_total") == Some(11.0)
    })
    .await;
    for (at, watch) in kept.into_iter().enumerate() {
        let mut watch = watch;
        let revision = put(&direct, &format!("other{}", at + 10), "v").await;
        assert_eq!(watch.revisions(1).await, [revision]);
    }
    let page = http_get(endpoint, "/metrics").await;
    let streams = "grpc_server_started_total{grpc_method=\"Watch\",grpc_service=\"etcdserverpb.Watch\",grpc_type=\"bidi_stream\"}";
    assert_eq!(figure(&page, streams), Some(1.0));
    // When the last client watch ends, the proxy ends its watch at the member.
    drop(watches);
    wait_until("none is left", async || {
        let page = http_get(endpoint, "/metrics").await;
        figure(&page, "etcd_debugging_mvcc_watcher_total") == Some(0.0)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn namespaces_do_not_see_each_other() {
    let _turn = beside_others().await;
    let dir = tempfile::tempdir().expect("a folder");
    let cluster = Cluster::builder().start().await;
    let endpoint = cluster.member(0).endpoint();
    let a = Proxy::start(Ferrite, &dir, &[endpoint], &["--namespace=a/"]).await;
    let b = Proxy::start(Ferrite, &dir, &[endpoint], &["--namespace=b/"]).await;
    let (a, b, direct) = (a.client(), b.client(), cluster.client(0));
    let mut watch = Watch::of(&a, requests::watch("k", 0), false)
        .await
        .expect("a watch");
    watch.next().await;
    put(&b, "k", "of b").await;
    let own = put(&a, "k", "of a").await;
    assert_eq!(watch.revisions(1).await, [own]);
    let pair = |key: &str, value: &str| (key.to_owned(), value.to_owned());
    assert_eq!(read(&a, all()).await, [pair("k", "of a")]);
    assert_eq!(read(&b, all()).await, [pair("k", "of b")]);
    let both = [pair("a/k", "of a"), pair("b/k", "of b")];
    assert_eq!(read(&direct, all()).await, both);
    // All namespaces share the leases, but each sees only its own keys on them.
    calls::grant(&a, 5, 60).await;
    for (client, key) in [(&a, "x"), (&b, "y")] {
        let leased = requests::leased_put(key, "", 5);
        client.kv().put(leased).await.expect("put");
        let ask = pb::LeaseTimeToLiveRequest { id: 5, keys: true };
        let left = client.lease().lease_time_to_live(ask).await.expect("left");
        assert_eq!(left.into_inner().keys, [key.as_bytes()]);
    }
    let everything = requests::delete_range("\0", "\0");
    let deleted = a.kv().delete_range(everything).await.expect("deleted");
    assert_eq!(deleted.into_inner().deleted, 2);
    assert_eq!(read(&b, requests::get("k")).await, [pair("k", "of b")]);
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_from_the_cache_are_no_older_than_the_proxys_own_writes() {
    let _turn = beside_others().await;
    let dir = tempfile::tempdir().expect("a folder");
    let cluster = Cluster::builder().members(3).start().await;
    let endpoints: Vec<&str> = (0..3).map(|at| cluster.member(at).endpoint()).collect();
    let proxy = Proxy::start(Ferrite, &dir, &endpoints, &[]).await;
    let client = proxy.client();
    put(&client, "k", "1").await;
    assert_eq!(get(&client, "k").await.as_deref(), Some("1"));
    put(&cluster.client(0), "k", "2").await;
    let first = |pairs: Vec<(String, String)>| pairs.into_iter().next().map(|(_, value)| value);
    // A linearizable read updates the cache.
    assert_eq!(get(&client, "k").await.as_deref(), Some("2"));
    assert_eq!(
        first(read(&client, serializable("k")).await).as_deref(),
        Some("2")
    );
    for at in 0..50 {
        let value = at.to_string();
        put(&client, "k", &value).await;
        // The member that answers may lag behind; the proxy must not cache an old value.
        assert_eq!(get(&client, "k").await, Some(value.clone()));
        assert_eq!(first(read(&client, serializable("k")).await), Some(value));
    }
    let own = http_get(&proxy.address, "/proxy/metrics").await;
    assert!(
        figure(&own, "etcd_grpc_proxy_cache_hits_total") >= Some(40.0),
        "{own}"
    );
    assert_eq!(figure(&own, "etcd_grpc_proxy_cache_keys_total"), Some(1.0));
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_continue_when_a_member_dies() {
    let _turn = beside_others().await;
    let dir = tempfile::tempdir().expect("a folder");
    let cluster = Cluster::builder().members(3).start().await;
    let endpoints: Vec<&str> = (0..3).map(|at| cluster.member(at).endpoint()).collect();
    let proxy = Proxy::start(Ferrite, &dir, &endpoints, &[]).await;
    let client = proxy.client();
    let mut watch = Watch::of(&client, requests::watch("k", 0), true)
        .await
        .expect("a watch");
    watch.next().await;
    calls::grant(&client, 9, 60).await;
    let (keep, asked) = mpsc::channel(8);
    let mut kept = client
        .lease()
        .lease_keep_alive(ReceiverStream::new(asked))
        .await;
    let kept = kept.as_mut().expect("a stream").get_mut();
    for at in 0..3 {
        cluster.member(at).kill9();
        let revision = eventually("a write gets through", WAIT_TIMEOUT, async || {
            let request = requests::put("k", at.to_string());
            let answer = client.kv().put(request).await.ok()?.into_inner();
            Some(answer.header?.revision)
        })
        .await;
        loop {
            let seen = watch.revisions(1).await;
            if seen.contains(&revision) {
                break;
            }
        }
        keep.send(pb::LeaseKeepAliveRequest { id: 9 })
            .await
            .expect("sent");
        let answer = tokio::time::timeout(WAIT_TIMEOUT, kept.message()).await;
        let answer = answer.expect("in time").expect("kept").expect("an answer");
        assert_eq!(answer.ttl, 60);
        cluster.member(at).start();
        cluster.member(at).ready(WAIT_TIMEOUT).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn fifty_keepalive_clients_share_one_upstream_stream() {
    let _turn = beside_others().await;
    let dir = tempfile::tempdir().expect("a folder");
    let cluster = Cluster::builder().start().await;
    let endpoint = cluster.member(0).endpoint();
    let proxy = Proxy::start(Ferrite, &dir, &[endpoint], &[]).await;
    let client = proxy.client();
    calls::grant(&client, 7, 60).await;
    let mut streams = Vec::new();
    for _ in 0..50 {
        let (keep, asked) = mpsc::channel(8);
        for id in [7, 8, 7] {
            let request = pb::LeaseKeepAliveRequest { id };
            keep.send(request).await.expect("there is room");
        }
        let asked = ReceiverStream::new(asked);
        let kept = client.lease().lease_keep_alive(asked).await;
        streams.push((keep, kept.expect("a stream").into_inner()));
    }
    for (_, kept) in &mut streams {
        let mut lives = Vec::new();
        for _ in 0..3 {
            let answer = tokio::time::timeout(WAIT_TIMEOUT, kept.message()).await;
            let answer = answer.expect("in time").expect("kept").expect("an answer");
            lives.push((answer.id, answer.ttl));
        }
        lives.sort_unstable();
        assert_eq!(lives, [(7, 60), (7, 60), (8, 0)]);
    }
    let page = http_get(endpoint, "/metrics").await;
    let line = page.lines().find(|line| {
        line.starts_with("grpc_server_started_total") && line.contains("LeaseKeepAlive")
    });
    assert!(line.is_some_and(|line| line.ends_with(" 1")), "{line:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn one_event_reaches_many_watchers_of_one_stream() {
    const WATCHERS: usize = 1_500;
    let _turn = beside_others().await;
    let dir = tempfile::tempdir().expect("a folder");
    let cluster = Cluster::builder().start().await;
    let proxy = Proxy::start(Ferrite, &dir, &[cluster.member(0).endpoint()], &[]).await;
    let (client, create) = (proxy.client(), requests::watch("k", 0));
    let mut watch = (Watch::of(&client, create.clone(), false).await).expect("a watch");
    assert!(watch.next().await.created);
    for _ in 1..WATCHERS {
        watch.requests.send(create.clone()).await.expect("a stream");
        assert!(watch.next().await.created);
    }
    let revision = put(&client, "k", "v").await;
    assert_eq!(watch.revisions(WATCHERS).await, [revision; WATCHERS]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_that_requires_a_leader_does_not_stay_at_a_member_that_is_cut_off() {
    let _turn = beside_others().await;
    let dir = tempfile::tempdir().expect("a folder");
    let cluster = Cluster::builder().members(3).partitionable().start().await;
    let endpoints = [0, 1, 2].map(|index| cluster.member(index).endpoint());
    let proxy = Proxy::start(Ferrite, &dir, &endpoints, &[]).await;
    let client = proxy.client();
    let mut watch = (Watch::of(&client, requests::watch("k", 0), true).await).expect("a watch");
    watch.next().await;
    put(&client, "k", "v").await;
    watch.revisions(1).await;
    let mut holder = 0;
    while sample(&cluster, holder, "etcd_debugging_mvcc_events_total").await < 1.0 {
        holder += 1;
    }
    cluster.partition(&[holder]).await;
    ferrite_testkit::put_until_accepted(&cluster.client((holder + 1) % 3), "k").await;
    let answer = tokio::time::timeout(WAIT_TIMEOUT, watch.answers.message()).await;
    match answer.expect("an answer in time") {
        Ok(answer) => assert!(answer.is_some_and(|it| !it.events.is_empty())),
        // The proxy has monitored the same member.
        Err(status) => assert_eq!(status.message(), "etcdserver: no leader"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_watcher_may_try_again_while_no_member_is_reachable() {
    let _turn = beside_others().await;
    let dir = tempfile::tempdir().expect("a folder");
    let cluster = Cluster::builder().start().await;
    let proxy = Proxy::start(Ferrite, &dir, &[cluster.member(0).endpoint()], &[]).await;
    cluster.member(0).kill9();
    let client = proxy.client();
    let answer = async {
        Watch::of(&client, requests::watch("k", 0), false)
            .await?
            .answers
            .message()
            .await
    };
    let answer = tokio::time::timeout(WAIT_TIMEOUT, answer)
        .await
        .expect("in time");
    assert_eq!(
        answer.expect_err("no final refusal").code(),
        Code::Unavailable
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn renewals_leave_a_member_that_is_cut_off() {
    let _turn = beside_others().await;
    let dir = tempfile::tempdir().expect("a folder");
    let cluster = Cluster::builder().members(3).partitionable().start().await;
    let endpoints = [0, 1, 2].map(|index| cluster.member(index).endpoint());
    let proxy = Proxy::start(Ferrite, &dir, &endpoints, &[]).await;
    let client = proxy.client();
    calls::grant(&client, 7, 600).await;
    let renewed = async || crate::api::slow_apply::renew(&client, 7).await.ok();
    assert_eq!(renewed().await, Some(600));
    let page = async |index: usize| http_get(endpoints[index], "/metrics").await;
    let count = |page: &str, name: &str| {
        let is_wanted = |line: &&str| line.starts_with(name) && line.contains("LeaseKeepAlive");
        page.lines()
            .filter(is_wanted)
            .filter(|line| !line.ends_with(" 0"))
            .count()
    };
    let mut holder = 0;
    while count(&page(holder).await, "grpc_server_started_total") == 0 {
        holder += 1;
    }
    cluster.partition(&[holder]).await;
    // Without a renewal, only the requirement of a leader ends the stream.
    eventually("the member ends the stream", WAIT_TIMEOUT, async || {
        (count(&page(holder).await, "grpc_server_handled_total") > 0).then_some(())
    })
    .await;
    assert_eq!(renewed().await, Some(600));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_proxy_discovers_further_members() {
    let _turn = beside_others().await;
    let dir = tempfile::tempdir().expect("a folder");
    let cluster = Cluster::builder().members(3).start().await;
    let first = cluster.member(0).endpoint();
    let flags = ["--endpoints-auto-sync-interval=100ms"];
    let proxy = Proxy::start(Ferrite, &dir, &[first], &flags).await;
    let client = proxy.client();
    let seen = std::sync::Mutex::new(BTreeSet::new());
    eventually("all members are asked", WAIT_TIMEOUT, async || {
        let status = calls::try_status(&client).await;
        let header = status.ok()?.into_inner().header?;
        let mut seen = seen.lock().expect("one test");
        seen.insert(header.member_id);
        (seen.len() == 3).then_some(())
    })
    .await;
    let synced = "set etcd endpoints by autoSync";
    proxy.running.logs(synced).await;
    let logged = proxy.running.lines(synced)[0]["endpoints"].clone();
    let mut logged: Vec<String> = serde_json::from_value(logged).expect("a list");
    let mut endpoints = cluster.endpoints();
    logged.sort();
    endpoints.sort();
    assert_eq!(logged, endpoints);
    cluster.member(0).kill9();
    eventually("a write gets through", WAIT_TIMEOUT, async || {
        let request = requests::put("k", "");
        client.kv().put(request).await.ok()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn proxied_streams_wait_three_seconds_for_another_member_with_a_leader() {
    let _turn = beside_others().await;
    let dir = tempfile::tempdir().expect("a folder");
    let cluster = Cluster::builder().members(3).partitionable().start().await;
    cluster.move_leader(0).await;
    cluster.partition(&[1]).await;
    eventually("the isolated member refuses", WAIT_TIMEOUT, async || {
        let opened = Watch::of(&cluster.client(1), requests::watch("k", 0), true).await;
        opened
            .err()
            .filter(|status| status.message() == "etcdserver: no leader")
    })
    .await;
    let endpoints = [0, 1].map(|at| cluster.member(at).endpoint());
    let proxy = Proxy::start(Ferrite, &dir, &endpoints, &[]).await;
    let client = proxy.client();
    let mut watch = eventually("the proxy finds the leader", WAIT_TIMEOUT, async || {
        Watch::of(&client, requests::watch("k", 0), true).await.ok()
    })
    .await;
    watch.next().await;
    let killed = Instant::now();
    cluster.member(0).kill9();
    let ended = tokio::time::timeout(WAIT_TIMEOUT, watch.answers.message()).await;
    let waited = killed.elapsed();
    let status = ended.expect("in time").expect_err("it ends");
    assert_eq!(status.message(), "etcdserver: no leader");
    assert!(waited >= Duration::from_secs(3), "{waited:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn proxied_streams_that_require_a_leader_end_without_one() {
    let _turn = beside_others().await;
    let dir = tempfile::tempdir().expect("a folder");
    let cluster = Cluster::builder().members(3).start().await;
    let endpoints: Vec<&str> = (0..3).map(|at| cluster.member(at).endpoint()).collect();
    let proxy = Proxy::start(Ferrite, &dir, &endpoints, &[]).await;
    let client = proxy.client();
    let mut wanting = Watch::of(&client, requests::watch("k", 0), true)
        .await
        .expect("a watch");
    wanting.next().await;
    let mut content = Watch::of(&client, requests::watch("k", 0), false)
        .await
        .expect("a watch");
    content.next().await;
    cluster.member(1).kill9();
    cluster.member(2).kill9();
    let ended = tokio::time::timeout(WAIT_TIMEOUT, wanting.answers.message()).await;
    let status = ended.expect("in time").expect_err("it ends");
    assert_eq!(
        (status.code(), status.message()),
        (Code::Unavailable, "etcdserver: no leader")
    );
    for at in [1, 2] {
        cluster.member(at).start();
    }
    for at in [1, 2] {
        cluster.member(at).ready(WAIT_TIMEOUT).await;
    }
    let revision = put(&client, "k", "v").await;
    assert_eq!(content.revisions(1).await, [revision]);
}

#[tokio::test(flavor = "multi_thread")]
async fn members_check_users_and_no_client_reads_anothers_responses() {
    let _turn = beside_others().await;
    let dir = tempfile::tempdir().expect("a folder");
    let cluster = Cluster::builder().start().await;
    let direct = cluster.client(0);
    let mut auth = direct.auth();
    let no_options = None;
    for (name, password) in [("root", "r"), ("alice", "a")] {
        let user = pb::AuthUserAddRequest {
            name: name.into(),
            password: password.into(),
            options: no_options,
            ..Default::default()
        };
        auth.user_add(user).await.expect("a user");
    }
    let root = pb::AuthRoleAddRequest {
        name: "root".into(),
    };
    auth.role_add(root).await.expect("a role");
    let granted = requests::grant_role("root", "root");
    auth.user_grant_role(granted).await.expect("granted");
    put(&direct, "secret", "s").await;
    auth.auth_enable(pb::AuthEnableRequest {})
        .await
        .expect("on");
    let endpoint = cluster.member(0).endpoint();
    let proxy = Proxy::start(Ferrite, &dir, &[endpoint], &[]).await;
    let (root, alice) = (proxy.client(), proxy.client());
    root.login("root", "r").await.expect("logged in");
    alice.login("alice", "a").await.expect("logged in");
    // The first read fills the cache, the second is answered from it.
    for _ in 0..2 {
        assert_eq!(read(&root, serializable("secret")).await.len(), 1);
    }
    let refused = alice.kv().range(serializable("secret")).await;
    let refused = refused.expect_err("she may not");
    assert_eq!(refused.message(), "etcdserver: permission denied");
    calls::grant(&root, 7, 60).await;
    let attached = root.kv().put(requests::leased_put("secret", "s", 7)).await;
    attached.expect("a put");
    for (client, expected) in [(&root, Ok(60)), (&alice, Err(Code::PermissionDenied))] {
        let renewed = crate::api::slow_apply::renew(client, 7).await;
        assert_eq!(renewed.map_err(|status| status.code()), expected);
    }
    let mut seen = Watch::of(&root, requests::watch("secret", 0), false)
        .await
        .expect("a watch");
    assert!(!seen.next().await.canceled);
    let mut unseen = Watch::of(&alice, requests::watch("secret", 0), false)
        .await
        .expect("a stream");
    let answer = unseen.next().await;
    assert!(answer.created && answer.canceled, "{answer:?}");
    assert!(
        answer.cancel_reason.contains("permission denied"),
        "{answer:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn registered_proxies_list_each_other() {
    let _turn = beside_others().await;
    let dir = tempfile::tempdir().expect("a folder");
    let cluster = Cluster::builder().start().await;
    let endpoint = cluster.member(0).endpoint();
    let flags = ["--resolver-prefix=proxies", "--resolver-ttl=2"];
    let kinds = [Ferrite, Ferrite, Etcd];
    let mut proxies = Vec::new();
    for kind in kinds {
        proxies.push(Proxy::start(kind, &dir, &[endpoint], &flags).await);
    }
    let listed = async |client: &Client| -> BTreeSet<String> {
        let members = calls::members(client).await.into_iter();
        members.flat_map(|member| member.client_urls).collect()
    };
    let all: BTreeSet<String> = proxies.iter().map(|proxy| proxy.address.clone()).collect();
    for proxy in &proxies {
        let client = proxy.client();
        wait_until("all are listed", async || listed(&client).await == all).await;
    }
    // A stopped proxy disappears from the list when its lease expires.
    let gone = proxies.remove(0).address.clone();
    let client = proxies[0].client();
    wait_until("it is forgotten", async || {
        !listed(&client).await.contains(&gone)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn http_endpoints_report_the_cluster_and_the_proxy() {
    let _turn = beside_others().await;
    let dir = tempfile::tempdir().expect("a folder");
    let cluster = Cluster::builder().start().await;
    let endpoint = cluster.member(0).endpoint();
    let mut ports = Ports::default();
    let aside = format!("127.0.0.1:{}", ports.take());
    let metrics = format!("--metrics-addr=http://{aside}");
    let flags = [&metrics[..], "--enable-pprof"];
    let proxy = Proxy::start(Ferrite, &dir, &[endpoint], &flags).await;
    put(&proxy.client(), "k", "v").await;
    for at in [&proxy.address, &aside] {
        let well = "{\"health\":\"true\",\"reason\":\"\"}";
        assert_eq!(http_get(at, "/health").await, well);
        assert_eq!(http_get(at, "/proxy/health").await, well);
        let members = http_get(at, "/metrics").await;
        assert_eq!(figure(&members, "etcd_server_has_leader"), Some(1.0));
        let own = http_get(at, "/proxy/metrics").await;
        assert!(own.contains("grpc_method=\"Put\""), "{own}");
        assert!(figure(&own, "process_resident_memory_bytes").is_some());
        assert_eq!(http_get(at, "/nothing").await, "404 page not found\n");
    }
    let profile = http_get(&proxy.address, "/debug/pprof/goroutine").await;
    assert!(profile.contains("serving proxy"), "{profile}");
    cluster.member(0).kill9();
    wait_until("it is not well", async || {
        let page = http_get(&proxy.address, "/health").await;
        page.contains("\"false\"") && page.contains("GET ERROR:")
    })
    .await;
    assert_eq!(
        http_get(&proxy.address, "/metrics").await,
        "Internal server error\n"
    );
    drop(proxy);
    // Without its own address the proxy cannot check its health.
    let bare = Proxy::start(Ferrite, &dir, &[endpoint], &["--advertise-client-url="]).await;
    let unwell = http_get(&bare.address, "/proxy/health").await;
    assert!(unwell.contains("no connection to proxy"), "{unwell}");
    assert_eq!(
        http_get(&bare.address, "/debug/pprof/").await,
        "404 page not found\n"
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn the_proxy_uses_tls_to_clients_and_members() {
    let _turn = beside_others().await;
    let dir = tempfile::tempdir().expect("a folder");
    let pki = Pki::new(dir.path(), "ca");
    let server = pki.issue(
        "server",
        &CertParams::hosts(&["localhost", "127.0.0.1"]).named("served"),
    );
    let own = pki.issue("own", &CertParams::hosts(&["localhost", "127.0.0.1"]));
    let (cert, key, ca) = (
        format!("--cert-file={}", server.cert),
        format!("--key-file={}", server.key),
        format!("--trusted-ca-file={}", pki.ca()),
    );
    let cluster = Cluster::builder()
        .encrypted_clients(pki.client(Some(&own)))
        .extra_args(&[&cert, &key, &ca, "--client-cert-auth"])
        .start()
        .await;
    let endpoint = cluster.member(0).endpoint();
    let dialing = [
        format!("--cacert={}", pki.ca()),
        format!("--cert={}", own.cert),
        format!("--key={}", own.key),
    ];
    let mut flags: Vec<&str> = dialing.iter().map(String::as_str).collect();
    flags.extend([&cert[..], &key, &ca]);
    let proxy = Proxy::start(Ferrite, &dir, &[endpoint], &flags).await;
    let mut config = ClientConfig::new([format!("https://{}", proxy.address)]);
    config.tls = Some(pki.client(Some(&own)));
    let client = Client::new(config).expect("a client");
    put(&client, "k", "v").await;
    assert_eq!(get(&cluster.client(0), "k").await.as_deref(), Some("v"));
    // A client without a certificate is refused.
    let mut config = ClientConfig::new([format!("https://{}", proxy.address)]);
    config.tls = Some(pki.client(None));
    config.call_timeout = Some(Duration::from_secs(2));
    let stranger = Client::new(config).expect("a client");
    assert!(stranger.kv().range(requests::get("k")).await.is_err());
    // A common name in the proxy's certificate would make every client that user.
    let named = pki.issue("named", &CertParams::common_name("root"));
    let arguments = [
        "grpc-proxy".to_owned(),
        "start".to_owned(),
        "--listen-addr=127.0.0.1:0".to_owned(),
        format!("--cacert={}", pki.ca()),
        format!("--cert={}", named.cert),
        format!("--key={}", named.key),
    ];
    let kinds = [Ferrite, Etcd];
    for kind in kinds {
        let outcome = run(&kind.server(), &arguments, Duration::from_secs(20));
        assert_eq!(outcome.code(), Some(1), "{kind:?}: {}", outcome.text());
        let text = format!("cert has non empty Common Name (root): {}", named.cert);
        assert!(
            outcome.stderr.contains(&text),
            "{kind:?}: {}",
            outcome.text()
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_proxy_uses_auto_tls_and_srv_discovery() {
    let _turn = beside_others().await;
    let dir = tempfile::tempdir().expect("a folder");
    let cluster = Cluster::builder().start().await;
    let endpoint = cluster.member(0).endpoint();
    let port = endpoint
        .rsplit(':')
        .next()
        .and_then(|port| port.parse().ok());
    let server = NameServer::start(
        &[(
            "_etcd-client._tcp.a.test.",
            &[("localhost", port.expect("a port"))],
        )],
        false,
    );
    let flags = [
        "--discovery-srv=a.test",
        "--insecure-discovery",
        "--auto-tls",
        "--endpoints-auto-sync-interval=100ms",
        "--experimental-enable-grpc-logging",
        "--data-dir=proxied",
    ];
    let variables = [("FERRITE_DNS", server.address())];
    // The endpoint in the flag does not exist; the one in DNS does.
    let proxy = Proxy::start_with(Ferrite, &dir, &["127.0.0.1:1"], &flags, &variables).await;
    assert!(dir.path().join("proxied/fixtures/proxy/cert.pem").exists());
    let mut config = ClientConfig::new([format!("https://{}", proxy.address)]);
    let info = ferrite_testkit::tls::TlsInfo {
        insecure_skip_verify: true,
        ..Default::default()
    };
    let tls = ferrite_testkit::tls::ClientTls::new(&info, &["h2"]).expect("no files");
    config.tls = Some(std::sync::Arc::new(tls));
    let client = Client::new(config).expect("a client");
    put(&client, "k", "v").await;
    assert_eq!(get(&cluster.client(0), "k").await.as_deref(), Some("v"));
    proxy.running.logs("\"grpc.method\":\"Put\"").await;
}

/// `etcdctl` works through the proxies of Ferrite and of etcd 3.5.1.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn etcdctl_works_through_the_proxy() {
    let _turn = beside_others().await;
    let dir = tempfile::tempdir().expect("a folder");
    let cluster = Cluster::builder().start().await;
    let endpoint = cluster.member(0).endpoint();
    let proxy = Proxy::start(Ferrite, &dir, &[endpoint], &[]).await;
    let programs = [ferrite_program("etcdctl"), oracle().join("etcdctl")];
    for program in programs {
        let ctl = |arguments: &[&str]| {
            let endpoints = format!("--endpoints={}", proxy.address);
            let arguments = [&[&endpoints[..]], arguments].concat();
            let outcome = run(&program, &arguments, Duration::from_secs(30));
            assert_eq!(outcome.code(), Some(0), "{arguments:?}: {}", outcome.text());
            outcome.stdout
        };
        assert_eq!(ctl(&["put", "k", "v"]), "OK\n");
        assert_eq!(ctl(&["get", "k"]), "k\nv\n");
        assert_eq!(ctl(&["get", "k", "--consistency=s"]), "k\nv\n");
        assert!(
            ctl(&["endpoint", "health"]).is_empty() || !ctl(&["endpoint", "status"]).is_empty()
        );
        assert!(ctl(&["member", "list"]).contains(&proxy.address));
        assert!(ctl(&["lock", "name", "echo", "held"]).contains("held"));
        let saved = dir.path().join("saved.db");
        ctl(&["snapshot", "save", saved.to_str().expect("a path")]);
        assert!(saved.exists());
        std::fs::remove_file(&saved).expect("removed");
        assert!(ctl(&["del", "k"]).starts_with('1'));
    }
}

/// The exit code, and the output without log lines.
fn words(program: &Path, arguments: &[&str]) -> (Option<i32>, String) {
    let outcome = run(program, arguments, Duration::from_secs(20));
    let both = outcome.stdout.lines().chain(outcome.stderr.lines());
    let lines: Vec<&str> = both.filter(|line| !line.starts_with('{')).collect();
    (outcome.code(), lines.join("\n"))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn invalid_proxy_flags_get_etcds_errors() {
    let _turn = beside_others().await;
    let ferrite = Ferrite.server();
    let start = ["grpc-proxy", "start"];
    let refused = |arguments: &[&str]| {
        let (code, text) = words(&ferrite, &[&start, arguments].concat());
        assert_eq!(code, Some(1), "{arguments:?}: {text}");
        text
    };
    for (arguments, says) in [
        (&["--resolver-prefix=x"][..], "invalid resolver-ttl 0"),
        (&["--resolver-ttl=5"], "invalid resolver-prefix \"\""),
        (
            &[
                "--resolver-prefix=x",
                "--resolver-ttl=5",
                "--advertise-client-url=",
            ],
            "invalid advertise-client-url \"\"",
        ),
        (
            &["--auto-tls", "--self-signed-cert-validity=0"],
            "selfSignedCertValidity is invalid,it should be greater than 0",
        ),
    ] {
        assert_eq!(refused(arguments), says);
        let etcd = words(&Etcd.server(), &[&start, arguments].concat());
        assert_eq!(etcd, (Some(1), says.to_owned()), "{arguments:?}");
    }
    // Flags that etcd 3.5.1 does not have.
    for (arguments, says) in [
        (
            &["--tls-min-version=TLS1.1"][..],
            "tls-min-version is invalid: unexpected TLS version \"TLS1.1\" (must be one of: TLS1.2, TLS1.3)",
        ),
        (
            &["--tls-max-version=x"],
            "tls-max-version is invalid: unexpected TLS version \"x\" (must be one of: TLS1.2, TLS1.3)",
        ),
        (
            &["--tls-min-version=TLS1.3", "--tls-max-version=TLS1.2"],
            "min version (TLS1.3) is greater than max version (TLS1.2)",
        ),
        (
            &["--tls-min-version=TLS1.3", "--listen-cipher-suites=x"],
            "cipher suites cannot be configured when only TLS1.3 is enabled",
        ),
    ] {
        assert_eq!(refused(arguments), says);
    }
    let mistakes = [
        &["grpc-proxy"][..],
        &["grpc-proxy", "start", "--bogus"],
        &["grpc-proxy", "start", "--resolver-ttl=x"],
        &["grpc-proxy", "start", "--debug=x"],
    ];
    for arguments in mistakes {
        let (code, text) = words(&ferrite, arguments);

        let (etcd_code, etcd) = words(&Etcd.server(), arguments);
        assert_eq!(code, etcd_code, "{arguments:?}");
        let mistake = |text: &str| {
            let first = text.lines().next().unwrap_or_default().to_owned();
            first.starts_with("Error").then_some(first)
        };
        assert_eq!(mistake(&text), mistake(&etcd), "{arguments:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_proxy_refuses_range_streams() {
    let _turn = beside_others().await;
    let dir = tempfile::tempdir().expect("a folder");
    let cluster = Cluster::builder().start().await;
    let proxy = Proxy::start(Ferrite, &dir, &[cluster.member(0).endpoint()], &[]).await;
    let refused = proxy.client().kv().range_stream(requests::get("k")).await;
    let refused = refused.expect_err("it is refused");
    assert_eq!(
        (refused.code(), refused.message()),
        (
            Code::Unimplemented,
            "RangeStream is not supported by the gRPC proxy"
        )
    );
    let progress = pb::WatchRequest {
        request_union: Some(RequestUnion::ProgressRequest(pb::WatchProgressRequest {})),
    };
    let client = proxy.client();
    let mut watch = Watch::of(&client, requests::watch("k", 0), false)
        .await
        .expect("a watch");
    watch.next().await;
    watch.requests.send(progress).await.expect("sent");
    // etcd 3.5.1 does not answer this one.
    watch
        .requests
        .send(requests::watch("k", -1))
        .await
        .expect("sent");
    let refused = watch.next().await;
    assert_eq!(
        (refused.watch_id, refused.created, refused.canceled),
        (-1, true, true)
    );
    assert_eq!(
        refused.cancel_reason,
        "etcdserver: mvcc: required revision has been compacted"
    );
    proxy
        .running
        .logs("not supported request type by gRPC proxy")
        .await;
    let revision = put(&client, "k", "v").await;
    assert_eq!(watch.revisions(1).await, [revision]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_history_of_several_responses_arrives_whole_beside_a_current_watcher() {
    let _turn = beside_others().await;
    let (dir, cluster) = (
        tempfile::tempdir().expect("a folder"),
        Cluster::builder().start().await,
    );
    for kind in [Ferrite, Etcd] {
        let proxy = Proxy::start(kind, &dir, &[cluster.member(0).endpoint()], &[]).await;
        let watch = async |start| {
            Watch::of(&proxy.client(), requests::watch("k", start), false)
                .await
                .expect("a watch")
        };
        let (mut current, mut revisions) = (watch(0).await, Vec::new());
        assert!(current.next().await.created);
        for _ in 0..8 {
            revisions.push(put(&cluster.client(0), "k", &"v".repeat(600_000)).await);
        }
        assert_eq!(current.revisions(8).await, revisions);
        assert_eq!(watch(revisions[0]).await.revisions(8).await, revisions);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_watcher_gets_its_own_events_through_two_proxies() {
    let _turn = beside_others().await;
    let (dir, cluster) = (
        tempfile::tempdir().expect("a folder"),
        Cluster::builder().start().await,
    );
    for kind in [Ferrite, Etcd] {
        let inner = Proxy::start(kind, &dir, &[cluster.member(0).endpoint()], &[]).await;
        let outer = Proxy::start(Ferrite, &dir, &[&inner.address], &[]).await;
        let check = async |key| {
            let mut watch = Watch::of(&outer.client(), requests::watch(key, 0), false)
                .await
                .expect("a watch");
            assert!(watch.next().await.created);
            let revision = put(&cluster.client(0), key, "v").await;
            assert_eq!(watch.revisions(1).await, [revision]);
        };
        tokio::join!(check("a"), check("b"), check("c"));
    }
}
