//! Leases as clients see them: how long they live, which members answer, and which keys are deleted with them.

use std::time::{Duration, Instant};

use ferrite_testkit::{
    Client, Cluster, Outcome, ServerKind, WAIT_TIMEOUT, calls, eventually, oracle, pb, requests,
    run, wait_until,
};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio_stream::StreamExt as _;

use super::slow_apply::{before_entries, three_members};
use crate::{beside_others, get, measuring};

async fn grant(client: &Client, id: i64, ttl: i64) -> pb::LeaseGrantResponse {
    let request = pb::LeaseGrantRequest { id, ttl };
    let response = client.lease().lease_grant(request).await;
    response
        .unwrap_or_else(|status| panic!("grant of {id}: {status}"))
        .into_inner()
}

async fn put_on(client: &Client, lease: i64, key: &str) -> i64 {
    let request = requests::leased_put(key, "v", lease);
    let response = client.kv().put(request).await;
    let response = response.unwrap_or_else(|status| panic!("put {key}: {status}"));
    response.into_inner().header.expect("a header").revision
}

async fn renew(client: &Client, id: i64) -> Result<i64, tonic::Status> {
    let request = tokio_stream::once(pb::LeaseKeepAliveRequest { id });
    let mut answers = client.lease().lease_keep_alive(request).await?.into_inner();
    let answer = answers.next().await.expect("an answer to every request")?;
    assert_eq!(answer.id, id);
    assert!(answer.header.is_some());
    assert!(
        answers.next().await.is_none(),
        "the stream ends with the client's side"
    );
    Ok(answer.ttl)
}

async fn left(client: &Client, id: i64, keys: bool) -> pb::LeaseTimeToLiveResponse {
    let request = pb::LeaseTimeToLiveRequest { id, keys };
    let response = client.lease().lease_time_to_live(request).await;
    response
        .unwrap_or_else(|status| panic!("time to live of {id}: {status}"))
        .into_inner()
}

async fn ids(client: &Client) -> Vec<i64> {
    let response = client.lease().lease_leases(pb::LeaseLeasesRequest {}).await;
    response
        .expect("leases")
        .into_inner()
        .leases
        .iter()
        .map(|lease| lease.id)
        .collect()
}

