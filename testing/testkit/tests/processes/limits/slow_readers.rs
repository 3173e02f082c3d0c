//! Clients that read slowly or not at all delay no other client and no compaction.

use std::time::Duration;

use ferrite_testkit::{Client, Cluster, Member, calls, pb, requests, sample_value, wait_until};
use prost::Message;
use tokio::net::TcpStream;

use crate::support::wire::{self, DATA, SETTINGS, WINDOW_UPDATE, Wire, call, frame};
use crate::{beside_others, http_get, put};

pub const WATCH: &str = "/etcdserverpb.Watch/Watch";
const RESPONSES: &str = "ferrite_memory_used_bytes{share=\"responses\"}";
pub const TXN: &str = "/etcdserverpb.KV/Txn";

/// A connection with one call, whose response arrives only as far as the test allows.
pub struct Reader(pub Wire<TcpStream>);

impl Reader {
    /// Sends the messages, and returns when the first bytes of the response have arrived.
    pub async fn open(member: &Member, path: &str, messages: &[impl Message]) -> Self {
        let mut wire = Wire::open(member.endpoint()).await;
        let body = messages
            .iter()
            .flat_map(|it| wire::message(false, &it.encode_to_vec()));
        // The window of a stream begins with one byte.
        wire.send(&frame(SETTINGS, 0, 0, &[0, 4, 0, 0, 0, 1])).await;
        wire.begin(1, &call(path, &[]), &body.collect::<Vec<u8>>())
            .await;
        wire.next_of(DATA).await.expect("a response");
        Reader(wire)
    }

    /// Lets the member send this many more bytes. Returns whether the connection is open.
    pub async fn allow(&mut self, bytes: u32) -> bool {
        let updates = [0, 1].map(|stream| frame(WINDOW_UPDATE, 0, stream, &bytes.to_be_bytes()));
        self.0.send(&updates.concat()).await
    }

    /// Receives this many bytes of the response.
    pub async fn read(&mut self, bytes: usize) -> Vec<u8> {
        self.allow(bytes.try_into().expect("a window")).await;
        let mut received = Vec::new();
        while received.len() < bytes {
            received.extend(self.0.next_of(DATA).await.expect("more data").payload);
        }
        received
    }
}

pub fn watch(key: &str, range_end: &str, start_revision: i64, prev_kv: bool) -> pb::WatchRequest {
    let create = pb::WatchCreateRequest {
        prev_kv,
        ..requests::watcher(key, range_end, start_revision)
    };
    requests::create_watch(create)
}

/// The range of the keys that begin with `k`.
pub fn all_keys() -> pb::RangeRequest {
    requests::range("k", "l")
}

pub fn put_of(key: String, bytes: usize) -> pb::request_op::Request {
    pb::request_op::Request::RequestPut(requests::put(key, vec![b'v'; bytes]))
}

/// Puts keys that begin with `k`, at most 100 in a transaction. Returns the revision.
pub async fn fill(client: &Client, keys: usize, value_bytes: usize) -> i64 {
    let (each, mut revision) = ((1_000_000 / value_bytes).clamp(1, 100), 0);
    for first in (0..keys).step_by(each) {
        let puts = (first..keys.min(first + each)).map(|n| put_of(format!("k{n:05}"), value_bytes));
        let response = client.kv().txn(requests::txn(puts)).await.expect("puts");
        revision = response.into_inner().header.expect("a header").revision;
    }
    revision
}

/// Returns the value of the sample with this name and these labels.
pub async fn metric(member: &Member, sample: &str) -> f64 {
    let page = http_get(member.endpoint(), "/metrics").await;
    let value = sample_value(&page, sample);
    value.unwrap_or_else(|| panic!("no sample {sample}"))
}

