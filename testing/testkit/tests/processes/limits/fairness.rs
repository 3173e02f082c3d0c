//! One connection floods a member with writes. The tests check order and shares, not time.

use std::time::Duration;

use ferrite_testkit::calls::client_with_timeout;
use ferrite_testkit::{
    Client, Cluster, WAIT_TIMEOUT, eventually, pb, requests, sample_value, wait_until,
};
use tokio::task::JoinSet;
use tonic::{Code, Status};

use crate::api::errors::wire::Connection;
use crate::api::slow_apply::before_entries;
use crate::replication::lagging_stages::with_failpoints;
use crate::{beside_others, http_get, put};

const MIB: usize = 1 << 20;
/// Gives the requests of a member 25 seconds, for large writes on a busy machine. Their time limit grows with the election timeout.
pub const LONG_REQUESTS: &str = "--election-timeout=10000";

/// Returns a sample of a member's metrics; 0 if it is absent.
pub async fn sample(cluster: &Cluster, index: usize, name: &str) -> f64 {
    let page = http_get(cluster.member(index).endpoint(), "/metrics").await;
    sample_value(&page, name).unwrap_or(0.0)
}

/// Returns a client with its own connection, whose calls wait long enough for a loaded machine.
pub fn patient(cluster: &Cluster, index: usize) -> Client {
    client_with_timeout(cluster.member(index).endpoint(), WAIT_TIMEOUT)
}

/// Starts `count` puts at once. Each returns its revision.
fn flood(client: &Client, count: usize, bytes: usize) -> JoinSet<Result<i64, Status>> {
    let value = bytes::Bytes::from(vec![b'v'; bytes]);
    let puts = (0..count).map(|_| {
        let (mut kv, value) = (client.kv(), value.clone());
        async move {
            let request = pb::PutRequest {
                key: "flood".into(),
                value,
                ..Default::default()
            };
            let header = kv.put(request).await?.into_inner().header;
            Ok(header.expect("a header").revision)
        }
    });
    puts.collect()
}

