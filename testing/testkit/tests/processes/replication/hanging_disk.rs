//! The syncs of one of three members hang. Its clients do not notice that, or are sent to the others.

use std::time::Duration;

use ferrite_testkit::ServerKind::{Etcd, Ferrite};
use ferrite_testkit::{
    Builder, Cluster, WAIT_TIMEOUT, calls, eventually, pb, put_until_accepted, requests,
    run_ferrite, wait_until,
};
use tokio_stream::StreamExt as _;

use crate::api::slow_apply::{next, renew};
use crate::limits::fairness::{patient, sample};
use crate::membership::by_join::new_url;
use crate::support::wire;
use crate::{beside_others, get, http_get, put};

/// More than the window of a leader.
const PUTS: usize = 600;

/// The first member leads.
pub(super) async fn three_members(builder: Builder) -> Cluster {
    let builder = builder.sync_time(Duration::ZERO).election_ms(2_000);
    let cluster = builder.start().await;
    cluster.move_leader(0).await;
    cluster.wait_healthy().await;
    cluster
}

/// No call is repeated here.
async fn no_call_fails_at(bad: usize) {
    let _turn = beside_others().await;
    let cluster = three_members(Cluster::builder().members(3)).await;
    let (member, client) = (cluster.member(bad), cluster.client(bad));
    let request = tokio_stream::iter([requests::watch("key", 0)]).chain(tokio_stream::pending());
    let mut events = client
        .watch()
        .watch(request)
        .await
        .expect("a stream")
        .into_inner();
    assert!(next(&mut events).await.created);
    member.set_sync_time(Duration::MAX);
    let lease = calls::grant(&client, 0, 600).await;
    let (mut count, mut revision) = (0, 0);
    while count < PUTS || !member.log_contains("The cluster has no disk to spare") {
        count += 1;
        revision = put(&client, "key", &count.to_string()).await;
        assert_eq!(get(&client, "key").await, Some(count.to_string()));
        assert_eq!(renew(&client, lease).await.expect("a renewal"), 600);
        let told = next(&mut events).await.events;
        assert_eq!(
            Vec::from_iter(told.into_iter().filter_map(|it| Some(it.kv?.mod_revision))),
            [revision]
        );
        assert!(count < 100 * PUTS, "the disk is not reported");
    }
    wait_until("another member leads", async || {
        cluster.leader().await != bad
    })
    .await;
    let top = [
        "top",
        "--once",
        "--interval=100ms",
        "--endpoints",
        member.endpoint(),
    ];
    wait_until("top names the disk", async || {
        run_ferrite("etcdctl", &top).text().contains("(disk)")
    })
    .await;
    // A new leader knows nothing of this log.
    cluster.move_leader(3 - bad - cluster.leader().await).await;
    assert_eq!(
        put(&client, "key", &"v".repeat(1_500_000)).await,
        revision + 1
    );

    member.kill9();
    member.set_sync_time(Duration::ZERO);
    member.start();
    let last = put_until_accepted(&cluster.client(bad), "after").await;
    cluster.wait_healthy().await;
    cluster.hash_kv_all(last).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_call_fails_at_a_follower() {
    no_call_fails_at(1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_call_fails_at_a_leader() {
    no_call_fails_at(0).await;
}

/// The second member falls behind through these writes, which begin when its disk has hung for some time.
async fn clients_are_sent_away(
    builder: Builder,
    after_seconds: f64,
    puts: usize,
    value_bytes: usize,
) {
    let _turn = beside_others().await;
    let cluster = three_members(builder).await;
    let (member, leader, value) = (
        cluster.member(1),
        cluster.client(0),
        "v".repeat(value_bytes),
    );
    let client = cluster.client(1);
    let request = tokio_stream::iter([requests::watch("other", 0)]).chain(tokio_stream::pending());
    let mut events = client
        .watch()
        .watch(request)
        .await
        .expect("a stream")
        .into_inner();
    assert!(next(&mut events).await.created);
    member.set_sync_time(Duration::MAX);
    put(&leader, "key", "first").await;
    let busy = "ferrite_stage_busy_seconds{stage=\"wal\"}";
    wait_until(busy, async || {
        sample(&cluster, 1, busy).await > after_seconds
    })
    .await;
    for _ in 0..puts {
        put(&leader, "key", &value).await;
    }
    member.await_log("sends its clients to the others").await;
    let end = tokio::time::timeout(WAIT_TIMEOUT, events.message()).await;
    assert!(end.expect("the watch ends").is_err());
    assert!(
        client
            .kv()
            .range(requests::serializable_get("key"))
            .await
            .is_err()
    );
    assert!(
        wire::get(member.endpoint(), "/readyz")
            .await
            .status
            .contains("503")
    );
    assert_eq!(http_get(member.endpoint(), "/livez").await, "ok\n");
    assert!(
        http_get(member.endpoint(), "/metrics")
            .await
            .contains("state=\"disk\"")
    );
    let both = format!(
        "--endpoints={},{}",
        member.endpoint(),
        cluster.member(0).endpoint()
    );
    assert_eq!(
        run_ferrite(
            "etcdctl",
            &[&both, "--command-timeout=30s", "put", "key", "last"]
        )
        .stdout,
        "OK\n"
    );

    member.set_sync_time(Duration::ZERO);
    put_until_accepted(&client, "back").await;
    assert_eq!(get(&client, "key").await.as_deref(), Some("last"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_without_memory_for_more_entries_sends_its_clients_away_and_returns() {
    let builder = Cluster::builder()
        .members(3)
        .extra_args_at(1, &["--memory-limit-bytes=67108864"]);
    clients_are_sent_away(builder, 0.0, 20, 500_000).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn a_member_that_a_leader_of_etcd_leaves_behind_sends_its_clients_away_and_returns() {
    // After seven election timeouts the member answers no heartbeat of etcd.
    clients_are_sent_away(
        Cluster::builder().kinds(&[Etcd, Ferrite, Ferrite]),
        15.0,
        PUTS,
        1,
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn compacted_writes_that_wait_for_the_disk_raise_no_alarm() {
    let _turn = beside_others().await;
    let cluster = three_members(
        Cluster::builder()
            .members(3)
            .extra_args(&["--quota-backend-bytes=8000000"]),
    )
    .await;
    let (leader, value) = (cluster.client(0), "v".repeat(500_000));
    cluster.member(1).set_sync_time(Duration::MAX);
    for _ in 0..24 {
        let revision = put(&cluster.client(1), "key", &value).await;
        leader
            .kv()
            .compact(requests::physical_compaction(revision))
            .await
            .expect("a compaction");
    }
    cluster.member(1).set_sync_time(Duration::ZERO);
    for _ in 0..20 {
        put(&cluster.client(1), "key", "v").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs failpoints"]
async fn a_member_that_is_killed_during_its_first_sync_returns() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder().members(3).build();
    cluster.members()[..2].iter().for_each(|it| it.start());
    put_until_accepted(&cluster.client(0), "key").await;
    let member = cluster.member(2);
    member.start_once_in(&[("GOFAIL_FAILPOINTS", "walBeforeSync=pause")], &[]);
    member.await_log("The cluster has no disk to spare").await;
    member.kill9();
    member.start();
    cluster.member(0).kill9();
    put_until_accepted(&cluster.client(2), "after").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn etcd_can_force_a_killed_member_without_losing_its_last_write() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder().start().await;
    let member = cluster.member(0);
    member.await_log("cluster version is updated").await;
    put(&cluster.client(0), "key", "last").await;
    // The commit index is written at the next tick, which nothing reports.
    tokio::time::sleep(Duration::from_secs(2)).await;
    member.kill9();
    member.start_as_with(Etcd, &["--force-new-cluster"]);
    member.ready(WAIT_TIMEOUT).await;
    assert_eq!(
        get(&cluster.client(0), "key").await.as_deref(),
        Some("last")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_falls_behind_a_change_of_the_membership_answers_its_caller() {
    let _turn = beside_others().await;
    let cluster = three_members(
        Cluster::builder()
            .members(3)
            .extra_args_at(1, &["--strict-reconfig-check=false"]),
    )
    .await;
    let mut config =
        ferrite_testkit::ClientConfig::new(vec![cluster.member(1).endpoint().to_owned()]);
    config.call_timeout = Some(WAIT_TIMEOUT);
    let client = ferrite_testkit::Client::new(config).expect("a client");
    let (member, other) = (cluster.member(1), cluster.client(1));
    let request = tokio_stream::once(requests::watch("key", 0));
    let mut events = other
        .watch()
        .watch(request)
        .await
        .expect("a stream")
        .into_inner();
    member.set_sync_time(Duration::MAX);
    let url = format!(
        "http://127.0.0.1:{}",
        ferrite_testkit::Ports::take_until_exit()
    );
    let disk_returns = async {
        // The watch ends when the member closes the other connections.
        while let Ok(Some(_)) = events.message().await {}
        // The member looks for a wait to log only once a second.
        member.await_log("sends its clients to the others").await;
        member.set_sync_time(Duration::ZERO);
    };
    tokio::join!(
        calls::add_member(&client, requests::add_learner(url)),
        disk_returns
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn beside_a_hanging_disk_only_its_own_member_can_be_removed() {
    const UNHEALTHY: &str = "etcdserver: unhealthy cluster";
    let _turn = beside_others().await;
    let cluster = three_members(Cluster::builder().members(3)).await;
    let id = async |member| {
        let header = calls::status(&cluster.client(member)).await.header;
        header.expect("a header").member_id
    };
    let (leader, ids) = (
        patient(&cluster, 0),
        [id(0).await, id(1).await, id(2).await],
    );
    // etcd's own check refuses every change until the members have been connected for five seconds.
    let learner = eventually("a learner is added", WAIT_TIMEOUT, async || {
        let request = requests::add_learner(new_url());
        let added = leader.cluster().member_add(request).await.ok()?;
        added.into_inner().member
    })
    .await;
    calls::remove_member(&leader, learner.id).await;
    cluster.wait_healthy().await;

    cluster.member(2).set_sync_time(Duration::MAX);
    put(&leader, "before", "value").await;
    let refusal = calls::try_remove_member(&leader, ids[1]).await;
    assert_eq!(refusal.expect_err("a removal").message(), UNHEALTHY);
    let voter = pb::MemberAddRequest {
        is_learner: false,
        ..requests::add_learner(new_url())
    };
    let refusal = leader.cluster().member_add(voter).await;
    assert_eq!(refusal.expect_err("an addition").message(), UNHEALTHY);

    // A new leader has no acknowledgements at first.
    let (successor, target_id) = (patient(&cluster, 1), ids[1]);
    let moved = leader
        .maintenance()
        .move_leader(pb::MoveLeaderRequest { target_id })
        .await;
    moved.expect("a transfer");
    let refusal = calls::try_remove_member(&successor, ids[0]).await;
    assert_eq!(refusal.expect_err("a removal").message(), UNHEALTHY);
    calls::remove_member(&successor, ids[2]).await;
    put(&successor, "after", "value").await;
}
