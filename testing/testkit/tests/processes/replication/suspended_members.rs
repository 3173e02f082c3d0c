//! Processes that are suspended for a while and continue as if no time had passed.

use std::time::{Duration, Instant};

use ferrite_testkit::{
    Cluster, Random, WAIT_TIMEOUT, Workload, eventually, put_until_accepted, requests, soak,
    wait_until,
};

use crate::limits::fairness::{patient, sample};
use crate::{get, measuring, put};

/// Longer than an election.
const PAUSE: Duration = Duration::from_secs(3);

#[tokio::test(flavor = "multi_thread")]
async fn a_resumed_leader_serves_no_stale_read() {
    let _turn = measuring().await;
    let cluster = Cluster::builder().members(3).start().await;
    for round in 0..3 {
        let old = cluster.leader().await;
        put(&cluster.client(old), "k", "old").await;
        // A read that was in progress when the leader was paused, and is answered afterwards, must not be stale
        // either.
        let stale = cluster.client(old);
        get(&stale, "k").await;
        cluster.member(old).pause();
        let paused = Instant::now();
        let asked: Vec<_> = (0..8)
            .map(|_| {
                let client = stale.clone();
                tokio::spawn(async move {
                    let request = requests::get("k");
                    client.kv().range(request).await
                })
            })
            .collect();
        let other = cluster.client((old + 1) % 3);
        let value = format!("new{round}");
        let rest = eventually("a new leader takes a put", WAIT_TIMEOUT, async || {
            let request = requests::put("k", &value);
            // A put that is forwarded to the paused leader would wait there, so the timeout is short.
            let mut kv = other.kv();
            let call = tokio::time::timeout(Duration::from_millis(500), kv.put(request));
            matches!(call.await, Ok(Ok(_))).then(|| paused.elapsed())
        })
        .await;
        cluster.member(old).resume();
        let thawed = Instant::now();
        let mut answered = 0;
        for read in asked {
            // Some reads may have timed out; the others must return the new value.
            if let Ok(response) = read.await.unwrap() {
                let pairs = response.into_inner().kvs;
                assert_eq!(
                    pairs[0].value, value,
                    "a frozen leader answered a stale read"
                );
                answered += 1;
            }
        }
        assert_eq!(get(&cluster.client(old), "k").await, Some(value));
        eprintln!(
            "leader paused: a put accepted after {rest:?}; linearizable read through it {:?} after it went on; {answered} of 8 waiting reads answered",
            thawed.elapsed()
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_paused_follower_causes_no_election_and_catches_up() {
    let _turn = measuring().await;
    let cluster = Cluster::builder().members(3).start().await;
    let (leader, term) = cluster.leader_and_term().await;
    let paused = cluster.member((leader + 1) % 3);
    paused.pause();
    let load = Workload::new()
        .writers(2)
        .readers(1)
        .through(leader)
        .start(&cluster);
    let start = Instant::now();
    load.wait_for(100).await;
    tokio::time::sleep(PAUSE.saturating_sub(start.elapsed())).await;
    paused.resume();
    let thawed = Instant::now();
    cluster.wait_healthy().await;
    eprintln!("follower answers {:?} after it went on", thawed.elapsed());
    let history = load.stop().await;
    history.check(&cluster).await;
    assert_eq!(
        cluster.leader_and_term().await,
        (leader, term),
        "it started an election"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_paused_as_a_whole_serves_again() {
    let _turn = measuring().await;
    let cluster = Cluster::builder().members(3).start().await;
    let client = cluster.client_all();
    for round in 0..3 {
        put(&client, "k", "before").await;
        for member in cluster.members() {
            member.pause();
        }
        tokio::time::sleep(PAUSE).await;
        for member in cluster.members() {
            member.resume();
        }
        let thawed = Instant::now();
        put_until_accepted(&client, "k").await;
        for index in 0..3 {
            assert_eq!(
                get(&cluster.client(index), "k").await.as_deref(),
                Some("accepted")
            );
        }
        eprintln!(
            "all paused, round {round}: serving {:?} after going on",
            thawed.elapsed()
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_paused_single_member_resumes_with_its_data() {
    let _turn = measuring().await;
    let cluster = Cluster::builder().start().await;
    let client = cluster.client(0);
    put(&client, "k", "v").await;
    cluster.member(0).pause();
    tokio::time::sleep(PAUSE).await;
    cluster.member(0).resume();
    let thawed = Instant::now();
    put_until_accepted(&client, "after").await;
    assert_eq!(get(&client, "k").await.as_deref(), Some("v"));
    eprintln!(
        "one member paused: serving {:?} after going on",
        thawed.elapsed()
    );
}

/// Pauses members in turn, each for about an election timeout, under load and with readers that detect stale
/// answers.
#[tokio::test(flavor = "multi_thread")]
async fn pauses_around_the_election_timeout_serve_nothing_stale() {
    let _turn = measuring().await;
    let mut random = Random::announced("pauses under load");
    let cluster = Cluster::builder().members(3).start().await;
    let load = Workload::new()
        .readers(4)
        .pause(Duration::from_millis(1))
        .start(&cluster);
    load.wait_for(50).await;
    let (start, mut pauses) = (Instant::now(), 0);
    while start.elapsed() < soak(12) {
        // In half of the rounds the leader is paused.
        let victim = if random.below(2) == 0 {
            cluster.leader().await
        } else {
            usize::try_from(random.below(3)).unwrap()
        };
        cluster.member(victim).pause();
        tokio::time::sleep(Duration::from_millis(700 + random.below(1_500))).await;
        cluster.member(victim).resume();
        tokio::time::sleep(Duration::from_millis(random.below(400))).await;
        pauses += 1;
    }
    load.wait_for(50).await;
    let history = load.stop().await;
    eprintln!("{pauses} pauses");
    history.check(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pause_during_a_sync_is_no_stalled_disk() {
    let _turn = measuring().await;
    let builder = Cluster::builder().election_ms(3_000);
    let cluster = builder.sync_time(Duration::ZERO).start().await;
    let (client, member) = (patient(&cluster, 0), cluster.member(0));
    member.set_sync_time(PAUSE + Duration::from_millis(500));
    let pause = async {
        wait_until("the write is proposed", async || {
            sample(&cluster, 0, "etcd_server_proposals_pending").await > 0.0
        })
        .await;
        member.pause();
        // The signal can make the sync begin again.
        member.set_sync_time(Duration::from_millis(500));
        // The pause is the fault under test: it lasts one election timeout.
        tokio::time::sleep(PAUSE).await;
        member.resume();
    };
    tokio::join!(put(&client, "k", ""), pause);
    let warning = "the disk of the write-ahead log does not answer";
    assert!(!member.log().contains(warning));
}