async fn wait_until_waiting(cluster: &Cluster, index: usize, bytes: usize) {
    wait_until("the flood waits", async || {
        let waiting = sample(cluster, index, "ferrite_pacing_waiting_bytes").await;
        waiting >= bytes as f64
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs failpoints"]
async fn a_write_overtakes_a_flood_on_a_follower_and_none_is_refused() {
    let _turn = beside_others().await;
    let follower = 2;
    let builder = with_failpoints(3).election_ms(3_000);
    let cluster = builder
        .extra_args_at(follower, &[LONG_REQUESTS])
        .start()
        .await;
    cluster.move_leader(0).await;
    let (flooding, other) = (patient(&cluster, follower), patient(&cluster, follower));
    put(&other, "before", "v").await;
    // Nothing leaves raft meanwhile.
    before_entries(&cluster, follower, "pause").await;
    let puts = flood(&flooding, 48, MIB);
    wait_until_waiting(&cluster, follower, 32 * MIB).await;
    let in_raft = sample(&cluster, follower, "ferrite_pacing_in_raft_bytes").await;
    assert!(in_raft <= (17 * MIB) as f64, "{in_raft} bytes in raft");
    let late = flood(&other, 1, 100);
    before_entries(&cluster, follower, "off").await;
    let late = late.join_all().await.remove(0).expect("the late write");
    let revisions = puts.join_all().await.into_iter();
    let revisions: Vec<i64> = revisions.map(|put| put.expect("it waits")).collect();
    let overtaken = revisions.iter().filter(|at| **at > late).count();
    assert!(overtaken >= 16, "it overtook {overtaken} writes");
    assert!(sample(&cluster, follower, "ferrite_pacing_waits_total").await >= 32.0);
}

/// Puts with a deadline that only the member knows, so that its status arrives.
async fn put_within(connection: Connection, bytes: usize, timeout: Option<&str>) -> (Code, String) {
    let request = requests::put("timed", vec![b'v'; bytes]);
    let (code, text) = connection
        .call(
            "/etcdserverpb.KV/Put",
            "application/grpc",
            timeout,
            &request,
        )
        .await
        .status;
    (code.cast_signed().into(), text)
}

#[tokio::test]
async fn a_write_whose_deadline_has_passed_is_not_proposed() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder().start().await;
    let connection = Connection::open(cluster.member(0).endpoint()).await;
    for _ in 0..20 {
        assert_ne!(
            put_within(connection.clone(), 0, Some("1n")).await.0,
            Code::Ok
        );
    }
    put(&cluster.client(0), "after", "v").await;
    assert_eq!(crate::get(&cluster.client(0), "timed").await, None);
}

#[tokio::test]
async fn a_read_whose_deadline_has_passed_is_not_executed() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder().start().await;
    let connection = Connection::open(cluster.member(0).endpoint()).await;
    let ranges = || sample(&cluster, 0, "etcd_mvcc_range_total");
    let before = ranges().await;
    let request = requests::get("k");
    for timeout in [Some("1n"); 20].into_iter().chain([None]) {
        connection
            .clone()
            .call(
                "/etcdserverpb.KV/Range",
                "application/grpc",
                timeout,
                &request,
            )
            .await;
    }
    assert_eq!(ranges().await - before, 1.0);
}

#[tokio::test(flavor = "multi_thread")]
async fn twice_the_capacity_is_refused_early_and_the_rest_is_answered() {
    // The client must send 20 MB a second.
    let _turn = crate::measuring().await;
    let builder = Cluster::builder()
        .election_ms(5_000)
        .variable("GOFAIL_FAILPOINTS", "beforeApplyOneEntryNormal=sleep(50)");
    let cluster = builder.start().await;
    let (client, mut puts) = (patient(&cluster, 0), JoinSet::new());
    let (mut answered, mut refused) = (0, 0);
    let (mut started, mut room) = (0_usize, 1);
    loop {
        for _ in started..room {
            let put = flood(&client, 1, MIB / 2).join_all();
            puts.spawn(async move { put.await.remove(0) });
        }
        started = room;
        match puts.join_next().await.map(|it| it.expect("no panic")) {
            Some(Ok(_)) => {
                answered += 1;
                // Two new puts for each answer are twice the capacity.
                room += if refused == 0 { 2 } else { 0 };
            }
            Some(Err(status)) => {
                assert_eq!(status.message(), "etcdserver: too many requests");
                refused += 1;
            }
            None => break,
        }
    }
    // The queue had grown by one put for each answer. Few of its puts were near their deadline.
    assert!(
        refused > answered / 2,
        "{refused} refused, {answered} answered"
    );
    let last = flood(&client, 1, 1).join_all().await.remove(0);
    assert_eq!(
        last.expect("the overload is over") as usize,
        answered + 2,
        "only the answered puts have taken effect"
    );
}

#[tokio::test]
#[ignore = "needs failpoints"]
async fn a_write_that_would_wait_too_long_is_refused() {
    let _turn = beside_others().await;
    let builder = with_failpoints(1).sync_time(Duration::from_millis(200));
    let cluster = builder.extra_args(&[LONG_REQUESTS]).start().await;
    let connection = Connection::open(cluster.member(0).endpoint()).await;
    // The member learns how long a commit takes.
    put_within(connection.clone(), 0, None).await;
    eventually("a write is refused", WAIT_TIMEOUT, async || {
        // Nothing leaves raft meanwhile, so the flood backs up however slowly it arrives.
        before_entries(&cluster, 0, "pause").await;
        let puts: JoinSet<_> = (0..48)
            .map(|_| put_within(connection.clone(), MIB, None))
            .collect();
        wait_until_waiting(&cluster, 0, 12 * MIB).await;
        // However long the wait is, it ends less than one commit before one of these timeouts.
        let hasty: JoinSet<_> = (1..400)
            .map(|step| {
                let (connection, timeout) = (connection.clone(), format!("{}m", 50 * step));
                async move { put_within(connection, 0, Some(&timeout)).await.1 }
            })
            .collect();
        before_entries(&cluster, 0, "off").await;
        for (code, text) in puts.join_all().await {
            assert_eq!(code, Code::Ok, "a write without a deadline waits: {text}");
        }
        hasty
            .join_all()
            .await
            .into_iter()
            .find(|it| it == "etcdserver: too many requests")
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_window_grows_on_a_slow_disk_beside_a_light_writer() {
    let _turn = beside_others().await;
    let builder = Cluster::builder().sync_time(Duration::from_millis(100));
    let cluster = builder.election_ms(3_000).start().await;
    let (heavy, light) = (patient(&cluster, 0), patient(&cluster, 0));
    let waits = async || sample(&cluster, 0, "ferrite_pacing_waits_total").await as u64;
    wait_until("no write of a round waits", async || {
        let before = waits().await;
        put(&light, "light", "v").await;
        for put in flood(&heavy, 4, 300_000).join_all().await {
            put.expect("a heavy write");
        }
        waits().await == before
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs failpoints"]
async fn a_health_check_overtakes_a_flood_on_its_own_connection() {
    let _turn = beside_others().await;
    let builder = with_failpoints(1).sync_time(Duration::from_millis(1));
    let cluster = builder.extra_args(&[LONG_REQUESTS]).start().await;
    let client = patient(&cluster, 0);
    // Nothing leaves raft meanwhile, so the flood backs up however slowly it arrives.
    before_entries(&cluster, 0, "pause").await;
    let puts = flood(&client, 80, MIB);
    wait_until_waiting(&cluster, 0, 56 * MIB).await;
    cluster.member(0).set_sync_time(Duration::from_millis(700));
    before_entries(&cluster, 0, "off").await;
    let alarms = client
        .maintenance()
        .alarm(pb::AlarmRequest::default())
        .await;
    let checked = alarms.expect("the alarms").into_inner().header;
    cluster.member(0).set_sync_time(Duration::ZERO);
    let checked = checked.expect("a header").revision;
    let revisions = puts.join_all().await.into_iter();
    let last = revisions.map(|put| put.expect("it waits")).max();
    assert!(Some(checked) < last, "{checked} and {last:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_that_wait_stay_within_their_share_of_the_memory_limit() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder()
        .sync_time(Duration::from_millis(1))
        .extra_args(&["--memory-limit-bytes", &(64 * MIB).to_string()])
        .start()
        .await;
    cluster.member(0).set_sync_time(Duration::from_secs(2));
    let mut puts = flood(&patient(&cluster, 0), 80, MIB);
    let refused = loop {
        let put = puts.join_next().await.expect("a refusal");
        if let Err(status) = put.expect("no panic") {
            break status;
        }
    };
    assert_eq!(refused.message(), "etcdserver: too many requests");
    let waiting = sample(&cluster, 0, "ferrite_pacing_waiting_bytes").await;
    assert!(waiting <= (16 * MIB) as f64, "{waiting} bytes wait");
    cluster.member(0).set_sync_time(Duration::ZERO);
    put(&patient(&cluster, 0), "other", "v").await;
    assert!(sample(&cluster, 0, "ferrite_pacing_refusals_total").await >= 1.0);
}
