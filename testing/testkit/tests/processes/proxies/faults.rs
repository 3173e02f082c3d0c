//! `etcd grpc-proxy` when its calls fail, and when a member changes behind its cache.

use std::sync::Arc;
use std::time::{Duration, Instant};

use ferrite_proto::v3electionpb::{CampaignRequest, LeaderRequest};
use ferrite_proto::v3lockpb::LockRequest;
use ferrite_testkit::calls::client_with_timeout;
use ferrite_testkit::{
    Client, Cluster, ServerKind, WAIT_TIMEOUT, calls, oracle, pb, requests, run, wait_until,
};
use prost::Message as _;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tonic::{Code, Request};

use super::grpc_proxy::{Proxy, read, serializable};
use crate::limits::fairness::sample;
use crate::security::auth::{CHEAP, add_user, grant_role, login, switch_on};
use crate::support::wire::{END_STREAM, HEADERS, Wire, call, message};
use crate::{beside_others, put};

/// Starts a cluster, and a proxy in front of its first member.
async fn proxied(members: usize) -> (Cluster, Proxy, TempDir) {
    let cluster = Cluster::builder()
        .members(members)
        .extra_args(&[CHEAP])
        .start()
        .await;
    let dir = tempfile::tempdir().expect("a directory");
    let endpoints = [cluster.member(0).endpoint()];
    let proxy = Proxy::start(ServerKind::Ferrite, &dir, &endpoints, &[]).await;
    (cluster, proxy, dir)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_at_a_member_reaches_cached_reads_within_a_second() {
    let _turn = beside_others().await;
    let (cluster, proxy, _dir) = proxied(1).await;
    let direct = cluster.client(0);
    add_user(&direct, "u", "pw").await.expect("a user");
    let revision = put(&direct, "k", "old").await;
    switch_on(&direct).await;
    let (root, user) = (login(&cluster, 0, "root", "rootpw").await, proxy.client());
    grant_role(&root, "u", "root").await.expect("a role");
    user.login("u", "pw").await.expect("a login");
    // Reads all the time, and returns the first answer that was asked for a second after the change.
    let a_second_later = async |request: pb::RangeRequest| {
        let changed = Instant::now();
        loop {
            let is_due = changed.elapsed() > Duration::from_secs(1);
            let answer = user.kv().range(request.clone()).await;
            if is_due {
                return answer.map(|answer| answer.into_inner().kvs.remove(0).value);
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    assert_eq!(read(&user, serializable("k")).await[0].1, "old");
    put(&root, "k", "new").await;
    assert_eq!(
        a_second_later(serializable("k")).await.expect("a value"),
        "new"
    );

    let past = pb::RangeRequest {
        revision,
        ..serializable("k")
    };
    assert_eq!(read(&user, past.clone()).await[0].1, "old");
    let request = pb::AuthUserDeleteRequest { name: "u".into() };
    root.auth().user_delete(request).await.expect("a deletion");
    let (now, past) = tokio::join!(a_second_later(serializable("k")), a_second_later(past));
    assert!(now.is_err() && past.is_err(), "{now:?} {past:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_error_of_a_forwarded_call_ends_its_stream_as_at_a_member() {
    let _turn = beside_others().await;
    let (cluster, proxy, _dir) = proxied(1).await;
    let lock = LockRequest {
        name: "l".into(),
        lease: 404,
    };
    let remove = pb::MemberRemoveRequest { id: 404 };
    for (path, request) in [
        ("/v3lockpb.Lock/Lock", lock.encode_to_vec()),
        ("/v3electionpb.Election/Leader", Vec::new()),
        ("/etcdserverpb.Cluster/MemberRemove", remove.encode_to_vec()),
        ("/etcdserverpb.Auth/Authenticate", Vec::new()),
        (
            "/etcdserverpb.Maintenance/MoveLeader",
            remove.encode_to_vec(),
        ),
        ("/etcdserverpb.Auth/NoSuchMethod", Vec::new()),
    ] {
        let error_at = async |endpoint: &str| {
            let mut wire = Wire::open(endpoint).await;
            wire.begin(1, &call(path, &[]), &message(false, &request))
                .await;
            let mut answer = wire.next_of(HEADERS).await.expect("an answer");
            assert_ne!(answer.flags & END_STREAM, 0, "{endpoint}{path}: {answer:?}");
            ["grpc-status", "grpc-message"].map(|name| answer.headers.remove(name).expect(name))
        };
        let direct = error_at(cluster.member(0).endpoint()).await;
        assert_eq!(error_at(&format!("http://{}", proxy.address)).await, direct);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn etcds_etcdctl_prints_the_same_errors_through_the_proxy() {
    let _turn = beside_others().await;
    let (cluster, proxy, _dir) = proxied(1).await;
    switch_on(&cluster.client(0)).await;
    for words in [
        &["--user=root:wrong", "get", "k"][..],
        &["--user=root:rootpw", "member", "remove", "404"],
        &["--user=root:rootpw", "role", "get", "none"],
        &["user", "list"],
    ] {
        let [direct, proxied] = [cluster.member(0).address(), &proxy.address].map(|endpoint| {
            let words = [&["--endpoints", endpoint], words].concat();
            let outcome = run(&oracle().join("etcdctl"), &words, WAIT_TIMEOUT);
            outcome.stderr.lines().last().expect("an error").to_owned()
        });
        assert!(direct.starts_with("Error: etcdserver: "), "{direct}");
        assert_eq!(proxied, direct);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_loss_of_the_leader_or_the_member_has_the_same_code_as_at_a_member() {
    let _turn = beside_others().await;
    let (cluster, proxy, _dir) = proxied(2).await;
    let client = proxy.client();
    let campaign = CampaignRequest {
        name: "e".into(),
        lease: 0,
        value: "v".into(),
    };
    client
        .election()
        .campaign(campaign)
        .await
        .expect("a leader");
    let observed = client
        .election()
        .observe(LeaderRequest { name: "e".into() })
        .await;
    let mut observed = observed.expect("a stream").into_inner();
    observed.message().await.expect("the leader");

    cluster.member(1).kill9();
    let is_refused = async |client: &Client| {
        let mut request = Request::new(requests::put("k", "v"));
        let value = "true".parse().expect("text");
        request.metadata_mut().insert("hasleader", value);
        let answer = client.kv().put(request).await;
        answer.is_err_and(|status| status.message() == "etcdserver: no leader")
    };
    let direct = client_with_timeout(cluster.member(0).endpoint(), Duration::from_millis(300));
    wait_until("the member refuses", async || is_refused(&direct).await).await;
    assert!(is_refused(&client).await);

    cluster.member(0).kill9();
    let broken = observed.message().await.expect_err("no member");
    assert_eq!(broken.code(), Code::Unavailable, "{broken:?}");
}

/// Passes one connection on to a member. While `gate` is locked, the member's bytes wait and the client's still pass.
async fn relay(listener: TcpListener, member: String, gate: Arc<Mutex<()>>) -> std::io::Result<()> {
    let (mut from_client, mut to_client) = listener.accept().await?.0.into_split();
    let (mut from_member, mut to_member) = TcpStream::connect(member).await?.into_split();
    tokio::spawn(async move { tokio::io::copy(&mut from_client, &mut to_member).await });
    let mut buffer = vec![0; 64 << 10];
    while let count @ 1.. = from_member.read(&mut buffer).await? {
        drop(gate.lock().await);
        to_client.write_all(&buffer[..count]).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_timeouts_of_one_client_fail_no_call_of_another() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder().start().await;
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let relayed = listener.local_addr().expect("an address").to_string();
    let gate = Arc::new(Mutex::new(()));
    tokio::spawn(relay(
        listener,
        cluster.member(0).address().to_owned(),
        Arc::clone(&gate),
    ));
    let dir = tempfile::tempdir().expect("a directory");
    let proxy = Proxy::start(ServerKind::Ferrite, &dir, &[&relayed], &[]).await;
    let patient = client_with_timeout(&proxy.address, 4 * WAIT_TIMEOUT);
    for lease in [1, 2] {
        calls::grant(&patient, lease, 600).await;
    }
    let lock = async |lease| {
        patient
            .lock()
            .lock(LockRequest {
                name: "l".into(),
                lease,
            })
            .await
    };
    lock(1).await.expect("the lock");
    let timeouts = async {
        let hasty = client_with_timeout(&proxy.address, Duration::from_secs(1));
        // On a busy machine, some reads time out before the proxy has sent them.
        for round in 1.. {
            assert!(round < 100, "too few reads reach the member");
            // Each response reaches the proxy after its call has timed out.
            let closed = gate.lock().await;
            let mut reads = JoinSet::new();
            for _ in 0..500 {
                let mut kv = hasty.kv();
                reads.spawn(async move { kv.range(requests::get("k")).await.is_err() });
            }
            assert!(
                reads
                    .join_all()
                    .await
                    .into_iter()
                    .all(|timed_out| timed_out)
            );
            // The proxy's deadlines are later than the client's.
            tokio::time::sleep(Duration::from_secs(1)).await;
            drop(closed);
            put(&patient, "other", "v").await;
            // The library's default limit is 1,024. It does not count 50 in each round, whose streams it still remembers.
            if sample(&cluster, 0, "etcd_mvcc_range_total").await > f64::from(1_500 + 50 * round) {
                break;
            }
        }
        calls::revoke(&patient, 1).await;
    };
    // This call is in progress on the shared connection all the time.
    tokio::join!(lock(2), timeouts).0.expect("the lock");
}
