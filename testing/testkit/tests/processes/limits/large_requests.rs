//! Requests with very large amounts of data or very many items. The server must serve them within a memory limit
//! that each test states, while the small puts of another client succeed. The tests print how long the puts take;
//! the benchmark `beside` measures it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use ferrite_testkit::calls::client_with_timeout;
use ferrite_testkit::{Client, Cluster, WAIT_TIMEOUT, calls, eventually, pb, requests};
use tokio::task::JoinHandle;
use tokio_stream::wrappers::UnboundedReceiverStream;

use crate::beside_others;

const MIB: u64 = 1 << 20;
/// A client without a short timeout, because large requests take long on a busy machine.
fn patient(cluster: &Cluster) -> Client {
    client_with_timeout(cluster.member(0).endpoint(), WAIT_TIMEOUT * 2)
}

/// Another client, and the member's memory, observed during large requests.
struct Beside {
    stop: Arc<AtomicBool>,
    puts: JoinHandle<Vec<Duration>>,
    most: Arc<AtomicU64>,
    before: u64,
}

impl Beside {
    fn start(cluster: &Arc<Cluster>) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let before = cluster.member(0).resident_bytes();
        let most = Arc::new(AtomicU64::new(before));
        let client = patient(cluster);
        let (stopped, cluster, peak) = (Arc::clone(&stop), Arc::clone(cluster), Arc::clone(&most));
        let puts = tokio::spawn(async move {
            let mut took = Vec::new();
            while !stopped.load(Ordering::Relaxed) {
                let start = Instant::now();
                crate::put(&client, "small", "v").await;
                took.push(start.elapsed());
                peak.fetch_max(cluster.member(0).resident_bytes(), Ordering::Relaxed);
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            took
        });
        Beside {
            stop,
            puts,
            most,
            before,
        }
    }

    /// Stops the observation and asserts that the member's memory grew by at most this many bytes.
    async fn stop(self, what: &str, growth_max: u64) {
        self.stop.store(true, Ordering::Relaxed);
        let mut took = self.puts.await.expect("small puts succeed");
        took.sort();
        let longest = took.last().copied().unwrap_or_default();
        let p99 = took.get(took.len() * 99 / 100).copied().unwrap_or_default();
        let growth = self.most.load(Ordering::Relaxed) - self.before;
        eprintln!(
            "{what}: {} MiB more at most; {} small puts beside it, p99 {p99:?}, longest {longest:?}",
            growth / MIB,
            took.len()
        );
        assert!(growth <= growth_max, "{what}: {growth} bytes more");
    }
}

fn put_op(key: String, value: Vec<u8>, lease: i64) -> pb::RequestOp {
    requests::op(pb::request_op::Request::RequestPut(requests::leased_put(
        key, value, lease,
    )))
}

async fn txn(client: &Client, success: Vec<pb::RequestOp>) -> Result<(), tonic::Status> {
    let txn = requests::txn_of_ops(success);
    client.kv().txn(txn).await.map(drop)
}

fn prefix(text: &str) -> pb::RangeRequest {
    let mut end = text.as_bytes().to_vec();
    *end.last_mut().expect("a prefix") += 1;
    requests::range(text, end)
}

async fn count(client: &Client, text: &str) -> i64 {
    let request = pb::RangeRequest {
        count_only: true,
        ..prefix(text)
    };
    calls::range(client, request).await.count
}

#[tokio::test(flavor = "multi_thread")]
async fn ten_thousand_leases_expire_together_within_the_memory_limit() {
    const LEASES: u64 = 10_000;
    const GRANTERS: u64 = 50;
    let _turn = beside_others().await;
    let cluster = Arc::new(Cluster::builder().start().await);
    let client = patient(&cluster);
    // Measures how long this machine needs to grant all leases and attach a key to each.
    let trial = Instant::now();
    for _ in 0..100 {
        calls::grant(&client, 0, 1_000).await;
    }
    let ends = Instant::now() + trial.elapsed() * 10 + Duration::from_secs(4);
    let granters: Vec<_> = (0..GRANTERS)
        .map(|granter| {
            let client = patient(&cluster);
            tokio::spawn(async move {
                for n in (granter..LEASES).step_by(usize::try_from(GRANTERS).unwrap()) {
                    let left = ends.saturating_duration_since(Instant::now());
                    calls::grant(
                        &client,
                        i64::try_from(n).unwrap() + 1,
                        i64::try_from(left.as_secs()).unwrap().max(2),
                    )
                    .await;
                }
            })
        })
        .collect();
    for granter in granters {
        granter.await.expect("a granter");
    }
    let mut kept = 0;
    for first in (0..LEASES).step_by(100) {
        let ops = (first..first + 100)
            .map(|n| {
                put_op(
                    format!("leased/{n:05}"),
                    vec![0; 16],
                    i64::try_from(n).unwrap() + 1,
                )
            })
            .collect();
        // On a slow machine a lease of the batch may have expired; then none of its keys is written.
        kept += u32::from(txn(&client, ops).await.is_ok());
    }
    let beside = Beside::start(&cluster);
    let leases = async || {
        let request = pb::LeaseLeasesRequest {};
        let answer = client.lease().lease_leases(request).await.expect("leases");
        answer.into_inner().leases.len()
    };
    eventually(
        "all leases are over but those of the trial",
        WAIT_TIMEOUT * 4,
        async || (leases().await == 100).then_some(()),
    )
    .await;
    let late = Instant::now().saturating_duration_since(ends);
    beside.stop("10000 leases", 64 * MIB).await;
    assert_eq!(
        count(&client, "leased/").await,
        0,
        "keys go with their leases"
    );
    eprintln!("{kept} of 100 batches of keys; the last lease was gone {late:?} after its end");
}