async fn gone(client: &Client, key: &str) {
    wait_until(&format!("{key} is gone"), async || {
        get(client, key).await.is_none()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn thousands_of_renewals_sent_at_once_are_answered_in_order() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder().start().await;
    let client = cluster.client(0);
    grant(&client, 1_000, 600).await;
    let requests = tokio_stream::iter((1..=3_000).map(|id| pb::LeaseKeepAliveRequest { id }));
    let responses = client.lease().lease_keep_alive(requests).await;
    let responses = responses.expect("a stream").into_inner();
    let responses = tokio::time::timeout(WAIT_TIMEOUT, responses.collect::<Result<Vec<_>, _>>());
    let responses = responses.await.expect("the stream ends").expect("no error");
    let expected = (1..=3_000).map(|id| (id, if id == 1_000 { 600 } else { 0 }));
    assert!(
        responses
            .iter()
            .map(|response| (response.id, response.ttl))
            .eq(expected)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_is_deleted_after_its_lease_expires_and_not_before() {
    let _turn = measuring().await;
    let cluster = Cluster::builder().start().await;
    let client = cluster.client(0);
    let start = Instant::now();
    let granted = grant(&client, 0, 3).await;
    assert!(granted.id > 0 && granted.ttl == 3 && granted.error.is_empty());
    assert_eq!(
        grant(&client, -5, 0).await.ttl,
        2,
        "the least that is granted"
    );
    let first = put_on(&client, granted.id, "a").await;
    put_on(&client, granted.id, "b").await;
    put_on(&client, -5, "c").await;

    let found = left(&client, granted.id, true).await;
    assert_eq!(found.granted_ttl, 3);
    assert!((1..=3).contains(&found.ttl), "{}", found.ttl);
    let mut keys = found.keys;
    keys.sort();
    assert_eq!(keys, ["a", "b"]);
    assert!(left(&client, granted.id, false).await.keys.is_empty());
    let unknown = left(&client, 99, true).await;
    assert_eq!((unknown.id, unknown.ttl, unknown.granted_ttl), (99, -1, 0));
    assert_eq!(
        ids(&client).await,
        [-5, granted.id],
        "those that end first come first"
    );

    gone(&client, "a").await;
    let lived = start.elapsed();
    assert!(lived >= Duration::from_secs(3), "gone after {lived:?}");
    gone(&client, "c").await;
    assert_eq!(get(&client, "b").await, None);
    assert_eq!(ids(&client).await, [0_i64; 0]);
    assert_eq!(renew(&client, granted.id).await.unwrap(), 0);

    // Both keys were deleted in the same revision.
    let request = requests::get("x");
    let header = calls::range(&client, request).await.header.unwrap();
    assert_eq!(
        header.revision,
        first + 2 + 2,
        "three puts, two leases that end"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn lease_errors_and_revocation_match_etcds() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder().start().await;
    let client = cluster.client(0);
    grant(&client, 7, 60).await;
    let refused = async |id, ttl| {
        let status = client
            .lease()
            .lease_grant(pb::LeaseGrantRequest { id, ttl })
            .await
            .unwrap_err();
        (status.code(), status.message().to_owned())
    };
    assert_eq!(
        refused(7, 60).await,
        (
            tonic::Code::FailedPrecondition,
            "etcdserver: lease already exists".into()
        )
    );
    assert_eq!(
        refused(8, 9_000_000_001).await,
        (
            tonic::Code::OutOfRange,
            "etcdserver: too large lease TTL".into()
        )
    );
    assert_eq!(grant(&client, 8, 9_000_000_000).await.ttl, 9_000_000_000);
    assert_eq!(renew(&client, 8).await.unwrap(), 9_000_000_000);

    let revision = put_on(&client, 7, "a").await;
    put_on(&client, 7, "b").await;
    // A put moves a key to another lease; a revocation deletes only the keys attached at that time.
    put_on(&client, 8, "b").await;
    put_on(&client, 7, "c").await;
    let revoke = async |id| {
        client
            .lease()
            .lease_revoke(pb::LeaseRevokeRequest { id })
            .await
    };
    let header = revoke(7).await.unwrap().into_inner().header.unwrap();
    assert_eq!(header.revision, revision + 4, "both keys in one revision");
    assert_eq!(
        (get(&client, "a").await, get(&client, "c").await),
        (None, None)
    );
    assert_eq!(get(&client, "b").await.as_deref(), Some("v"));
    let status = revoke(7).await.unwrap_err();
    assert_eq!(
        (status.code(), status.message()),
        (
            tonic::Code::NotFound,
            "etcdserver: requested lease not found"
        )
    );
    let request = requests::leased_put("a", "", 7);
    let status = client.kv().put(request).await.unwrap_err();
    assert_eq!(
        (status.code(), status.message()),
        (
            tonic::Code::NotFound,
            "etcdserver: requested lease not found"
        )
    );
    assert_eq!(ids(&client).await, [8]);
}

#[tokio::test(flavor = "multi_thread")]
async fn another_cluster_at_the_peer_url_of_the_leader_answers_no_renewal() {
    let _turn = beside_others().await;
    let stranger = Cluster::builder().token("stranger").start().await;
    let cluster = Cluster::builder().members(3).start().await;
    let leader = cluster.leader().await;
    let (at_leader, follower) = (cluster.client(leader), cluster.member((leader + 1) % 3));
    let header = grant(&at_leader, 1, 600).await.header.expect("a header");
    let mistake = pb::MemberUpdateRequest {
        id: header.member_id,
        peer_urls: vec![stranger.member(0).peer_url().to_owned()],
    };
    let updated = at_leader.cluster().member_update(mistake).await;
    updated.expect("the update succeeds");
    // A linearizable read makes the follower apply the update. Its restart then ends the streams to the old URL.
    get(&cluster.client(follower.index()), "key").await;
    follower.terminate().await;
    follower.start();
    follower.ready(WAIT_TIMEOUT).await;
    // After an election the renewal may succeed.
    let renewed = renew(&cluster.client(follower.index()), 1).await;
    assert!(matches!(renewed, Ok(600) | Err(_)), "{renewed:?}");
}

/// Three members behind relays, the index of their leader, and its ID. The lease 1 lasts for 600 s.
async fn relayed_cluster_with_a_lease() -> (Cluster, usize, u64) {
    let builder = Cluster::builder().members(3).relayed(Duration::ZERO);
    let cluster = builder.start().await;
    let leader = cluster.leader().await;
    let header = grant(&cluster.client(leader), 1, 600).await.header;
    (cluster, leader, header.expect("a header").member_id)
}

/// The peer URL at which a member listens behind its relay.
fn url_without_relay(cluster: &Cluster, index: usize) -> String {
    let flags = cluster.member(index).command(ServerKind::Ferrite);
    let mut flags = flags.iter().flat_map(|flag| flag.split('='));
    flags.find(|it| *it == "--listen-peer-urls");
    flags.next().expect("a URL").to_owned()
}

async fn set_peer_urls(client: &Client, id: u64, urls: &[String]) {
    let peer_urls = urls.to_vec();
    let request = pb::MemberUpdateRequest { id, peer_urls };
    let updated = client.cluster().member_update(request).await;
    updated.expect("the update succeeds");
}

#[tokio::test(flavor = "multi_thread")]
async fn renewals_reach_the_new_peer_url_of_a_leader_whose_streams_stay_at_the_old_one() {
    let _turn = beside_others().await;
    let (cluster, leader, id) = relayed_cluster_with_a_lease().await;
    let follower = cluster.client((leader + 1) % 3);
    set_peer_urls(&follower, id, &[url_without_relay(&cluster, leader)]).await;
    // The old address keeps its streams, and takes renewals without answering them.
    cluster.relays().lose_responses_to(b"/leases");
    wait_until("a renewal succeeds", async || {
        matches!(renew(&follower, 1).await, Ok(600))
    })
    .await;
}

/// Starts a server that answers every request with a page, and returns its URL.
async fn serve_default_page() -> String {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await;
    let listener = listener.expect("a port");
    let url = format!("http://{}", listener.local_addr().expect("an address"));
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            let page = service_fn(async |_| http::Response::builder().body("Welcome".to_owned()));
            tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(socket), page));
        }
    });
    url
}

