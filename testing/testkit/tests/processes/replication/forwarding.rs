//! What a follower forwards to the leader: renewals, other lease requests and writes.

use std::path::Path;
use std::time::{Duration, Instant};

use ferrite_testkit::calls::grant;
use ferrite_testkit::{
    CertParams, Client, ClientConfig, Cluster, NameServer, Pki, Ports, ServerKind, TestProcess,
    WAIT_TIMEOUT, calls, eventually, pb, wait_until,
};
use tokio::task::JoinSet;
use tokio_stream::StreamExt as _;

use crate::limits::fairness::patient;
use crate::network::firewalls::wait_for_streams;
use crate::proxies::grpc_proxy::Proxy;
use crate::{STABLE_ELECTION_MS, beside_others, measuring, put};

const TTL: i64 = 600;

/// Sends all renewals at once on one stream, and returns the ID and the TTL of each response.
async fn renew(client: &Client, ids: &[i64]) -> Vec<(i64, i64)> {
    let requests: Vec<_> = ids
        .iter()
        .map(|&id| pb::LeaseKeepAliveRequest { id })
        .collect();
    let all = async {
        let responses = client
            .lease()
            .lease_keep_alive(tokio_stream::iter(requests))
            .await?;
        let responses = responses
            .into_inner()
            .map(|one| one.map(|one| (one.id, one.ttl)));
        responses.collect::<Result<Vec<_>, _>>().await
    };
    let all = tokio::time::timeout(WAIT_TIMEOUT, all).await;
    all.expect("all responses in time").expect("no error")
}

/// Renews lease 7, which exists, between `count` leases that do not.
async fn assert_answered_in_order(client: &Client, count: i64) {
    let ids: Vec<i64> = (0..count)
        .map(|at| if at % 10 == 0 { 7 } else { at + 100 })
        .collect();
    let expected: Vec<_> = ids
        .iter()
        .map(|&id| (id, if id == 7 { TTL } else { 0 }))
        .collect();
    let answered = renew(client, &ids).await;
    assert_eq!(answered.len(), expected.len());
    assert!(answered == expected, "the responses follow the requests");
}

async fn granted_ttl(client: &Client, id: i64) -> i64 {
    let request = pb::LeaseTimeToLiveRequest { id, keys: false };
    let response = client.lease().lease_time_to_live(request).await;
    response.expect("a time to live").into_inner().granted_ttl
}

/// Counts the connections to a member's peer port, including those that were closed in the last minute.
fn peer_connections(cluster: &Cluster, index: usize) -> usize {
    let (_, port) = cluster
        .member(index)
        .peer_url()
        .rsplit_once(':')
        .expect("a port");
    let address = format!("0100007F:{:04X}", port.parse::<u16>().expect("a number"));
    let table = std::fs::read_to_string("/proc/net/tcp").expect("the table of sockets");
    table.lines().filter(|line| line.contains(&address)).count()
}

