//! The reads and syncs of a database file hang, while the log is sound.

use ferrite_testkit::{
    Client, Cluster, Member, WAIT_TIMEOUT, calls, pb, put_until_accepted, requests, wait_until,
};
use tokio_stream::StreamExt as _;

use super::hanging_disk::three_members;
use crate::api::slow_apply::{next, renew};
use crate::{beside_others, get, http_get, put};

const STALLED: &str = "the disk of the database does not answer";
const SENDS_AWAY: &str = "sends its clients to the others";

fn cold_value() -> String {
    "c".repeat(3_000)
}

/// No member has the keys `cold0` to `cold9` in its cache. The first member leads.
async fn cold_cluster() -> Cluster {
    let cluster = stopped_cluster().await;
    cluster.start_all().await;
    cluster.move_leader(0).await;
    cluster
}

async fn stopped_cluster() -> Cluster {
    let builder = Cluster::builder().members(3).faulty_reads();
    let cluster = three_members(builder.extra_args(&["--memory-limit-bytes=134217728"])).await;
    for (prefix, number) in ["cold", "later"]
        .into_iter()
        .flat_map(|it| (0..10).map(move |n| (it, n)))
    {
        put(
            &cluster.client(0),
            &format!("{prefix}{number}"),
            &cold_value(),
        )
        .await;
    }
    cluster.wait_healthy().await;
    for member in cluster.members() {
        member.terminate().await;
    }
    cluster
}

fn hang(member: &Member) {
    let file = member.data_dir().join("member/snap/db");
    member.disk().hang_file(Some(&file)).expect("a file");
}

fn resume(member: &Member) {
    member.disk().hang_file(None).expect("a disk");
}

async fn watch(
    client: &Client,
    key: &'static str,
    start_revision: i64,
) -> tonic::Streaming<pb::WatchResponse> {
    let create = requests::create_watch(pb::WatchCreateRequest {
        key: key.into(),
        start_revision,
        prev_kv: true,
        ..Default::default()
    });
    let request = tokio_stream::iter([create]).chain(tokio_stream::pending());
    let mut events = client
        .watch()
        .watch(request)
        .await
        .expect("a stream")
        .into_inner();
    assert!(next(&mut events).await.created);
    events
}