#[tokio::test(flavor = "multi_thread")]
async fn forwarded_requests_pass_the_peer_urls_at_which_other_servers_answer() {
    let _turn = beside_others().await;
    let (cluster, leader, id) = relayed_cluster_with_a_lease().await;
    let [first, second] = [1, 2].map(|step| cluster.client((leader + step) % 3));
    // The client port answers with 404, and a follower with 503 or 400. The URLs are tried in the order of their text.
    let urls = [
        serve_default_page().await,
        cluster.member(leader).endpoint().to_owned(),
        url_without_relay(&cluster, (leader + 2) % 3),
        url_without_relay(&cluster, leader).replace("127.0.0.1", "localhost"),
    ];
    set_peer_urls(&first, id, &urls).await;
    get(&second, "key").await;
    cluster.relays().refuse(leader);
    assert_eq!(renew(&first, 1).await.expect("a renewal"), 600);
    let promotion = pb::MemberPromoteRequest { id };
    let refusal = second.cluster().member_promote(promotion).await;
    let refusal = refusal.expect_err("the leader is a voter");
    assert!(
        refusal.message().contains("only promote a learner"),
        "{refusal}"
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn a_wrong_peer_url_of_the_leader_is_a_last_resort_and_is_left_when_it_is_corrected() {
    let _turn = beside_others().await;
    let stranger = Cluster::builder().kinds(&[ServerKind::Etcd]).start().await;
    let (cluster, leader, id) = relayed_cluster_with_a_lease().await;
    let [first, second] = [1, 2].map(|step| cluster.client((leader + step) % 3));
    set_peer_urls(&first, id, &[stranger.member(0).peer_url().to_owned()]).await;
    assert_eq!(renew(&first, 1).await.expect("a renewal"), 600);

    // The second follower cannot connect to the address of its stream, and etcd answers for any cluster.
    get(&second, "key").await;
    cluster.relays().refuse(leader);
    let relay = cluster.member(leader).peer_url().replace("http://", "");
    ferrite_testkit::wait_until("the relay has closed its port", async || {
        tokio::net::TcpStream::connect(&relay).await.is_err()
    })
    .await;
    assert_eq!(renew(&second, 1).await.expect("a renewal"), 0);
    set_peer_urls(&second, id, &[url_without_relay(&cluster, leader)]).await;
    assert_eq!(renew(&second, 1).await.expect("a renewal"), 600);
}

#[tokio::test(flavor = "multi_thread")]
async fn followers_forward_keepalives_and_ttl_requests() {
    let _turn = measuring().await;
    let cluster = Cluster::builder().members(3).in_cloud().start().await;
    let leader = cluster.leader().await;
    let follower = cluster.client((leader + 1) % 3);
    let other = cluster.client((leader + 2) % 3);
    grant(&follower, 1, 3).await;
    grant(&follower, 2, 3).await;
    put_on(&follower, 1, "kept").await;
    put_on(&follower, 2, "left").await;
    assert_eq!(
        renew(&follower, 99).await.unwrap(),
        0,
        "unknown to the leader"
    );
    assert_eq!(left(&other, 99, false).await.ttl, -1);
    let found = left(&other, 1, true).await;
    assert_eq!((found.granted_ttl, found.keys), (3, vec!["kept".into()]));

    // One stream with many requests; each gets an answer.
    let (requests, outgoing) = tokio::sync::mpsc::channel(1);
    let outgoing = tokio_stream::wrappers::ReceiverStream::new(outgoing);
    let mut answers = follower
        .lease()
        .lease_keep_alive(outgoing)
        .await
        .unwrap()
        .into_inner();
    // Renew for twice the TTL.
    let start = Instant::now();
    let mut renewed = start;
    while start.elapsed() < Duration::from_secs(6) {
        renewed = Instant::now();
        requests
            .send(pb::LeaseKeepAliveRequest { id: 1 })
            .await
            .unwrap();
        let answer = answers.next().await.unwrap().unwrap();
        assert_eq!((answer.id, answer.ttl), (1, 3));
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    assert_eq!(get(&follower, "kept").await.as_deref(), Some("v"));
    gone(&follower, "left").await;
    drop(requests);
    assert!(answers.next().await.is_none());

    gone(&other, "kept").await;
    assert!(renewed.elapsed() >= Duration::from_secs(3));
    cluster.hash_kv_all(0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_leader_restarts_lease_ttls() {
    let _turn = measuring().await;
    let cluster = Cluster::builder().members(3).in_cloud().start().await;
    let old = cluster.leader().await;
    let next = (old + 1) % 3;
    let client = cluster.client(next);
    grant(&client, 1, 600).await;
    wait_until("the TTL has run for a while", async || {
        left(&client, 1, false).await.ttl <= 596
    })
    .await;
    let since = Instant::now();
    grant(&client, 2, 5).await;
    put_on(&client, 2, "k").await;
    cluster.move_leader(next).await;
    let found = eventually("the new leader knows", WAIT_TIMEOUT, async || {
        let request = pb::LeaseTimeToLiveRequest { id: 1, keys: false };
        client.lease().lease_time_to_live(request).await.ok()
    })
    .await;
    let ttl = found.into_inner().ttl;
    // The full TTL and an election timeout, less the time since the transfer.
    let least = 600 - since.elapsed().as_secs() as i64;
    assert!((least..=601).contains(&ttl), "{ttl}");
    gone(&client, "k").await;
    assert!(since.elapsed() >= Duration::from_secs(5));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_resumed_leader_revokes_no_lease_that_its_successor_renews() {
    let _turn = measuring().await;
    let cluster = Cluster::builder().members(3).in_cloud().start().await;
    let old = cluster.leader().await;
    let client = cluster.client((old + 1) % 3);
    // One after the other, the grants could take longer than the first lease lives.
    let mut granting = tokio::task::JoinSet::new();
    for id in 1..=40 {
        let client = client.clone();
        granting.spawn(async move {
            grant(&client, id, 4).await;
            put_on(&client, id, &format!("k{id}")).await;
        });
    }
    granting.join_all().await;
    cluster.member(old).pause();
    let paused = Instant::now();
    let mut resumed = false;
    while paused.elapsed() < Duration::from_secs(12) {
        let mut renewing = tokio::task::JoinSet::new();
        for id in 1..=40 {
            let client = client.clone();
            renewing.spawn(async move { (id, renew(&client, id).await) });
        }
        for (id, answer) in renewing.join_all().await {
            // There is no leader for a while; the test only needs to ask the next one in time.
            let (ttl, since) = (answer.unwrap_or(4), paused.elapsed());
            assert_eq!(ttl, 4, "lease {id} is gone {since:?} after the pause");
        }
        if !resumed && paused.elapsed() > Duration::from_secs(7) {
            // By the old leader's clock all leases have expired.
            cluster.member(old).resume();
            resumed = true;
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    assert!(resumed);
    for id in 1..=40 {
        assert!(get(&client, &format!("k{id}")).await.is_some(), "k{id}");
    }
    cluster.hash_kv_all(0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mass_lease_expiry_does_not_block_writes() {
    let _turn = measuring().await;
    let cluster = Cluster::builder().start().await;
    let client = cluster.client(0);
    let mut granting = tokio::task::JoinSet::new();
    for lane in 0..32_i64 {
        let client = client.clone();
        granting.spawn(async move {
            for n in 0..50 {
                let id = 1 + lane * 50 + n;
                grant(&client, id, 5).await;
                put_on(&client, id, &format!("k{id}")).await;
            }
        });
    }
    while let Some(done) = granting.join_next().await {
        done.unwrap();
    }
    // The number of leases after each put.
    let counts = std::sync::Mutex::new(Vec::new());
    wait_until("all leases are revoked", async || {
        put_on(&client, 0, "other").await;
        let count = ids(&client).await.len();
        counts.lock().expect("no panic").push(count);
        count == 0
    })
    .await;
    let counts = counts.into_inner().expect("no panic");
    let is_during_expiry = |pair: &[usize]| pair[0] < 1_600 && pair[1] > 0;
    assert!(counts.windows(2).any(is_during_expiry), "{counts:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn leases_survive_a_restart_with_a_full_ttl() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder().start().await;
    let client = cluster.client(0);
    grant(&client, 1, 4).await;
    grant(&client, 2, 600).await;
    put_on(&client, 1, "k").await;
    put_on(&client, 2, "l").await;
    cluster.member(0).kill9();
    cluster.start_all().await;
    let client = cluster.client(0);
    assert_eq!(left(&client, 2, true).await.keys, ["l"]);
    assert_eq!(get(&client, "k").await.as_deref(), Some("v"));
    gone(&client, "k").await;
    assert_eq!(ids(&client).await, [2]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn leases_of_etcd_survive_a_takeover_and_work_with_etcds_etcdctl() {
    let _turn = beside_others().await;
    let dir = oracle();
    let cluster = Cluster::builder().kinds(&[ServerKind::Etcd]).start().await;
    let client = cluster.client(0);
    grant(&client, 1, 5).await;
    grant(&client, 2, 600).await;
    put_on(&client, 1, "short").await;
    put_on(&client, 2, "long").await;
    cluster.member(0).terminate().await;
    cluster.member(0).start_as(ServerKind::Ferrite);
    cluster.member(0).ready(WAIT_TIMEOUT).await;
    let client = cluster.client(0);
    assert_eq!(left(&client, 2, true).await.keys, ["long"]);
    assert_eq!(get(&client, "short").await.as_deref(), Some("v"));
    gone(&client, "short").await;
    assert_eq!(ids(&client).await, [2]);

    let etcdctl = |arguments: &[&str]| -> Outcome {
        let endpoint = format!("--endpoints={}", cluster.member(0).endpoint());
        let all: Vec<&str> = [endpoint.as_str()]
            .into_iter()
            .chain(arguments.iter().copied())
            .collect();
        let outcome = run(&dir.join("etcdctl"), &all, WAIT_TIMEOUT);
        assert_eq!(outcome.code(), Some(0), "{arguments:?}: {}", outcome.text());
        outcome
    };
    let granted = etcdctl(&["lease", "grant", "100"]).stdout;
    let id = granted
        .split(' ')
        .nth(1)
        .expect("lease <id> granted")
        .to_owned();
    assert_eq!(granted, format!("lease {id} granted with TTL(100s)\n"));
    assert_eq!(
        etcdctl(&["put", &format!("--lease={id}"), "k", "v"]).stdout,
        "OK\n"
    );
    let shown = etcdctl(&["lease", "timetolive", &id, "--keys"]).stdout;
    assert!(
        shown.starts_with(&format!("lease {id} granted with TTL(100s), remaining("))
            && shown.ends_with("), attached keys([k])\n"),
        "{shown}"
    );
    let listed = etcdctl(&["lease", "list"]).stdout;
    assert!(
        listed.starts_with("found 2 leases\n") && listed.contains(&id),
        "{listed}"
    );
    assert_eq!(
        etcdctl(&["lease", "keep-alive", "--once", &id]).stdout,
        format!("lease {id} keepalived with TTL(100)\n")
    );
    assert_eq!(
        etcdctl(&["lease", "revoke", &id]).stdout,
        format!("lease {id} revoked\n")
    );
    assert_eq!(get(&client, "k").await, None);
    assert_eq!(
        etcdctl(&["lease", "timetolive", &id]).stdout,
        format!("lease {id} already expired\n")
    );
}

/// Sends a request over HTTP/1.1 to a peer port; returns status, content type and body.
async fn post(url: &str, method: &str, path: &str, body: &[u8]) -> (u16, String, Vec<u8>) {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    let address = url.trim_start_matches("http://");
    let mut stream = tokio::net::TcpStream::connect(address).await.unwrap();
    let head = format!(
        "{method} {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\nContent-Type: application/protobuf\r\nContent-Length: {}\r\n\r\n",
        body.len()
    );
    stream.write_all(head.as_bytes()).await.unwrap();
    // A server may answer and close the connection before it has read all of a large body.
    let _ = stream.write_all(body).await;
    let mut answer = Vec::new();
    let _ = stream.read_to_end(&mut answer).await;
    let end = answer
        .windows(4)
        .position(|window| window == b"\r\n\r\n")
        .expect("a head");
    let head = String::from_utf8_lossy(&answer[..end]).to_lowercase();
    let status = head.split(' ').nth(1).unwrap().parse().unwrap();
    let kind = head
        .lines()
        .find_map(|line| line.strip_prefix("content-type: "))
        .unwrap_or_default()
        .to_owned();
    (status, kind, answer[end + 4..].to_vec())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_peer_port_answers_renewals_as_etcd_does() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder().start().await;
    let client = cluster.client(0);
    grant(&client, 5, 60).await;
    put_on(&client, 5, "k").await;
    let url = cluster.member(0).peer_url();
    // LeaseKeepAliveRequest{ID: 5} and its answer {ID: 5, TTL: 60}.
    let renewed = post(url, "POST", "/leases", &[0x08, 5]).await;
    assert_eq!(
        renewed,
        (200, "application/protobuf".into(), vec![0x10, 5, 0x18, 60])
    );
    let unknown = post(url, "POST", "/leases", &[0x08, 6]).await;
    assert_eq!((unknown.0, unknown.2), (404, b"lease not found\n".to_vec()));
    let bad = post(url, "POST", "/leases", &[0xff]).await;
    assert_eq!(
        (bad.0, bad.2),
        (400, b"error unmarshalling request\n".to_vec())
    );
    let large = post(url, "POST", "/leases", &vec![0; (64 << 10) + 1]).await;
    assert_eq!(
        (large.0, large.2),
        (413, b"request body too large\n".to_vec())
    );
    assert_eq!(post(url, "GET", "/leases", &[]).await.0, 405);
    assert_eq!(post(url, "POST", "/leases/other", &[]).await.0, 404);

    // LeaseInternalRequest{LeaseTimeToLiveRequest{ID: 5, keys: true}}.
    let (status, kind, body) = post(
        url,
        "POST",
        "/leases/internal",
        &[0x0a, 4, 0x08, 5, 0x10, 1],
    )
    .await;
    assert_eq!((status, kind.as_str()), (200, "application/protobuf"));
    assert!(body.ends_with(&[0x20, 60, 0x2a, 1, b'k']), "{body:x?}");
    assert_eq!(
        post(url, "POST", "/leases/internal", &[0x0a, 2, 0x08, 6])
            .await
            .0,
        404
    );
    assert_eq!(post(url, "POST", "/leases/internal", &[]).await.0, 400);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs failpoints"]
async fn a_new_leader_leaves_a_batch_undecided_and_a_follower_refuses_it() {
    let _turn = beside_others().await;
    let (cluster, leader, successor) = three_members().await;
    grant(&cluster.client(successor), 1, 600).await;
    let (url, batch) = (cluster.member(successor).peer_url(), 1_i64.to_be_bytes());
    let ask = async || post(url, "POST", "/ferrite/leases?wait=false", &batch).await;
    assert_eq!(ask().await.0, 503);

    let target_id = calls::status(&cluster.client(successor))
        .await
        .header
        .expect("a header")
        .member_id;
    before_entries(&cluster, successor, "pause").await;
    let mut maintenance = cluster.client(leader).maintenance();
    let moved = maintenance
        .move_leader(pb::MoveLeaderRequest { target_id })
        .await;
    moved.expect("the transfer succeeds");
    let (status, _, ttls) = ask().await;
    assert_eq!((status, ttls), (200, (-1_i64).to_be_bytes().to_vec()));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn a_mixed_cluster_forwards_keepalives() {
    let _turn = measuring().await;
    let kinds = [ServerKind::Ferrite, ServerKind::Etcd, ServerKind::Ferrite];
    let cluster = Cluster::builder().kinds(&kinds).in_cloud().start().await;
    for leader in [0, 1] {
        cluster.move_leader(leader).await;
        let through = cluster.client(1 - leader);
        let id = 10 + i64::try_from(leader).unwrap();
        let key = format!("k{leader}");
        grant(&through, id, 3).await;
        put_on(&through, id, &key).await;
        let start = Instant::now();
        // Renew for longer than the TTL.
        while start.elapsed() < Duration::from_secs(5) {
            assert_eq!(renew(&through, id).await.unwrap(), 3);
            tokio::time::sleep(Duration::from_millis(400)).await;
        }
        let found = left(&through, id, true).await;
        assert_eq!(
            (found.granted_ttl, found.keys),
            (3, vec![key.clone().into()])
        );
        gone(&through, &key).await;
    }
    cluster.hash_kv_all(0).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn lease_commands_match_etcds_etcdctl() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder().start().await;
    let endpoint = format!("--endpoints={}", cluster.member(0).endpoint());
    let of = |program: &std::path::Path, arguments: &[&str]| -> Outcome {
        let all: Vec<&str> = [endpoint.as_str()]
            .into_iter()
            .chain(arguments.iter().copied())
            .collect();
        run(program, &all, WAIT_TIMEOUT)
    };
    let ferrite_ctl =
        |arguments: &[&str]| of(&ferrite_testkit::ferrite_program("etcdctl"), arguments);
    let granted = ferrite_ctl(&["lease", "grant", "600"]).stdout;
    let id = granted
        .split(' ')
        .nth(1)
        .expect("lease <id> granted")
        .to_owned();
    assert_eq!(
        (id.len(), granted),
        (16, format!("lease {id} granted with TTL(600s)\n"))
    );
    for key in ["a", "b"] {
        assert_eq!(
            ferrite_ctl(&["put", key, "v", "--lease", &id]).stdout,
            "OK\n"
        );
    }
    let shown = ferrite_ctl(&["lease", "timetolive", &id, "--keys"]).stdout;
    assert!(shown.ends_with("s), attached keys([a b])\n"), "{shown}");
    let once = ferrite_ctl(&["lease", "keep-alive", "--once", &id]).stdout;
    assert_eq!(once, format!("lease {id} keepalived with TTL(600)\n"));

    for arguments in [
        &["lease", "list"][..],
        &["lease", "list", "-w", "json"],
        &["lease", "list", "-w", "fields"],
        &["lease", "list", "-w", "protobuf"],
        &["lease", "list", "-w", "table"],
        &["lease", "timetolive", "7b"],
        &["lease", "timetolive", "7b", "--keys", "-w", "json"],
        &["lease", "timetolive", "7b", "-w", "fields"],
        &["lease", "keep-alive", &id, "--once", "-w", "json"],
        &["lease", "keep-alive", &id, "--once", "-w", "fields"],
        &["lease", "keep-alive", &id, "--once", "-w", "protobuf"],
        &["lease", "keep-alive", "7b", "--once"],
        &["lease", "keep-alive", "7b"],
        &["lease", "keep-alive"],
        &["lease", "grant"],
        &["lease", "grant", "x"],
        &["lease", "grant", "9000000001"],
        &["lease", "revoke"],
        &["lease", "revoke", "xyz"],
        &["lease", "revoke", "7b"],
        &["lease", "timetolive"],
    ] {
        let (ferrite, etcd) = (
            ferrite_ctl(arguments),
            of(&oracle().join("etcdctl"), arguments),
        );
        let plain = |text: &str| -> String {
            // etcd's client also writes log lines to standard error.
            text.lines()
                .filter(|line| !line.starts_with('{'))
                .map(|line| format!("{line}\n"))
                .collect()
        };
        assert_eq!(
            (
                ferrite.code(),
                ferrite.stdout.as_str(),
                plain(&ferrite.stderr)
            ),
            (etcd.code(), etcd.stdout.as_str(), plain(&etcd.stderr)),
            "{arguments:?}"
        );
    }
    let revoked = ferrite_ctl(&["lease", "revoke", &id, "-w", "json"]).stdout;
    assert!(
        revoked.starts_with("{\"header\":{\"cluster_id\":"),
        "{revoked}"
    );
    assert_eq!(ferrite_ctl(&["get", "a"]).stdout, "");
    let short = ferrite_ctl(&["lease", "grant", "2", "-w", "json"]).stdout;
    assert!(
        short.contains(",\"ID\":") && short.ends_with(",\"TTL\":2,\"Error\":\"\"}\n"),
        "{short}"
    );
}

/// Renews every lease in one stream, as fast as possible.
async fn renew_all(client: &Client, ids: Vec<i64>) {
    let count = ids.len();
    let requests = tokio_stream::iter(ids.into_iter().map(|id| pb::LeaseKeepAliveRequest { id }));
    let answers = client.lease().lease_keep_alive(requests).await;
    let mut answers = answers.expect("a stream").into_inner();
    for _ in 0..count {
        let answer = answers.next().await.expect("an answer to every request");
        assert!(answer.expect("a renewal").ttl > 0);
    }
}

/// LE-03: fifteen hundred leases expire together, more than the server revokes at once. Renewing a lease that has
/// expired but still exists waits until the lease is revoked.
#[tokio::test(flavor = "multi_thread")]
async fn renewing_an_expired_lease_waits_for_its_revocation() {
    let _turn = measuring().await;
    const COUNT: i64 = 1_500;
    let cluster = Cluster::builder().sync_time(Duration::ZERO).start().await;
    let client = cluster.client(0);
    let mut granting = tokio::task::JoinSet::new();
    for lane in 0..30 {
        let client = client.clone();
        granting.spawn(async move {
            for n in 0..COUNT / 30 {
                let id = 1 + lane * (COUNT / 30) + n;
                grant(&client, id, 6).await;
                put_on(&client, id, &format!("k{id}")).await;
            }
        });
    }
    // Keeps the first leases alive while the last ones are still being granted.
    while !granting.is_empty() {
        while let Some(done) = granting.try_join_next() {
            done.unwrap();
        }
        renew_all(&client, ids(&client).await).await;
    }
    // With this disk, the revocations take ten seconds.
    cluster.member(0).set_sync_time(Duration::from_millis(100));
    // The TTL passes.
    tokio::time::sleep(Duration::from_secs(6)).await;
    let last = *ids(&client).await.last().expect("an expired lease");
    assert_eq!(renew(&client, last).await.expect("an answer"), 0);
    // A serializable read does not wait for a revocation that is in progress.
    let request = requests::serializable_get(format!("k{last}"));
    let found = client.kv().range(request).await.expect("a range");
    assert_eq!(found.get_ref().count, 0, "k{last}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long run"]
async fn a_renewal_during_a_transfer_outlasts_the_checkpoint_of_its_lease() {
    const TTL: i64 = 400;
    let _turn = beside_others().await;
    let builder = Cluster::builder().members(3).election_ms(3_000);
    let cluster = builder
        .extra_args(&["--feature-gates=LeaseCheckpoint=true"])
        .start()
        .await;
    cluster.move_leader(0).await;
    let client = cluster.client(0);
    grant(&client, 7, TTL).await;
    let remaining = async || {
        let request = pb::LeaseTimeToLiveRequest { id: 7, keys: false };
        client
            .lease()
            .lease_time_to_live(request)
            .await
            .expect("a lease")
            .into_inner()
            .ttl
    };
    // The first checkpoint is written after five minutes.
    eventually("a checkpoint", Duration::from_secs(360), async || {
        (remaining().await < TTL - 305).then_some(())
    })
    .await;
    let target_id = calls::status(&cluster.client(1))
        .await
        .header
        .expect("a header")
        .member_id;
    cluster.member(1).pause();
    let transfer = async {
        client
            .maintenance()
            .move_leader(pb::MoveLeaderRequest { target_id })
            .await
    };
    let renewal = async {
        cluster
            .member(0)
            .await_log("leadership transfer starting")
            .await;
        super::slow_apply::renew(&client, 7).await
    };
    let resume = async {
        let renewals = async || {
            crate::limits::fairness::sample(&cluster, 0, "etcd_debugging_lease_renewed_total").await
                > 0.0
        };
        wait_until("the old leader renews the lease", renewals).await;
        cluster.member(1).resume();
    };
    let (moved, renewed, ()) = tokio::join!(transfer, renewal, resume);
    moved.expect("a transfer");
    assert_eq!(renewed.expect("a renewal"), TTL);
    assert!(remaining().await > TTL - 60);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stop_ends_a_busy_stream_of_renewals() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder().start().await;
    let client = cluster.client(0);
    grant(&client, 7, 600).await;
    let requests = tokio_stream::iter(std::iter::repeat(pb::LeaseKeepAliveRequest { id: 7 }))
        .throttle(Duration::from_millis(50));
    let mut answers = client
        .lease()
        .lease_keep_alive(requests)
        .await
        .expect("a stream")
        .into_inner();
    answers.message().await.expect("a renewal");
    let mut errors = answers.filter_map(Result::err);
    let (_, end) = tokio::join!(cluster.member(0).terminate(), errors.next());
    assert_eq!(
        end.expect("an error").message(),
        "etcdserver: server stopped"
    );
}