#[tokio::test(flavor = "multi_thread")]
async fn lists_transactions_and_live_events_pass_watchers_that_catch_up_slowly() {
    // The member takes a client for a slow one if it needs a second for a megabyte.
    let _turn = crate::measuring().await;
    for value_bytes in [5_000, 1_000_000] {
        let flags = ["--memory-limit-bytes=268435456"];
        let cluster = Cluster::builder().extra_args(&flags).start().await;
        let (member, client) = (cluster.member(0), super::fairness::patient(&cluster, 0));
        let keys = 5_000_000 / value_bytes;
        fill(&client, keys, value_bytes).await;
        let mut readers = tokio::task::JoinSet::new();
        for _ in 0..60 {
            let mut reader = Reader::open(member, WATCH, &[watch("k", "l", 1, false)]).await;
            readers.spawn(async move {
                while reader.allow(10_000).await {
                    tokio::time::sleep(Duration::from_millis(200)).await;
                }
            });
        }
        wait_until("the watchers hold half of the budget", async || {
            metric(member, RESPONSES).await > 16e6
        })
        .await;
        let found = client.kv().range(all_keys()).await.expect("a list");
        assert_eq!(found.get_ref().kvs.len(), keys);
        let empty = pb::RangeRequest {
            key: "j".into(),
            range_end: "k".into(),
            ..all_keys()
        };
        let request = requests::txn([pb::request_op::Request::RequestRange(empty)]);
        calls::txn(&client, request).await;
        let mut live = Reader::open(member, WATCH, &[watch("live", "", 0, false)]).await;
        put(&client, "live", &"v".repeat(1_000_000)).await;
        live.read(1_000_000).await;
        let mut history = Reader::open(member, WATCH, &[watch("k", "l", 1, false)]).await;
        history.read(5_000_000).await;
        // At their rate the watchers need 100 s, so no call above has waited for their end.
        assert!(metric(member, "etcd_debugging_mvcc_slow_watcher_total").await >= 30.0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watcher_without_room_gets_the_same_bytes_across_a_compaction() {
    let _turn = beside_others().await;
    let flags = ["--memory-limit-bytes=134217728"];
    let cluster = Cluster::builder().extra_args(&flags).start().await;
    let (member, client) = (cluster.member(0), cluster.client(0));
    fill(&client, 3, 300_000).await;
    let revision = fill(&client, 4, 250_000).await;
    let mut readers = Vec::new();
    // The first readers use up the room for values.
    for _ in 0..24 {
        let mut reader = Reader::open(member, WATCH, &[watch("k", "l", revision, true)]).await;
        reader.read(1_000).await;
        readers.push(reader);
    }
    assert!(metric(member, RESPONSES).await < 14e6);
    calls::compact(&client, fill(&client, 4, 1).await).await;
    assert!(readers[23].read(1_899_100).await == readers[0].read(1_899_100).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn compactions_free_all_but_the_revisions_of_stopped_responses() {
    const HELD: &str = "ferrite_compaction_held_bytes";
    let _turn = beside_others().await;
    let flags = ["--quota-backend-bytes=33554432"];
    let cluster = Cluster::builder().extra_args(&flags).start().await;
    let (member, client) = (cluster.member(0), cluster.client(0));
    fill(&client, 100, 10_000).await;
    let mut watcher = Reader::open(member, WATCH, &[watch("k", "l", 0, true)]).await;
    let mut range = Reader::open(member, "/etcdserverpb.KV/Range", &[all_keys()]).await;
    let revision = fill(&client, 100, 10_000).await;
    watcher.read(1_000).await;
    for round in 1..=50 {
        fill(&client, 100, 10_000).await;
        if round % 5 == 0 {
            calls::compact(&client, revision + round).await;
        }
    }
    assert!((1e6..1.1e6).contains(&metric(member, HELD).await));
    watcher.read(2_000_000).await;
    range.allow(2_000_000).await;
    let (headers, body) = range.0.answer(1).await;
    assert_eq!(headers["grpc-status"], "0");
    let found = pb::RangeResponse::decode(&body[4..]).expect("a response");
    assert!(found.kvs.len() == 100 && found.kvs.iter().all(|pair| pair.version == 1));
    drop(watcher);
    wait_until("the revisions are removed", async || {
        metric(member, HELD).await == 0.0
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stopped_responses_at_many_revisions_do_not_fill_the_quota() {
    let _turn = beside_others().await;
    let flags = ["--quota-backend-bytes=33554432"];
    let cluster = Cluster::builder().extra_args(&flags).start().await;
    let (member, client) = (cluster.member(0), cluster.client(0));
    let mut readers = Vec::new();
    for _ in 0..50 {
        let revision = fill(&client, 100, 10_000).await;
        readers.push(Reader::open(member, "/etcdserverpb.KV/Range", &[all_keys()]).await);
        calls::compact(&client, revision).await;
    }
    let line = "ended the responses that still read compacted revisions";
    member.await_log(line).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopped_snapshot_holds_only_its_own_pages() {
    let _turn = beside_others().await;
    let flags = ["--quota-backend-bytes=33554432"];
    let cluster = Cluster::builder().extra_args(&flags).start().await;
    let (member, client) = (cluster.member(0), cluster.client(0));
    fill(&client, 400, 10_000).await;
    let request = [pb::SnapshotRequest {}];
    let _stopped = Reader::open(member, "/etcdserverpb.Maintenance/Snapshot", &request).await;
    for _ in 0..50 {
        let revision = fill(&client, 100, 10_000).await;
        calls::compact(&client, revision).await;
    }
    assert!(metric(member, "etcd_mvcc_db_open_read_transactions").await >= 2.0);
}