/// Each member must read the value to apply this transaction.
fn compare_cold_value() -> pb::TxnRequest {
    requests::txn_if(
        vec![requests::value_equals("cold0", cold_value())],
        vec![requests::put_op("compared", "yes")],
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_that_need_no_device_pass_those_that_wait_for_it_on_the_same_connection() {
    let _turn = beside_others().await;
    let cluster = cold_cluster().await;
    let member = cluster.member(0);
    let client = calls::client_with_timeout(member.endpoint(), WAIT_TIMEOUT);
    let (lease, mut live) = (
        calls::grant(&client, 0, 600).await,
        watch(&client, "cold1", 0).await,
    );
    hang(member);
    let mut history = watch(&client, "cold2", 1).await;
    let replace = async {
        let request = pb::PutRequest {
            prev_kv: true,
            ..requests::put("cold1", "new")
        };
        client
            .kv()
            .put(request)
            .await
            .expect("a put")
            .into_inner()
            .prev_kv
    };
    let stream = async {
        let chunks = client.kv().range_stream(requests::get("cold3")).await;
        chunks
            .ok()?
            .into_inner()
            .next()
            .await?
            .ok()?
            .range_response?
            .kvs
            .pop()
    };
    let sorted = pb::RangeRequest {
        sort_target: pb::range_request::SortTarget::Value.into(),
        ..requests::range("cold4", "cold7")
    };
    let compare = requests::txn_if(compare_cold_value().compare, Vec::new());
    let others = async {
        wait_until("seven calls wait", async || {
            member.disk().hanging_calls() >= 7
        })
        .await;
        put(&client, "key", "warm").await;
        assert_eq!(get(&client, "key").await.as_deref(), Some("warm"));
        assert_eq!(renew(&client, lease).await.expect("a renewal"), 600);
        assert!(calls::status(&client).await.errors.is_empty());
        assert_eq!(http_get(member.endpoint(), "/livez").await, "ok\n");
        resume(member);
    };
    let (replaced, streamed, mut sorted, compared, read, ()) = tokio::join!(
        replace,
        stream,
        calls::range(&client, sorted),
        calls::txn(&client, compare),
        get(&client, "cold8"),
        others
    );
    assert!(compared.succeeded && read == Some(cold_value()));
    let (live, history) = (
        next(&mut live).await.events.remove(0),
        next(&mut history).await.events.remove(0),
    );
    for pair in [
        replaced,
        streamed,
        sorted.kvs.pop(),
        live.prev_kv,
        history.kv,
    ] {
        assert_eq!(pair.expect("a pair").value, cold_value());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_cannot_read_for_an_entry_hands_over_and_sends_its_clients_away() {
    let _turn = beside_others().await;
    let cluster = cold_cluster().await;
    let (member, other) = (cluster.member(0), cluster.client(1));
    hang(member);
    assert!(calls::txn(&other, compare_cold_value()).await.succeeded);
    member.await_log(SENDS_AWAY).await;
    resume(member);
    put_until_accepted(&cluster.client(0), "back").await;
    assert_eq!(
        get(&cluster.client(0), "compared").await.as_deref(),
        Some("yes")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_that_cannot_commit_takes_no_more_entries_and_returns() {
    let _turn = beside_others().await;
    let cluster = cold_cluster().await;
    let (member, leader, value) = (cluster.member(1), cluster.client(0), "v".repeat(1_000_000));
    hang(member);
    for _ in 0..40 {
        put(&leader, "key", &value).await;
    }
    member.await_log(SENDS_AWAY).await;
    let before = member.resident_bytes();
    for _ in 0..60 {
        put(&leader, "key", &value).await;
    }
    assert!(member.resident_bytes() < before + 40_000_000);
    resume(member);
    let last = put_until_accepted(&cluster.client(1), "back").await;
    cluster.wait_healthy().await;
    cluster.hash_kv_all(last).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn members_whose_databases_all_hang_keep_their_leader_and_their_clients() {
    let _turn = beside_others().await;
    let cluster = cold_cluster().await;
    let (before, client) = (cluster.leader_and_term().await, cluster.client(1));
    let mut events = watch(&client, "compared", 0).await;
    cluster.members().iter().for_each(hang);
    let patient = calls::client_with_timeout(cluster.member(0).endpoint(), WAIT_TIMEOUT);
    assert!(patient.kv().txn(compare_cold_value()).await.is_err());
    for member in cluster.members() {
        member.await_log(STALLED).await;
    }
    cluster.members().iter().for_each(resume);
    assert_eq!(next(&mut events).await.events.len(), 1);
    assert_eq!(cluster.leader_and_term().await, before);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_the_quorum_needs_goes_on_storing_entries() {
    let _turn = beside_others().await;
    let cluster = cold_cluster().await;
    let (member, other, value) = (cluster.member(0), cluster.client(1), "v".repeat(1_000_000));
    cluster.member(2).kill9();
    hang(member);
    calls::txn(&other, compare_cold_value()).await;
    wait_until("the sound member leads", async || {
        cluster.leader().await == 1
    })
    .await;
    for _ in 0..40 {
        put(&other, "key", &value).await;
    }
    // This takes the request timeout, in which a spare member would have stood aside.
    let patient = calls::client_with_timeout(member.endpoint(), WAIT_TIMEOUT);
    assert!(patient.kv().put(requests::put("key", "v")).await.is_err());
    put(&other, "key", &value).await;
    assert!(!member.log_contains(SENDS_AWAY));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_stream_that_waits_for_the_device_ends_so_that_its_client_can_move() {
    let _turn = beside_others().await;
    let cluster = cold_cluster().await;
    let client = calls::client_with_timeout(cluster.member(1).endpoint(), WAIT_TIMEOUT);
    hang(cluster.member(1));
    let streams = [
        watch(&client, "cold1", 0).await,
        watch(&client, "cold2", 1).await,
    ];
    put(&client, "cold1", "new").await;
    for mut events in streams {
        let end = tokio::time::timeout(WAIT_TIMEOUT, events.message()).await;
        let status = end.expect("the stream ends").expect_err("no event");
        assert_eq!(status.code(), tonic::Code::Unavailable, "{status}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_previous_value_outlasts_a_compaction_during_its_read() {
    let _turn = beside_others().await;
    let cluster = cold_cluster().await;
    let (member, client) = (cluster.member(1), cluster.client(1));
    let mut events = watch(&client, "cold1", 0).await;
    hang(member);
    let revision = put(&client, "cold1", "new").await;
    wait_until("the stream waits", async || {
        member.disk().hanging_calls() > 0
    })
    .await;
    client
        .kv()
        .compact(requests::compaction(revision))
        .await
        .expect("a compaction");
    resume(member);
    let previous = next(&mut events).await.events.remove(0).prev_kv;
    assert_eq!(previous.expect("a pair").value, cold_value());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slower_third_member_does_not_keep_the_clients_at_the_stalled_one() {
    let _turn = beside_others().await;
    let cluster = cold_cluster().await;
    let (member, leader) = (cluster.member(1), cluster.client(0));
    cluster
        .member(2)
        .set_sync_time(std::time::Duration::from_millis(500));
    hang(member);
    calls::txn(&leader, compare_cold_value()).await;
    wait_until(SENDS_AWAY, async || {
        put(&leader, "key", "v").await;
        member.log_contains(SENDS_AWAY)
    })
    .await;
}
