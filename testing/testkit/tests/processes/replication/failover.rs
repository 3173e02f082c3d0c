//! How long writes stop when the leader fails, and whether its return disturbs the cluster.

use std::os::unix::process::ExitStatusExt;
use std::time::{Duration, Instant};

use ferrite_testkit::{
    Cluster, WAIT_TIMEOUT, Workload, calls, pb, put_until_accepted, requests, wait_until,
};
use tokio::task::JoinSet;

use crate::{beside_others, measuring, put};

/// Sends a put through the other members every few milliseconds, without waiting for earlier ones, until one is
/// accepted.
async fn outage(cluster: &Cluster, gone: usize, since: Instant) -> Duration {
    let left = [(gone + 1) % 3, (gone + 2) % 3].map(|index| cluster.client(index));
    let mut tries = JoinSet::new();
    let mut next = tokio::time::interval(Duration::from_millis(10));
    let mut count = 0;
    loop {
        tokio::select! {
            _ = next.tick() => {
                let mut kv = left[count % 2].kv();
                let key = format!("outage{count}");
                tries.spawn(async move {
                    let request = requests::put(key, "v");
                    kv.put(request).await.is_ok()
                });
                count += 1;
            }
            Some(accepted) = tries.join_next(), if !tries.is_empty() => {
                if accepted.expect("a put does not panic") {
                    return since.elapsed();
                }
            }
        }
        assert!(since.elapsed() < WAIT_TIMEOUT, "no put is accepted");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_stops_hands_over_and_returns_without_an_election() {
    let _turn = measuring().await;
    let cluster = Cluster::builder().members(3).start().await;
    let mut figures = Vec::new();
    for _ in 0..4 {
        let (old, before) = cluster.leader_and_term().await;
        put(&cluster.client(old), "warm", "v").await;
        let since = Instant::now();
        cluster.member(old).signal(libc::SIGTERM);
        let outage = outage(&cluster, old, since).await;
        let status = cluster.member(old).exit(WAIT_TIMEOUT).await;
        assert!(cluster.member(old).logs("leadership transfer finished"));
        let stopped = since.elapsed();
        assert_eq!(status.signal(), Some(libc::SIGTERM), "{status}");
        figures.push((outage, stopped));
        let (new, after) = cluster.leader_and_term().await;
        assert_ne!(new, old);
        assert_eq!(after, before + 1, "one handover takes one term");
        cluster.member(old).start();
        cluster.member(old).ready(WAIT_TIMEOUT).await;
        cluster.wait_healthy().await;
        // Long enough for an election that the return might cause.
        tokio::time::sleep(Duration::from_millis(1_500)).await;
        assert_eq!(
            cluster.leader_and_term().await,
            (new, after),
            "its return caused an election"
        );
    }
    eprintln!("leader SIGTERM (next write accepted, process gone): {figures:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_leader_is_replaced_and_returns_without_an_election() {
    let _turn = measuring().await;
    let cluster = Cluster::builder().members(3).start().await;
    let mut figures = Vec::new();
    for _ in 0..3 {
        let old = cluster.leader().await;
        let since = Instant::now();
        cluster.member(old).kill9();
        figures.push(outage(&cluster, old, since).await);
        let (new, term) = cluster.leader_and_term().await;
        cluster.member(old).start();
        cluster.member(old).ready(WAIT_TIMEOUT).await;
        cluster.wait_healthy().await;
        // Long enough for an election that the return might cause.
        tokio::time::sleep(Duration::from_millis(1_500)).await;
        assert_eq!(
            cluster.leader_and_term().await,
            (new, term),
            "its return caused an election"
        );
    }
    eprintln!("leader SIGKILL, next write accepted after: {figures:?}");
}

/// The followers notice the leader's end by its closed connections. Otherwise, with this election timeout, they
/// would elect a new leader only after ten seconds, and requests sent to the old one would be lost.
#[tokio::test(flavor = "multi_thread")]
async fn a_killed_leader_is_replaced_before_the_election_timeout_and_no_request_fails() {
    let _turn = measuring().await;
    let builder = Cluster::builder().members(3).election_ms(10_000);
    let cluster = builder.start().await;
    for round in 0..3 {
        let old = cluster.leader().await;
        let left = [(old + 1) % 3, (old + 2) % 3].map(|index| cluster.client(index));
        // These calls time out after five seconds, before the election timeout.
        let mut puts = JoinSet::new();
        for count in 0..60 {
            let mut kv = left[count % 2].kv();
            let request = requests::put(format!("{round}-{count}"), "v");
            puts.spawn(async move { kv.put(request).await });
            if count == 30 {
                cluster.member(old).kill9();
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        while let Some(done) = puts.join_next().await {
            let answer = done.expect("a put does not panic").expect("accepted");
            assert!(answer.into_inner().header.is_some());
        }

        for count in 0..60 {
            let request = requests::get(format!("{round}-{count}"));
            let found = calls::range(&left[0], request).await;
            assert_eq!(
                found.kvs[0].version, 1,
                "put {round}-{count} was applied twice"
            );
        }
        cluster.member(old).start();
        cluster.member(old).ready(WAIT_TIMEOUT).await;
        cluster.wait_healthy().await;
    }
}

/// To a follower that loses its connections while the leader's port refuses new ones, the leader seems to have ended. With this
/// election timeout, the follower has no other reason for a pre-vote.
#[tokio::test(flavor = "multi_thread")]
async fn a_closed_listener_and_one_follower_that_is_cut_off_cause_no_election() {
    let _turn = beside_others().await;
    let builder = Cluster::builder().members(3).election_ms(10_000);
    let cluster = builder.partitionable().start().await;
    let (leader, term) = cluster.leader_and_term().await;
    let (cut_off, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let pre_votes = |member: usize| {
        let line = format!("became pre-candidate at term {term}");
        cluster.member(member).log().matches(&line).count()
    };

    cluster.refuse_peer_connections(leader);
    for member in 0..3 {
        put(&cluster.client(member), "k", "listener closed").await;
    }
    // With equal logs, only the leader's heartbeats keep the other follower from granting the pre-vote.
    cluster.wait_healthy().await;
    assert_eq!((pre_votes(cut_off), pre_votes(other)), (0, 0));

    cluster.cut_links(&[cut_off], &[leader]).await;
    wait_until("the follower asks for votes", async || {
        pre_votes(cut_off) > 0
    })
    .await;
    put(&cluster.client(other), "k", "follower cut off").await;

    cluster.heal();
    put(&cluster.client(cut_off), "k", "healed").await;
    assert_eq!(cluster.leader_and_term().await, (leader, term));
    assert_eq!(pre_votes(other), 0);
}

/// Stops and starts each member in turn under load, as an upgrade does.
#[tokio::test(flavor = "multi_thread")]
async fn a_rolling_restart_loses_no_write() {
    let _turn = measuring().await;
    let cluster = Cluster::builder().members(3).start().await;
    let load = Workload::new()
        .readers(2)
        .pause(Duration::from_millis(1))
        .start(&cluster);
    for _ in 0..2 {
        for member in cluster.members() {
            load.wait_for(50).await;
            member.terminate().await;
            load.wait_for(20).await;
            member.start();
            member.ready(WAIT_TIMEOUT).await;
        }
    }
    let history = load.stop().await;
    history.check(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_quorum_nothing_is_acknowledged_and_service_returns_with_it() {
    let _turn = measuring().await;
    let cluster = Cluster::builder().members(3).start().await;
    let leader = cluster.leader().await;
    let client = cluster.client(leader);
    put(&client, "k", "v").await;
    cluster.member((leader + 1) % 3).kill9();
    cluster.member((leader + 2) % 3).kill9();
    for _ in 0..2 {
        let request = requests::put("k", "lost");
        let mut kv = client.kv();
        let call = tokio::time::timeout(Duration::from_secs(2), kv.put(request));
        assert!(
            !matches!(call.await, Ok(Ok(_))),
            "acknowledged without a quorum"
        );
        let request = requests::get("k");
        let mut kv = client.kv();
        let call = tokio::time::timeout(Duration::from_secs(2), kv.range(request));
        assert!(
            !matches!(call.await, Ok(Ok(_))),
            "a linearizable read without a quorum"
        );
    }
    let request = requests::serializable_get("k");
    let served = client
        .kv()
        .range(request)
        .await
        .expect("serializable reads need no quorum");
    assert_eq!(served.into_inner().kvs.len(), 1);
    let since = Instant::now();
    cluster.start_all().await;
    put_until_accepted(&cluster.client_all(), "after").await;
    eprintln!(
        "quorum restored: a put accepted {:?} after the start",
        since.elapsed()
    );
    cluster.hash_kv_all(0).await;
}

/// Disaster recovery after a lost quorum: a new cluster from one data directory. It has every write acknowledged
/// through that member, even if all members were killed right after the answer.
#[tokio::test(flavor = "multi_thread")]
async fn force_new_cluster_keeps_acknowledged_writes() {
    let _turn = measuring().await;
    let cluster = Cluster::builder().members(3).start().await;
    let client = cluster.client(0);
    for n in 0..20 {
        put(&client, &format!("k{n}"), "v").await;
    }
    let own = |header: Option<pb::ResponseHeader>| {
        let header = header.expect("a header");
        (header.cluster_id, header.member_id)
    };
    let before = calls::try_members(&client).await;
    let before = own(before.expect("a member list").into_inner().header);
    for index in 0..3 {
        cluster.member(index).kill9();
    }
    let left = Cluster::builder()
        .members(1)
        .data_from(0, cluster.member(0).data_dir())
        .extra_args(&["--force-new-cluster"])
        .start()
        .await;
    let client = left.client(0);
    for n in 0..20 {
        let found = crate::get(&client, &format!("k{n}")).await;
        assert_eq!(found.as_deref(), Some("v"), "k{n}");
    }
    let members = calls::try_linearizable_members(&client).await;
    let members = members.expect("a member list").into_inner();
    assert_eq!(own(members.header), before, "BG-05: IDs are kept");
    let members = members.members;
    assert_eq!(members.len(), 1, "{members:?}");
    assert_eq!(members[0].id, before.1);
    put(&client, "after", "v").await;
}

/// BG-04: a single member does not wait for an election timeout. Several members wait for most of it only if a flag
/// says so.
#[tokio::test(flavor = "multi_thread")]
async fn initial_tick_advance_speeds_up_the_first_election() {
    let _turn = measuring().await;
    let forward = "started as single-node; fast-forwarding election ticks";
    let single = Cluster::builder()
        .extra_args(&["--initial-election-tick-advance=false"])
        .start()
        .await;
    assert!(single.member(0).logs(forward));
    drop(single);

    let soon = Cluster::builder().members(3).election_ms(20_000).build();
    for member in soon.members() {
        member.start();
    }
    let forward = "initialized peer connections; fast-forwarding election ticks";
    for member in soon.members() {
        let what = format!(
            "member {} has gone forward, or had a leader before",
            member.index()
        );
        wait_until(&what, async || {
            let log = member.log();
            log.contains(forward) || log.contains("elected leader")
        })
        .await;
    }
    assert!(
        soon.members()
            .iter()
            .any(|member| member.log_contains(forward))
    );
    drop(soon);

    let later = Cluster::builder()
        .members(3)
        .election_ms(4_000)
        .extra_args(&["--initial-election-tick-advance=false"])
        .build();
    let begin = Instant::now();
    later.start_all().await;
    later.leader().await;
    assert!(
        begin.elapsed() >= Duration::from_secs(4),
        "{:?}",
        begin.elapsed()
    );
    let skipped = "skipping initial election tick advance";
    assert!(
        later
            .members()
            .iter()
            .any(|member| member.log_contains(skipped))
    );
}
