//! Clients that make a member hold much for them: it stays within its memory limit, and shows who holds the most.

use std::time::Duration;

use ferrite_client::ferritepb::LoadRequest;
use ferrite_proto::v3lockpb::{LockRequest, UnlockRequest};
use ferrite_testkit::{Builder, Cluster, WAIT_TIMEOUT, calls, pb, requests, wait_until};
use pb::request_op::Request;
use prost::Message as _;

use super::fairness::patient;
use super::slow_readers::{Reader, TXN, WATCH, all_keys, fill, metric, put_of, watch};
use crate::beside_others;
use crate::support::wire::{self, HEADERS, WINDOW_UPDATE, Wire};

const LIMIT_BYTES: u64 = 128 << 20;

fn limited() -> Builder {
    Cluster::builder().extra_args(&[&format!("--memory-limit-bytes={LIMIT_BYTES}")])
}

/// The program's code does not count, because it is several times larger without optimisation.
fn assert_within_limit(cluster: &Cluster) {
    let member = cluster.member(0);
    let peak = member.peak_bytes() - (super::memory::status(member, "RssFile") << 10);
    eprintln!("{} MiB at most", peak >> 20);
    assert!(peak < LIMIT_BYTES, "{peak} bytes");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopped_watcher_of_one_key_in_large_transactions_is_counted_and_named() {
    let _turn = beside_others().await;
    let cluster = limited().start().await;
    let (member, client) = (cluster.member(0), cluster.client(0));
    let _stopped = Reader::open(member, WATCH, &[watch("small", "", 0, false)]).await;
    for round in 0..150 {
        let puts = [
            put_of("small".into(), 2_000),
            put_of("large".into(), 1_000_000),
        ];
        calls::txn(&client, requests::txn(puts)).await;
        if round == 3 {
            assert!(
                metric(member, "ferrite_memory_used_bytes{share=\"watch_queues\"}").await > 3e6
            );
            let load = client
                .insight()
                .load(LoadRequest::default())
                .await
                .expect("the load");
            let rows = load.get_ref().clients.iter().filter_map(|row| row.load);
            let largest = rows.max_by_key(|load| load.memory_bytes).expect("a client");
            assert!(
                largest.watchers == 1 && largest.memory_bytes > 3_000_000,
                "{largest:?}"
            );
        }
    }
    assert_within_limit(&cluster);
    assert_eq!(
        metric(member, "ferrite_memory_limit_bytes").await,
        LIMIT_BYTES as f64
    );
    assert!(metric(member, "ferrite_memory_used_bytes{share=\"key_index\"}").await > 0.0);
}

#[tokio::test(flavor = "multi_thread")]
async fn paused_streams_with_many_watchers_of_history_stay_within_the_limit() {
    let _turn = beside_others().await;
    let cluster = limited().start().await;
    let member = cluster.member(0);
    fill(&cluster.client(0), 1_000, 1_000).await;
    let mut streams = Vec::new();
    for _ in 0..200 {
        let mut stream = Reader::open(member, WATCH, &vec![watch("k", "l", 1, false); 100]).await;
        stream.allow(64 << 10).await;
        streams.push(stream);
    }
    wait_until("the streams hold half of the budget", async || {
        metric(member, "ferrite_memory_used_bytes{share=\"responses\"}").await > 8e6
    })
    .await;
    assert_within_limit(&cluster);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_with_many_long_ranges_holds_one_list_at_most() {
    let _turn = beside_others().await;
    let cluster = limited().start().await;
    fill(&cluster.client(0), 20_000, 1).await;
    for (sort_order, limit) in [(0, 0), (2, 0), (2, 19_999)] {
        let range = Request::RequestRange(pb::RangeRequest {
            sort_order,
            limit,
            ..all_keys()
        });
        let request = requests::txn(
            [put_of("other".into(), 1)]
                .into_iter()
                .chain(vec![range; 127]),
        );
        let mut reader = Reader::open(cluster.member(0), TXN, &[request]).await;
        reader.read(1_000_000).await;
    }
    assert_within_limit(&cluster);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deletion_of_many_watched_keys_and_its_replay_stay_within_the_limit() {
    const KEYS: usize = 200_000;
    let _turn = beside_others().await;
    let cluster = limited().start().await;
    let (member, client) = (cluster.member(0), patient(&cluster, 0));
    let revision = fill(&client, KEYS, 1).await;
    let watchers = (1..=200).map(|n| watch(&format!("k{n:05}"), "l", 0, false));
    let mut watchers = Reader::open(member, WATCH, &Vec::from_iter(watchers)).await;
    watchers.allow(64 << 10).await;
    wait_until("the watchers exist", async || {
        metric(member, "etcd_debugging_mvcc_watcher_total").await == 200.0
    })
    .await;
    let deleted = client
        .kv()
        .delete_range(requests::delete_range("k", "l"))
        .await;
    assert_eq!(deleted.expect("a deletion").get_ref().deleted, KEYS as i64);
    assert_within_limit(&cluster);

    member.kill9();
    member.start();
    member.ready(WAIT_TIMEOUT).await;
    let client = patient(&cluster, 0);
    // This waits for the commit of the deletion.
    let compacted = client
        .kv()
        .compact(requests::physical_compaction(revision))
        .await;
    compacted.expect("a compaction");
    assert_eq!(calls::range(&client, all_keys()).await.count, 0);
    assert_within_limit(&cluster);
}

/// Sends encoded messages in one call of `Txn`, and returns the text of its refusal.
async fn refusal_of(cluster: &Cluster, messages: &[&[u8]]) -> String {
    let mut wire = Wire::open(cluster.member(0).endpoint()).await;
    let mut frames = wire::frame(HEADERS, wire::END_HEADERS, 1, &wire::call(TXN, &[]));
    let body = Vec::from_iter(messages.iter().map(|it| wire::message(false, it))).concat();
    for part in body.chunks(16 << 10) {
        frames.extend(wire::frame(wire::DATA, 0, 1, part));
    }
    frames.extend(wire::frame(wire::DATA, wire::END_STREAM, 1, &[]));
    wire.next_of(WINDOW_UPDATE).await.expect("a window");
    wire.send(&frames).await;
    let mut headers = wire.next_of(HEADERS).await.expect("a response").headers;
    let text = headers.remove("grpc-message").expect("a refusal");
    text.replace("%20", " ")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_with_more_operations_than_fit_is_refused_before_it_is_decoded() {
    let _turn = beside_others().await;
    let cluster = limited().start().await;
    let client = patient(&cluster, 0);
    let field = |number, content: Vec<u8>| {
        let mut encoded = Vec::new();
        prost::encoding::bytes::encode(number, &content, &mut encoded);
        encoded
    };
    let operations = field(2, Vec::new()).repeat(1_000_000);
    let too_many = "etcdserver: too many operations in txn request";
    assert_eq!(refusal_of(&cluster, &[&operations]).await, too_many);
    refusal_of(&cluster, &[&[], &operations]).await;
    let comparisons = field(1, Vec::new()).repeat(1_000_000);
    let too_deep = (0..128).fold(comparisons, |inner, _| field(2, field(4, inner)));
    refusal_of(&cluster, &[&too_deep]).await;

    let many_urls = pb::MemberAddRequest {
        peer_urls: vec![String::new(); 30_000],
        is_learner: false,
    };
    let refusal = client.cluster().member_add(many_urls).await;
    let refusal = refusal.expect_err("too many URLs");
    assert_eq!(refusal.message(), "etcdserver: request is too large");

    let nested = |count, operation| requests::txn(vec![operation; count]);
    let reads = nested(40, Request::RequestRange(requests::get("k")));
    let reads = Request::RequestTxn(nested(40, Request::RequestTxn(reads)));
    let refusal = client.kv().txn(nested(12, reads.clone())).await;
    let refusal = refusal.expect_err("more than 18,432 operations");
    assert_eq!(refusal.message(), "etcdserver: request is too large");
    let response = calls::txn(&client, nested(11, reads)).await;
    assert_eq!(response.responses.len(), 11);
    assert_within_limit(&cluster);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_waiters_for_a_lock_leave_room_for_its_release() {
    /// They take 24 KiB each, and half of the share of requests.
    const WAITERS_MAX: usize = 192;
    let _turn = beside_others().await;
    let builder = Cluster::builder().extra_args(&["--memory-limit-bytes=33554432"]);
    let cluster = builder.start().await;
    let client = patient(&cluster, 0);
    let lock = |name: &'static str| {
        let (mut locks, name) = (client.lock(), name.into());
        async move { locks.lock(LockRequest { name, lease: 0 }).await }
    };
    let key = lock("busy").await.expect("a free lock").into_inner().key;
    let mut waiters = tokio::task::JoinSet::new();
    for _ in 0..WAITERS_MAX {
        waiters.spawn(lock("busy"));
    }
    wait_until("all of them wait", async || {
        metric(cluster.member(0), "etcd_debugging_mvcc_watcher_total").await == WAITERS_MAX as f64
    })
    .await;
    let queue = async || calls::range(&client, requests::range("busy/", "busy0")).await;
    let before = queue().await;
    let refusal = lock("busy").await.expect_err("one too many");
    assert_eq!(refusal.message(), "etcdserver: too many requests");
    assert_eq!(queue().await, before, "it has written nothing");

    lock("other").await.expect("a lock without a wait");
    let released = client.lock().unlock(UnlockRequest { key }).await;
    released.expect("a release");
    let next = waiters.join_next().await.expect("a waiter");
    next.expect("its task").expect("its turn");
}

#[tokio::test(flavor = "multi_thread")]
async fn floods_of_compressed_and_of_small_puts_stay_within_the_limit() {
    let _turn = beside_others().await;
    let cluster = limited().sync_time(Duration::from_millis(50)).start().await;
    let put_of = |bytes| requests::put("k", vec![0; bytes]);
    let compressed = wire::message(true, &wire::gzipped(&put_of(1_000_000).encode_to_vec()));
    let head = wire::call("/etcdserverpb.KV/Put", &[("grpc-encoding", "gzip")]);
    let mut flood = Wire::open(cluster.member(0).endpoint()).await;
    flood.next_of(WINDOW_UPDATE).await.expect("a window");
    for call in 0..200 {
        flood.begin(1 + 2 * call, &head, &compressed).await;
    }
    let mut codes = Vec::new();
    while codes.len() < 200 {
        let mut headers = flood.next_of(HEADERS).await.expect("a response").headers;
        codes.extend(headers.remove("grpc-status"));
    }
    assert!(codes.contains(&"0".to_owned()), "{codes:?}");

    let (clients, request) = ([(); 4].map(|()| cluster.client(0)), put_of(20_000));
    let puts = clients.iter().cycle().take(5_000).map(|client| {
        let (mut kv, request) = (client.kv(), request.clone());
        async move { kv.put(request).await.is_ok() }
    });
    let outcomes = puts.collect::<tokio::task::JoinSet<_>>().join_all().await;
    assert!(outcomes.contains(&true));
    assert_within_limit(&cluster);
}
