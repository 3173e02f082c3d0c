//! Proxies and firewalls between members: no write is applied twice, no lease ends early, and a running leader stays.

use std::time::{Duration, Instant};

use ferrite_testkit::{
    Client, Cluster, ServerKind, WAIT_TIMEOUT, calls, eventually, pb, requests, wait_until,
};
use tokio_stream::StreamExt as _;

use crate::{beside_others, get, http_get, measuring, put};
use ServerKind::{Etcd, Ferrite};

/// With this election timeout, a busy machine causes no election.
const LONG_ELECTION_MS: u64 = 10_000;
/// The log message about a stream that has ended.
const STREAM_LOST: &str = "lost TCP streaming connection with remote peer";

async fn metric(cluster: &Cluster, member: usize, name: &str) -> f64 {
    let page = http_get(cluster.member(member).endpoint(), "/metrics").await;
    let samples = page.lines().filter(|line| line.starts_with(name));
    let values = samples.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok());
    values.sum()
}

async fn leader_changes(cluster: &Cluster) -> Vec<f64> {
    let mut changes = Vec::new();
    for member in 0..cluster.members().len() {
        changes.push(metric(cluster, member, "etcd_server_leader_changes_seen_total").await);
    }
    changes
}

/// Waits until each of the three members has two streams to each other member, and two from it.
pub async fn wait_for_streams(cluster: &Cluster) {
    for member in cluster.members() {
        wait_until("all streams are open", async || {
            let log = member.log();
            let opened = log.matches("established TCP streaming connection").count();
            let closed = log.matches(STREAM_LOST).count() + log.matches("closed TCP").count();
            opened >= closed + 8
        })
        .await;
    }
}

async fn wait_for_lost_streams(cluster: &Cluster, member: usize, count: usize) {
    wait_until("the streams end", async || {
        cluster.member(member).log().matches(STREAM_LOST).count() >= count
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forwarded_put_whose_response_is_lost_is_applied_once() {
    let _turn = beside_others().await;
    let builder = Cluster::builder().members(3).election_ms(LONG_ELECTION_MS);
    let cluster = builder.in_cloud().start().await;
    let leader = cluster.leader().await;
    let follower = (leader + 1) % 3;
    wait_for_streams(&cluster).await;
    // The follower sends on the streams that the leader opens. Without them it uses POST requests on kept connections.
    cluster.relays().cut([cluster.link(leader, follower).await]);
    wait_for_lost_streams(&cluster, follower, 2).await;
    for _ in 0..20 {
        put(&cluster.client(follower), "other", "v").await;
    }

    cluster.relays().lose_responses_to(b"first value");
    put(&cluster.client(follower), "k", "first value").await;
    put(&cluster.client(leader), "k", "second value").await;
    let failures = "etcd_network_peer_sent_failures_total";
    let before = metric(&cluster, follower, failures).await;
    cluster.heal();
    wait_until("the POST fails", async || {
        let value = get(&cluster.client(leader), "k").await;
        assert_eq!(value.as_deref(), Some("second value"));
        metric(&cluster, follower, failures).await > before
    })
    .await;

    put(&cluster.client(follower), "other", "v").await;
    let request = requests::get("k");
    let found = cluster.client(leader).kv().range(request).await;
    assert_eq!(found.expect("a read").into_inner().kvs[0].version, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_that_cannot_connect_to_the_leader_keeps_it_while_heartbeats_arrive() {
    let _turn = beside_others().await;
    let builder = Cluster::builder().members(3).election_ms(LONG_ELECTION_MS);
    let cluster = builder.in_cloud().start().await;
    let (leader, term) = cluster.leader_and_term().await;
    let follower = (leader + 1) % 3;
    wait_for_streams(&cluster).await;
    let before = leader_changes(&cluster).await;

    cluster.refuse_peer_connections(leader);
    cluster.relays().cut([cluster.link(follower, leader).await]);
    wait_for_lost_streams(&cluster, follower, 2).await;
    // Long enough for several attempts to connect.
    let since = Instant::now();
    while since.elapsed() < Duration::from_millis(1_500) {
        put(&cluster.client(follower), "k", "v").await;
        let health = http_get(cluster.member(follower).endpoint(), "/health").await;
        assert!(health.contains(r#""health":"true""#), "{health}");
    }
    assert_eq!(leader_changes(&cluster).await, before);
    assert_eq!(cluster.leader_and_term().await, (leader, term));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restart_of_the_proxy_in_front_of_the_leader_causes_no_election() {
    let _turn = beside_others().await;
    let builder = Cluster::builder().members(3).election_ms(LONG_ELECTION_MS);
    let builder = builder.encrypted_peers().extra_args(&["--peer-auto-tls"]);
    let cluster = builder.in_cloud().start().await;
    let (leader, term) = cluster.leader_and_term().await;
    let before = leader_changes(&cluster).await;
    for round in 1..=5 {
        wait_for_streams(&cluster).await;
        let downtime = Duration::from_millis(200);
        cluster.relays().restart(leader, downtime).await;
        for follower in [(leader + 1) % 3, (leader + 2) % 3] {
            wait_for_lost_streams(&cluster, follower, 2 * round).await;
        }
    }
    put(&cluster.client((leader + 1) % 3), "k", "v").await;
    assert_eq!(leader_changes(&cluster).await, before);
    assert_eq!(cluster.leader_and_term().await, (leader, term));
}

const LEASE: i64 = 1;
const TTL_SECONDS: u64 = 2;

/// Returns the time until which a successful renewal promises the lease.
async fn renew(client: Client) -> Option<Instant> {
    let sent = Instant::now();
    let request = tokio_stream::once(pb::LeaseKeepAliveRequest { id: LEASE });
    let responses = client.lease().lease_keep_alive(request).await.ok()?;
    let response = responses.into_inner().next().await?.ok()?;
    (response.ttl > 0).then(|| sent + Duration::from_secs(TTL_SECONDS))
}

/// A firewall rejects all peer traffic of the leader, whose client keeps renewing a lease.
async fn a_lease_outlives_its_last_renewal(leader_kind: ServerKind) {
    let builder = Cluster::builder().kinds(&[leader_kind, Ferrite, Ferrite]);
    let cluster = builder.in_cloud().start().await;
    wait_for_streams(&cluster).await;
    cluster.move_leader(0).await;
    let (holder, observer) = (cluster.client(0), cluster.client(1));
    calls::grant(&holder, LEASE, TTL_SECONDS as i64).await;
    let lock = requests::leased_put("lock", "", LEASE);
    holder.kv().put(lock).await.expect("a put");
    let mut promised = renew(holder.clone()).await.expect("a renewal");

    cluster.refuse_peer_connections(0);
    cluster.partition(&[0]).await;
    // A renewal by the new leader must not shorten what the old one promises.
    let at_new_leader = tokio::spawn(renew(observer.clone()));
    let patience = Duration::from_millis(500);
    while let Ok(Some(until)) = tokio::time::timeout(patience, renew(holder.clone())).await {
        promised = until;
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    at_new_leader.abort();
    let ended = eventually("the lease ends", WAIT_TIMEOUT, async || {
        let request = requests::get("lock");
        let found = observer.kv().range(request).await.ok()?.into_inner();
        found.kvs.is_empty().then(Instant::now)
    })
    .await;
    assert!(ended >= promised, "{:?} early", promised - ended);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn a_lease_lasts_for_the_ttl_that_an_isolated_leader_granted() {
    let _turn = measuring().await;
    tokio::join!(
        a_lease_outlives_its_last_renewal(Ferrite),
        a_lease_outlives_its_last_renewal(Etcd)
    );
}