#[tokio::test(flavor = "multi_thread")]
async fn ten_thousand_watchers_of_one_prefix_stay_within_the_memory_limit() {
    const STREAMS: usize = 20;
    const WATCHERS_EACH: usize = 500;
    const PUTS: usize = 10;
    let _turn = beside_others().await;
    let cluster = Arc::new(Cluster::builder().start().await);
    let beside = Beside::start(&cluster);
    let mut watching = Vec::new();
    for _ in 0..STREAMS {
        let client = patient(&cluster);
        let (requests, receiver) = tokio::sync::mpsc::unbounded_channel();
        for _ in 0..WATCHERS_EACH {
            let range = prefix("many/");
            let create = pb::WatchCreateRequest {
                key: range.key,
                range_end: range.range_end,
                ..Default::default()
            };
            requests
                .send(requests::create_watch(create))
                .expect("the other end is here");
        }
        let stream = client
            .watch()
            .watch(UnboundedReceiverStream::new(receiver))
            .await;
        let mut stream = stream.expect("a stream").into_inner();
        let mut created = 0;
        while created < WATCHERS_EACH {
            let response = stream
                .message()
                .await
                .expect("a response")
                .expect("another");
            created += usize::from(response.created && !response.canceled);
        }
        watching.push((requests, stream));
    }
    let followers: Vec<_> = watching
        .into_iter()
        .map(|(requests, mut stream)| {
            tokio::spawn(async move {
                let mut seen = vec![0; WATCHERS_EACH];
                for _ in 0..WATCHERS_EACH * PUTS {
                    let response = stream
                        .message()
                        .await
                        .expect("a response")
                        .expect("another");
                    let [event] = &response.events[..] else {
                        panic!("one event at a time: {response:?}");
                    };
                    let watcher =
                        usize::try_from(response.watch_id).expect("a watcher of this test");
                    let value = event.kv.clone().expect("a key").value;
                    assert_eq!(value, seen[watcher].to_string(), "each in its turn");
                    seen[watcher] += 1;
                }
                drop(requests);
                seen
            })
        })
        .collect();
    let client = patient(&cluster);
    for n in 0..PUTS {
        crate::put(&client, &format!("many/{n}"), &n.to_string()).await;
    }
    for follower in followers {
        let seen = tokio::time::timeout(WAIT_TIMEOUT * 2, follower).await;
        let seen = seen.expect("every event in time").expect("a follower");
        assert!(seen.iter().all(|puts| *puts == PUTS));
    }
    beside.stop("10000 watchers", 128 * MIB).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_range_of_a_hundred_thousand_keys_stays_within_the_memory_limit() {
    const KEYS: usize = 100_000;
    const READERS: usize = 4;
    let _turn = beside_others().await;
    let cluster = Arc::new(Cluster::builder().start().await);
    let loaders: Vec<_> = (0..10)
        .map(|loader| {
            let client = patient(&cluster);
            tokio::spawn(async move {
                for first in (loader * KEYS / 10..(loader + 1) * KEYS / 10).step_by(100) {
                    let ops = (first..first + 100)
                        .map(|n| put_op(format!("all/{n:06}"), vec![b'v'; 64], 0))
                        .collect();
                    txn(&client, ops).await.expect("a transaction");
                }
            })
        })
        .collect();
    for loader in loaders {
        loader.await.expect("a loader");
    }
    let beside = Beside::start(&cluster);
    let readers: Vec<_> = (0..READERS)
        .map(|reader| {
            let client = patient(&cluster);
            tokio::spawn(async move {
                let mut pairs = 0;
                if reader % 2 == 0 {
                    let answer = client.kv().range(prefix("all/")).await.expect("a range");
                    pairs += answer.into_inner().kvs.len();
                } else {
                    let stream = client.kv().range_stream(prefix("all/")).await;
                    let mut stream = stream.expect("a stream").into_inner();
                    while let Some(piece) = stream.message().await.expect("a piece") {
                        pairs += piece.range_response.map_or(0, |piece| piece.kvs.len());
                    }
                }
                pairs
            })
        })
        .collect();
    for reader in readers {
        assert_eq!(reader.await.expect("a reader"), KEYS);
    }
    // Each answer has about ten megabytes, as pairs and in encoded form, for two readers at once.
    beside.stop("ranges of 100000 keys", 160 * MIB).await;

    // The member filters and sorts all keys before it applies the limit.
    let last = pb::RangeRequest {
        sort_order: pb::range_request::SortOrder::Descend as i32,
        min_mod_revision: 1,
        limit: 2,
        ..prefix("all/")
    };
    let sorted = patient(&cluster).kv().range(last).await;
    let sorted = sorted.expect("a sorted range").into_inner();
    let keys: Vec<_> = sorted.kvs.iter().map(|pair| &pair.key[..]).collect();
    assert_eq!(keys, [b"all/099999", b"all/099998"]);
    assert_eq!((sorted.more, sorted.count), (true, 100_000));
}

#[tokio::test(flavor = "multi_thread")]
async fn maximum_size_transactions_and_values_stay_within_the_memory_limit() {
    const OPS_MAX: usize = 128;
    const REQUEST_BYTES_MAX: usize = 1_572_864;
    const ROUNDS: usize = 20;
    let _turn = beside_others().await;
    let cluster = Arc::new(Cluster::builder().start().await);
    let client = patient(&cluster);
    let beside = Beside::start(&cluster);
    for round in 0..ROUNDS {
        let ops = |count: usize, bytes: usize| -> Vec<pb::RequestOp> {
            (0..count)
                .map(|n| put_op(format!("txn/{n:03}"), vec![round as u8; bytes], 0))
                .collect()
        };
        txn(&client, ops(OPS_MAX, REQUEST_BYTES_MAX / OPS_MAX - 64))
            .await
            .expect("128 operations and a megabyte and a half");
        let status = txn(&client, ops(OPS_MAX + 1, 1)).await.unwrap_err();
        assert_eq!(
            status.message(),
            "etcdserver: too many operations in txn request"
        );
        let put = |bytes: usize| requests::put("value", vec![round as u8; bytes]);
        // Leaves room for the key and the framing of the request.
        let most = REQUEST_BYTES_MAX - 64;
        client.kv().put(put(most)).await.expect("the largest value");
        let request = requests::get("value");
        let found = calls::range(&client, request).await.kvs;
        assert!(found[0].value == vec![round as u8; most]);
        let status = client.kv().put(put(REQUEST_BYTES_MAX)).await.unwrap_err();
        assert_eq!(status.message(), "etcdserver: request is too large");
    }
    assert_eq!(
        count(&client, "txn/").await,
        i64::try_from(OPS_MAX).unwrap()
    );
    // Sixty megabytes were written, and the newest log entries stay in memory.
    beside.stop("requests at their limits", 256 * MIB).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_that_keeps_more_values_than_fit_into_the_memory_is_refused() {
    let _turn = beside_others().await;
    // 9/64 of this limit are 9 MiB.
    let builder = Cluster::builder().extra_args(&["--memory-limit-bytes=67108864"]);
    let cluster = builder.start().await;
    let client = patient(&cluster);
    let mut keeping = Vec::new();
    for number in 0..7 {
        let key = format!("k{number}");
        crate::put(&client, &key, &"v".repeat(1_500_000)).await;
        keeping.push(requests::op(pb::request_op::Request::RequestPut(
            pb::PutRequest {
                ignore_value: true,
                ..requests::put(key, "")
            },
        )));
    }
    let refusal = txn(&client, keeping.clone()).await.expect_err("10 MiB");
    assert_eq!(refusal.message(), "etcdserver: request is too large");
    let fewer = keeping[1..].to_vec();
    txn(&client, fewer).await.expect("less than 9 MiB");

    // That refusal would tell a stranger about the lengths of the values.
    crate::security::auth::switch_on(&client).await;
    let refusal = txn(&client, keeping).await.expect_err("no login");
    assert_eq!(refusal.message(), "etcdserver: user name is empty");
}

/// A start reads all entries after the newest `.snap` file into memory.
#[tokio::test(flavor = "multi_thread")]
async fn large_entries_that_change_nothing_get_a_snap_file_also_across_restarts() {
    let _turn = beside_others().await;
    // With this limit, a file is due after 8 MiB of entries.
    let builder = Cluster::builder().extra_args(&["--memory-limit-bytes=67108864"]);
    let cluster = builder.start().await;
    let member = cluster.member(0);
    for _ in 0..3 {
        member.terminate().await;
        cluster.start_all().await;
        cluster.wait_healthy().await;
        for _ in 0..3 {
            let put = requests::leased_put("key", vec![1; 1_000_000], 7);
            let refusal = patient(&cluster).kv().put(put).await.expect_err("no lease");
            assert_eq!(refusal.message(), "etcdserver: requested lease not found");
        }
    }
    member.await_log("saved snapshot to disk").await;
}