#[tokio::test(flavor = "multi_thread")]
async fn renewals_travel_together_to_a_distant_leader() {
    let _turn = beside_others().await;
    let builder = Cluster::builder()
        .members(3)
        .election_ms(STABLE_ELECTION_MS);
    let builder = builder.encrypted_peers().extra_args(&["--peer-auto-tls"]);
    let builder = builder.relayed(Duration::from_millis(40));
    let cluster = builder.start().await;
    let follower = cluster.client((cluster.leader().await + 1) % 3);
    grant(&follower, 7, TTL).await;
    // With a round trip for each, they would take half an hour.
    assert_answered_in_order(&follower, 20_000).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long run"]
async fn one_stream_at_a_distant_follower_keeps_50_000_leases_of_10_seconds() {
    let _turn = measuring().await;
    let builder = Cluster::builder()
        .members(3)
        .election_ms(STABLE_ELECTION_MS);
    let builder = builder.encrypted_peers().extra_args(&["--peer-auto-tls"]);
    let builder = builder.relayed(Duration::from_millis(40));
    let cluster = builder.start().await;
    let leader = cluster.leader().await;
    let (granting, follower) = (cluster.client(leader), cluster.client((leader + 1) % 3));
    let mut ids = Vec::new();
    let (mut renewed, mut end) = (Instant::now(), None);
    while end.is_none_or(|end| Instant::now() < end) {
        if ids.len() < 50_000 {
            let next = (1..=1_000).map(|at| ids.len() as i64 + at);
            let grants = next.map(|id| {
                let client = granting.clone();
                async move {
                    grant(&client, id, 10).await;
                    id
                }
            });
            let granted = grants.collect::<JoinSet<_>>().join_all().await;
            ids.extend(granted);
        } else {
            end.get_or_insert(Instant::now() + Duration::from_secs(25));
            tokio::time::sleep_until((renewed + Duration::from_secs(3)).into()).await;
        }
        if renewed.elapsed() >= Duration::from_secs(3) {
            renewed = Instant::now();
            let alive = renew(&follower, &ids)
                .await
                .iter()
                .filter(|(_, ttl)| *ttl == 10)
                .count();
            eprintln!("{alive} leases renewed in {:?}", renewed.elapsed());
            assert_eq!(alive, ids.len());
        }
    }
}

async fn assert_connections_are_kept(leader: ServerKind) {
    let _turn = beside_others().await;
    let kinds = [leader, ServerKind::Ferrite, ServerKind::Ferrite];
    let builder = Cluster::builder()
        .kinds(&kinds)
        .election_ms(STABLE_ELECTION_MS);
    // The limit of files also limits the connections for forwarded requests.
    let cluster = builder.descriptors(1_024).start().await;
    cluster.move_leader(0).await;
    let follower = cluster.client(1);
    grant(&follower, 7, TTL).await;
    let before = peer_connections(&cluster, 0);
    for _ in 0..150 {
        assert_eq!(renew(&follower, &[7]).await, [(7, TTL)]);
        assert_eq!(granted_ttl(&follower, 7).await, TTL);
    }
    assert_answered_in_order(&follower, 1_000).await;
    let opened = peer_connections(&cluster, 0).saturating_sub(before);
    assert!(opened < 100, "{opened} more sockets");
}

#[tokio::test(flavor = "multi_thread")]
#[cfg(target_os = "linux")]
async fn lease_requests_share_their_connections_to_the_leader() {
    assert_connections_are_kept(ServerKind::Ferrite).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn lease_requests_share_their_connections_to_a_leader_of_etcd() {
    assert_connections_are_kept(ServerKind::Etcd).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_grpc_proxy_answers_all_renewals_in_order() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder().start().await;
    let dir = tempfile::tempdir().expect("a temporary directory");
    let endpoints = [cluster.member(0).endpoint()];
    let proxy = Proxy::start(ServerKind::Ferrite, &dir, &endpoints, &[]).await;
    grant(&proxy.client(), 7, TTL).await;
    assert_answered_in_order(&proxy.client(), 10_000).await;
}

/// Starts three members with TLS, whose URLs and certificates have only names. They resolve by the file `hosts` in `dir`.
async fn start_with_names(
    dir: &Path,
    ports: &mut Ports,
    server: &NameServer,
) -> Vec<(TestProcess, Client)> {
    let files = [
        ("hosts", "127.0.0.1 m0.test m1.test m2.test\n".to_owned()),
        ("nsswitch.conf", "hosts: files\n".to_owned()),
        ("resolv.conf", format!("nameserver {}\n", server.address())),
    ];
    let mut script = String::new();
    for (name, text) in files {
        std::fs::write(dir.join(name), text).expect("the file");
        script += &format!("mount --bind '{}/{name}' /etc/{name} && ", dir.display());
    }
    script += r#"exec "$0" "$@""#;
    let pki = Pki::new(dir, "ca");
    let ports = [(); 3].map(|()| (ports.take(), ports.take()));
    let peer_url = |index: usize| format!("https://m{index}.test:{}", ports[index].0);
    let initial = [0, 1, 2]
        .map(|index| format!("m{index}={}", peer_url(index)))
        .join(",");
    let mut members = Vec::new();
    for (index, (peer_port, client_port)) in ports.into_iter().enumerate() {
        let name = format!("m{index}");
        let files = pki.issue(&name, &CertParams::hosts(&[&format!("{name}.test")]));
        let endpoint = format!("http://127.0.0.1:{client_port}");
        let arguments = [
            "--mount",
            "--propagation=private",
            "sh",
            "-c",
            &script,
            &ServerKind::Ferrite.server().display().to_string(),
            &format!("--name={name}"),
            &format!("--data-dir={}", dir.join(&name).display()),
            &format!("--listen-client-urls={endpoint}"),
            &format!("--advertise-client-urls={endpoint}"),
            &format!("--listen-peer-urls=https://127.0.0.1:{peer_port}"),
            &format!("--initial-advertise-peer-urls={}", peer_url(index)),
            &format!("--initial-cluster={initial}"),
            &format!("--peer-cert-file={}", files.cert),
            &format!("--peer-key-file={}", files.key),
            &format!("--peer-trusted-ca-file={}", pki.ca()),
            "--peer-client-cert-auth",
        ];
        let log = dir.join(format!("{name}.log"));
        let started = "starting an etcd server";
        let process =
            TestProcess::start(Path::new("unshare"), &arguments, &[], &log, started).await;
        members.push((
            process,
            Client::new(ClientConfig::new([endpoint])).expect("a client"),
        ));
    }
    members
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn leases_are_renewed_while_no_name_resolves_and_the_leader_changes() {
    let _turn = beside_others().await;
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (mut ports, server) = (Ports::default(), NameServer::start(&[], false));
    let members = start_with_names(dir.path(), &mut ports, &server).await;
    for (process, _) in &members {
        process.logs("ready to serve client requests").await;
        wait_until("all streams are open", async || {
            let opened = process.lines("established TCP streaming connection with remote peer");
            opened.len() >= 8
        })
        .await;
    }
    grant(&members[0].1, 7, TTL).await;
    std::fs::write(dir.path().join("hosts"), "").expect("the file");
    for (_, next_leader) in &members {
        eventually("the member leads", WAIT_TIMEOUT, async || {
            let status = calls::try_status(next_leader).await;
            let status = status.ok()?.into_inner();
            let target_id = status.header?.member_id;
            for (_, client) in &members {
                let _follower = client
                    .maintenance()
                    .move_leader(pb::MoveLeaderRequest { target_id })
                    .await;
            }
            (status.leader == target_id).then_some(())
        })
        .await;
        for (_, client) in &members {
            assert_eq!(renew(client, &[7]).await, [(7, TTL)]);
            assert_eq!(granted_ttl(client, 7).await, TTL);
        }
    }
}

/// Puts `count` different keys at once. Each put fails the test if it has an error.
fn start_puts(client: &Client, count: usize) -> JoinSet<i64> {
    let puts = (0..count).map(|at| {
        let client = client.clone();
        async move { put(&client, &format!("key{at}"), "v").await }
    });
    puts.collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_that_could_not_leave_are_sent_again_and_the_failure_is_logged() {
    let _turn = beside_others().await;
    // Without pre-votes a follower keeps its leader while connections are refused.
    let builder = Cluster::builder()
        .members(3)
        .extra_args(&["--pre-vote=false"]);
    let cluster = builder
        .election_ms(STABLE_ELECTION_MS)
        .partitionable()
        .start()
        .await;
    let (leader, term) = cluster.leader_and_term().await;
    let follower = (leader + 1) % 3;
    let (member, client) = (cluster.member(follower), cluster.client(follower));
    grant(&client, 7, TTL).await;
    let before = put(&client, "before", "v").await;
    let lost = || {
        member
            .log()
            .matches("lost TCP streaming connection")
            .count()
    };
    wait_for_streams(&cluster).await;
    let lost_before = lost();
    let requests = async {
        // The follower loses the four streams with the leader, and the two that the third member has opened.
        let all_lost = async || (lost() >= lost_before + 6).then_some(());
        eventually("the streams are closed", WAIT_TIMEOUT, all_lost).await;
        let puts = start_puts(&client, 6);
        assert_answered_in_order(&client, 1_000).await;
        puts.join_all().await
    };
    let restart = |index| {
        cluster
            .relays()
            .restart(index, Duration::from_millis(1_500))
    };
    let (revisions, (), ()) = tokio::join!(requests, restart(leader), restart(follower));
    assert_eq!(revisions.len(), 6);
    assert_eq!(
        put(&client, "after", "v").await,
        before + 7,
        "each write is applied once"
    );
    assert_eq!(cluster.leader_and_term().await, (leader, term));
    let lines = member
        .log()
        .matches("failed to forward a request to the leader")
        .count();
    assert!((1..=3).contains(&lines), "{lines} lines");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long run"]
async fn a_follower_that_has_stood_still_loses_no_write() {
    let _turn = measuring().await;
    let cluster = Cluster::builder().members(3).start().await;
    let follower = (cluster.leader().await + 1) % 3;
    let client = cluster.client(follower);
    // After five seconds the leader closes its streams. After ten it has also given up its first new ones.
    for seconds in [6, 6, 6, 12] {
        let before = put(&client, "before", "v").await;
        cluster.member(follower).pause();
        tokio::time::sleep(Duration::from_secs(seconds)).await;
        let puts = start_puts(&client, 6);
        tokio::time::sleep(Duration::from_millis(50)).await;
        cluster.member(follower).resume();
        puts.join_all().await;
        assert_eq!(
            put(&client, "after", "v").await,
            before + 7,
            "each write is applied once"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_forwarded_during_a_failed_transfer_of_leadership_succeed() {
    let _turn = beside_others().await;
    let builder = Cluster::builder().members(3).election_ms(3_000);
    let cluster = builder.start().await;
    let leader = cluster.leader().await;
    let [follower, target] = [1, 2].map(|it| (leader + it) % 3);
    let header = calls::status(&cluster.client(target)).await.header;
    let target_id = header.expect("a header").member_id;
    cluster.member(target).kill9();
    let mut maintenance = cluster.client(leader).maintenance();
    let request = pb::MoveLeaderRequest { target_id };
    let transfer = tokio::spawn(async move { maintenance.move_leader(request).await });
    let leader = cluster.member(leader);
    leader.await_log("leadership transfer starting").await;
    let (client, mut writes) = (patient(&cluster, follower), JoinSet::new());
    for _ in 0..300 {
        let writer = client.clone();
        writes.spawn(async move { put(&writer, "key", "").await });
        // A round trip between the writes spreads them over many messages.
        calls::status(&client).await;
    }
    assert_eq!(writes.join_all().await.into_iter().max(), Some(301));
    transfer.abort();
}
