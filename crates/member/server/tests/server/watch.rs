//! Watches through the real server: the rows of the contract, overload, snapshots, and comparisons with etcd and
//! its `etcdctl`.

use std::io::Read;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use ferrite_client::pb::watch_request::RequestUnion;
use ferrite_client::pb::{
    self, WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use ferrite_client::{Client, Code, Streaming};
use ferrite_testkit::calls::{compact, delete};
use ferrite_testkit::{Cluster, ServerKind, WAIT_TIMEOUT, eventually, oracle, requests};
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;

/// How long to wait where no response is expected.
const QUIET: Duration = Duration::from_millis(400);

struct Watch {
    requests: Option<mpsc::UnboundedSender<WatchRequest>>,
    responses: Streaming<WatchResponse>,
}

impl Watch {
    async fn open(client: &Client) -> Self {
        // Opening a stream waits for the first response without a time limit, and etcd 3.5.1 once never sent it on
        // a busy machine. So try again after a timeout.
        for _ in 0..3 {
            if let Ok(watch) = tokio::time::timeout(WAIT_TIMEOUT / 3, Self::open_once(client)).await
            {
                return watch;
            }
        }
        panic!("the stream does not open in time");
    }

    async fn open_once(client: &Client) -> Self {
        let (requests, receiver) = mpsc::unbounded_channel();
        // etcd sends nothing, not even headers, before the first response. This watcher causes one.
        let first = requests::create_watch(with_id("nobody writes this", 77));
        requests.send(first).unwrap();
        let responses = client
            .watch()
            .watch(UnboundedReceiverStream::new(receiver))
            .await
            .unwrap()
            .into_inner();
        let mut watch = Watch {
            requests: Some(requests),
            responses,
        };
        assert!(watch.next().await.created);
        watch.cancel(77);
        assert!(watch.next().await.canceled);
        watch
    }

    fn send(&self, union: RequestUnion) {
        let request = WatchRequest {
            request_union: Some(union),
        };
        self.requests.as_ref().unwrap().send(request).unwrap();
    }

    fn create(&self, create: WatchCreateRequest) {
        self.send(RequestUnion::CreateRequest(create));
    }

    fn cancel(&self, watch_id: i64) {
        self.send(RequestUnion::CancelRequest(WatchCancelRequest { watch_id }));
    }

    fn progress(&self) {
        self.send(RequestUnion::ProgressRequest(WatchProgressRequest {}));
    }

    async fn next(&mut self) -> WatchResponse {
        tokio::time::timeout(WAIT_TIMEOUT, self.responses.message())
            .await
            .expect("a response in time")
            .unwrap()
            .expect("the stream goes on")
    }

    async fn created(&mut self, create: WatchCreateRequest) -> WatchResponse {
        self.create(create);
        let response = self.next().await;
        assert!(response.created && !response.canceled, "{response:?}");
        response
    }

    async fn is_quiet(&mut self) {
        if let Ok(more) = tokio::time::timeout(QUIET, self.responses.message()).await {
            panic!("nothing was due, and there is {more:?}");
        }
    }
}

fn on(key: &str) -> WatchCreateRequest {
    WatchCreateRequest {
        key: key.to_owned().into(),
        ..Default::default()
    }
}

fn on_since(key: &str, start_revision: i64) -> WatchCreateRequest {
    WatchCreateRequest {
        start_revision,
        ..on(key)
    }
}

fn with_id(key: &str, watch_id: i64) -> WatchCreateRequest {
    WatchCreateRequest {
        watch_id,
        ..on(key)
    }
}

fn with_progress(mut request: WatchCreateRequest) -> WatchCreateRequest {
    request.progress_notify = true;
    request
}

fn prefix(key: &str) -> WatchCreateRequest {
    WatchCreateRequest {
        range_end: ferrite_client::prefix_end(key.as_bytes()),
        ..on(key)
    }
}

async fn put(client: &Client, key: &str, value: impl Into<Vec<u8>>) -> i64 {
    let request = requests::put(key, value.into());
    let response = client.kv().put(request).await.unwrap().into_inner();
    response.header.unwrap().revision
}

/// Formats a response without the values that differ between clusters.
fn plain(mut response: WatchResponse) -> String {
    if let Some(header) = &mut response.header {
        assert_ne!(
            (header.cluster_id, header.member_id, header.raft_term),
            (0, 0, 0)
        );
        (header.cluster_id, header.member_id, header.raft_term) = (0, 0, 0);
    }
    for event in &mut response.events {
        for kv in [&mut event.kv, &mut event.prev_kv].into_iter().flatten() {
            if kv.value.len() > 100 {
                kv.value = kv.value.slice(..10);
            }
        }
    }
    format!("{response:?}")
}

/// Collects the next responses. Watchers of the same event get it in any order, so sort them by watcher.
async fn collect(watch: &mut Watch, told: &mut Vec<String>, count: usize) {
    let mut part = Vec::new();
    for _ in 0..count {
        part.push(watch.next().await);
    }
    part.sort_by_key(|response| response.watch_id);
    told.extend(part.into_iter().map(plain));
}

/// Returns the responses to a fixed sequence of requests. They must be the same for both servers.
async fn conversation(kind: ServerKind) -> Vec<String> {
    let cluster = Cluster::builder().kinds(&[kind]).start().await;
    let client = cluster.client(0);
    let mut told = Vec::new();
    let told = &mut told;
    put(&client, "k", "1").await;
    put(&client, "k", "2").await;
    delete(&client, "k").await;
    put(&client, "a/1", "x").await;
    put(&client, "a/2", "y").await;
    put(&client, "b", "z").await;

    let mut watch = Watch::open(&client).await;
    watch.create(on("k"));
    collect(&mut watch, told, 1).await;
    put(&client, "k", "3").await;
    put(&client, "k", "4").await;
    delete(&client, "k").await;
    collect(&mut watch, told, 3).await;
    // A watcher with a start revision in the past and previous values. Later events go to both watchers.
    watch.create(WatchCreateRequest {
        start_revision: 2,
        prev_kv: true,
        ..on("k")
    });
    collect(&mut watch, told, 2).await;
    put(&client, "k", "5").await;
    put(&client, "k", "6").await;
    delete(&client, "k").await;
    collect(&mut watch, told, 6).await;
    // Ranges: a prefix with a start revision in the past, all keys from one on, and all keys, with filters.
    watch.create(WatchCreateRequest {
        start_revision: 1,
        ..prefix("a/")
    });
    collect(&mut watch, told, 2).await;
    watch.create(WatchCreateRequest {
        range_end: "\0".into(),
        start_revision: 6,
        filters: vec![0, 17],
        watch_id: 40,
        ..on("b")
    });
    collect(&mut watch, told, 2).await;
    watch.create(WatchCreateRequest {
        range_end: "\0".into(),
        filters: vec![0, 1],
        ..on("")
    });
    collect(&mut watch, told, 1).await;
    watch.create(WatchCreateRequest {
        filters: vec![1],
        start_revision: 3,
        ..on("k")
    });
    collect(&mut watch, told, 2).await;
    // A start revision in the future.
    let now = put(&client, "other", "").await;
    watch.create(on_since("f", now + 2));
    collect(&mut watch, told, 1).await;
    put(&client, "f", "too early").await;
    put(&client, "f", "in time").await;
    collect(&mut watch, told, 1).await;
    // Rejected requests and chosen IDs.
    watch.create(with_id("k", 40));
    watch.create(WatchCreateRequest {
        range_end: "k".into(),
        ..on("k")
    });
    watch.create(WatchCreateRequest {
        range_end: "a".into(),
        ..on("k")
    });
    watch.cancel(40);
    watch.cancel(99);
    watch.cancel(1);
    watch.create(with_id("one", 1));
    watch.create(on("auto"));
    for _ in 0..7 {
        collect(&mut watch, told, 1).await;
    }
    // A transaction causes one response for each watcher, with the events in their order.
    let op = |key: &str| requests::put_op(key, "t");
    let delete_op = requests::op(pb::request_op::Request::RequestDeleteRange(
        requests::delete_range("a/", "a/3"),
    ));
    let txn = pb::TxnRequest {
        success: vec![op("a/9"), op("zz"), delete_op, op("a/8")],
        ..Default::default()
    };
    client.kv().txn(txn).await.unwrap();
    collect(&mut watch, told, 1).await;
    drop(watch);

    // Compaction: a watcher may start at the compacted revision, but not before it.
    let head = put(&client, "k", "7").await;
    put(&client, "k", "8").await;
    delete(&client, "k").await;
    compact(&client, head + 1).await;
    let mut watch = Watch::open(&client).await;
    watch.create(on_since("k", head));
    collect(&mut watch, told, 2).await;
    watch.create(on_since("k", head + 1));
    collect(&mut watch, told, 1).await;
    put(&client, "k", "9").await;
    // The events since the compacted revision and the new one may arrive in one response or in several.
    let mut events = Vec::new();
    while events.len() < 3 {
        let response = watch.next().await;
        assert_eq!(response.watch_id, 1);
        events.extend(response.events.iter().map(|event| format!("{event:?}")));
    }
    told.extend(events);
    watch.create(with_id("k", 0));
    collect(&mut watch, told, 1).await;
    watch.cancel(0);
    collect(&mut watch, told, 1).await;
    drop(watch);

    // The fragments of one large revision.
    let mut last = 0;
    for n in 0..12 {
        last = put(&client, &format!("big/{n}"), vec![b'v'; 300_000]).await;
    }
    let all = requests::delete_range("big/", "big0");
    client.kv().delete_range(all).await.unwrap();
    let mut watch = Watch::open(&client).await;
    watch.created(on("unrelated")).await;
    watch.create(WatchCreateRequest {
        start_revision: last + 1,
        prev_kv: true,
        fragment: true,
        ..prefix("big/")
    });
    collect(&mut watch, told, 1).await;
    let mut count = 0;
    loop {
        let response = watch.next().await;
        count += response.events.len();
        let more = response.fragment;
        told.push(plain(response));
        if !more {
            break;
        }
    }
    assert_eq!(count, 12);
    // The client closes its side of the stream. Its watchers remain.
    watch.requests = None;
    tokio::time::sleep(QUIET).await;
    put(&client, "unrelated", "").await;
    collect(&mut watch, told, 1).await;
    watch.is_quiet().await;
    std::mem::take(told)
}

#[tokio::test]
async fn a_fixed_sequence_of_watch_requests_is_answered() {
    let responses = conversation(ServerKind::Ferrite).await;
    assert!(responses.len() > 30, "{}", responses.len());
}

#[tokio::test]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn watch_responses_match_etcds() {
    let ferrite = conversation(ServerKind::Ferrite).await;

    let etcd = conversation(ServerKind::Etcd).await;
    for (at, (ferrite, etcd)) in ferrite.iter().zip(&etcd).enumerate() {
        assert_eq!(ferrite, etcd, "response {at}");
    }
    assert_eq!(ferrite.len(), etcd.len());
}

/// Waits until this member knows the cluster version. Before that, it refuses data calls.
async fn capable(client: &Client) {
    eventually("the member serves data", WAIT_TIMEOUT, async || {
        let request = requests::put("warm", "");
        client.kv().put(request).await.ok()
    })
    .await;
}

/// KB-10, KB-11: a deletion exactly at the compacted revision, which etcd 3.5.1 does not deliver.
#[tokio::test]
async fn a_deletion_at_the_compacted_revision_is_seen() {
    let cluster = Cluster::builder().members(1).start().await;
    let client = cluster.client(0);
    let first = put(&client, "k", "1").await;
    delete(&client, "k").await;
    compact(&client, first + 1).await;
    let mut watch = Watch::open(&client).await;
    watch
        .created(WatchCreateRequest {
            start_revision: first + 1,
            prev_kv: true,
            ..on("k")
        })
        .await;
    let response = watch.next().await;
    let event = &response.events[0];
    assert_eq!(
        (event.r#type, event.kv.as_ref().unwrap().mod_revision),
        (1, first + 1)
    );
    assert!(event.prev_kv.is_none(), "the value before is compacted");
}

/// WA-05, WA-16, WA-17, WA-18: the behaviour of etcd 3.7.
#[tokio::test]
async fn a_progress_notification_follows_the_events_it_covers() {
    let cluster = Cluster::builder()
        .members(1)
        .extra_args(&["--watch-progress-notify-interval=100ms"])
        .start()
        .await;
    let client = cluster.client(0);
    let mut watch = Watch::open(&client).await;
    watch.progress();
    watch.create(on_since("k", -1));
    let refused = watch.next().await;
    assert!(refused.created && refused.canceled && refused.watch_id == -1);
    assert_eq!(
        refused.cancel_reason,
        "etcdserver: mvcc: required revision has been compacted"
    );
    watch.created(on("k")).await;
    for n in 0..200 {
        let revision = put(&client, "k", format!("{n}")).await;
        watch.progress();
        let event = watch.next().await;
        assert_eq!(event.header.unwrap().revision, revision);
        assert_eq!(event.events.len(), 1);
        let progress = watch.next().await;
        assert_eq!((progress.watch_id, progress.events.len()), (-1, 0));
        assert_eq!(progress.header.unwrap().revision, revision);
    }
    // A watcher with a start revision in the future gets no notification, so the other watcher gets its own.
    watch
        .created(with_progress(on_since("future", 10_000)))
        .await;
    watch.progress();
    let progress = watch.next().await;
    assert_eq!((progress.watch_id, progress.events.len()), (0, 0));
    assert_eq!(progress.header.unwrap().revision, 201);
    watch.is_quiet().await;
    watch.cancel(1);
    assert!(watch.next().await.canceled);
    // Periodic progress notifications.
    watch.created(with_progress(on("k"))).await;
    let revision = put(&client, "elsewhere", "").await;
    loop {
        let notice = watch.next().await;
        assert_eq!((notice.watch_id, notice.events.len()), (2, 0));
        if notice.header.unwrap().revision == revision {
            break;
        }
    }
}

/// KB-08: a client that does not read loses no event, and other clients do not wait for it.
#[tokio::test]
async fn a_client_that_does_not_read_loses_nothing_and_delays_no_other() {
    // With this limit, the events overflow the queue of the stream.
    let cluster = Cluster::builder()
        .extra_args(&["--memory-limit-bytes=536870912"])
        .start()
        .await;
    let client = cluster.client(0);
    let mut slow = Watch::open(&client).await;
    slow.created(prefix("k")).await;
    slow.created(WatchCreateRequest {
        prev_kv: true,
        ..on("k/7")
    })
    .await;
    let mut quick = Watch::open(&cluster.client(0)).await;
    quick.created(prefix("k")).await;
    let mut written = Vec::new();
    for n in 0..600 {
        let key = format!("k/{}", n % 10);
        written.push((put(&client, &key, vec![b'v'; 50_000]).await, key));
        let seen = quick.next().await;
        assert_eq!(
            seen.events[0].kv.as_ref().unwrap().mod_revision,
            written[n].0
        );
    }
    let mut seen: [Vec<(i64, String)>; 2] = Default::default();
    while seen[0].len() < 600 || seen[1].len() < 60 {
        let response = slow.next().await;
        let revision = response.header.unwrap().revision;
        for event in response.events {
            let kv = event.kv.unwrap();
            assert!(kv.mod_revision <= revision);
            if response.watch_id == 1 && kv.version > 1 {
                assert_eq!(event.prev_kv.unwrap().version, kv.version - 1);
            }
            let key = String::from_utf8(kv.key.to_vec()).unwrap();
            seen[usize::try_from(response.watch_id).unwrap()].push((kv.mod_revision, key));
        }
    }
    assert_eq!(seen[0], written);
    written.retain(|(_, key)| key == "k/7");
    assert_eq!(seen[1], written);
    let live = put(&client, "k/7", "live").await;
    for _ in 0..2 {
        assert_eq!(slow.next().await.header.unwrap().revision, live);
    }
}

/// KB-06, KB-14: a member that was cut off catches up from the log.
#[tokio::test]
async fn a_watch_on_a_member_that_fell_behind_loses_and_repeats_nothing() {
    watch_on_a_member_that_falls_behind(false).await;
}

/// WA-22.
#[tokio::test]
async fn a_watch_loses_and_repeats_nothing_when_its_member_installs_a_snapshot() {
    watch_on_a_member_that_falls_behind(true).await;
}

async fn watch_on_a_member_that_falls_behind(needs_snapshot: bool) {
    let cluster = Cluster::builder()
        .members(3)
        .partitionable()
        .snapshot_count(50)
        .catchup_entries(if needs_snapshot { 10 } else { 10_000 })
        .start()
        .await;
    let leader = cluster.leader().await;
    let behind = (leader + 1) % 3;
    capable(&cluster.client(behind)).await;
    let mut watch = Watch::open(&cluster.client(behind)).await;
    let client = cluster.client(leader);
    watch.created(on("k")).await;
    watch.created(on_since("k", 1000)).await;
    let now = put(&client, "k", "0").await;
    let mut written = vec![now];
    cluster.partition(&[behind]).await;
    for n in 0..400u32 {
        written.push(put(&client, "k", vec![b'0' + n as u8 % 10; 5_000]).await);
        if n == 200 {
            // The leader shortens its log when it has saved a snapshot.
            assert!(cluster.member(leader).logs("saved snapshot to disk"));
        }
    }
    cluster.heal();
    let mut seen = Vec::new();
    while seen.len() < written.len() {
        let response = watch.next().await;
        assert_eq!(response.watch_id, 0);
        seen.extend(
            response
                .events
                .iter()
                .map(|event| event.kv.as_ref().unwrap().mod_revision),
        );
    }
    assert_eq!(seen, written);
    match needs_snapshot {
        true => assert!(cluster.member(behind).logs("applied snapshot")),
        false => assert!(!cluster.member(behind).log_contains("applied snapshot")),
    }
    let live = put(&client, "k", "live").await;
    assert_eq!(watch.next().await.header.unwrap().revision, live);
    watch.is_quiet().await;
}

/// GR-09.
#[tokio::test]
async fn streams_that_require_a_leader_end_without_one() {
    let cluster = Cluster::builder().members(3).start().await;
    let client = cluster.client(0);
    capable(&client).await;
    let (requests, receiver) = mpsc::unbounded_channel();
    let mut request = tonic::Request::new(UnboundedReceiverStream::new(receiver));
    request.metadata_mut().insert(
        "hasleader",
        tonic::metadata::MetadataValue::from_static("true"),
    );
    let mut strict = client.watch().watch(request).await.unwrap().into_inner();
    let create = requests::create_watch(on("k"));
    requests.send(create).unwrap();
    assert!(strict.message().await.unwrap().unwrap().created);
    let mut lax = Watch::open(&client).await;
    lax.created(on("k")).await;
    cluster.member(1).kill9();
    cluster.member(2).kill9();
    let ended = tokio::time::timeout(WAIT_TIMEOUT, strict.message())
        .await
        .unwrap()
        .unwrap_err();
    assert_eq!(
        (ended.code(), ended.message()),
        (Code::Unavailable, "etcdserver: no leader")
    );
    lax.is_quiet().await;
}

/// WA-16: checks five periodic notifications. Their interval is at least 100 ms, whatever the flag says.
async fn notices_by_the_clock(kind: ServerKind) {
    let cluster = Cluster::builder()
        .kinds(&[kind])
        .extra_args(&["--watch-progress-notify-interval=1ms"])
        .start()
        .await;
    let client = cluster.client(0);
    let revision = put(&client, "elsewhere", "").await;
    let mut watch = Watch::open(&client).await;
    watch.created(on("silent")).await;
    let waits = with_progress(on_since("future", revision + 100));
    watch.created(waits).await;
    let told = with_progress(on("told"));
    let since = Instant::now();
    let told = watch.created(told).await.watch_id;
    for n in 0..5 {
        let notice = watch.next().await;
        assert_eq!(
            (notice.watch_id, notice.events.len()),
            (told, 0),
            "{kind:?}"
        );
        assert_eq!(notice.header.unwrap().revision, revision, "{kind:?}");
        // The first notification may come at once, and its tick may have been late.
        let least = Duration::from_millis(100) * u32::max(n, 1) - Duration::from_millis(100);
        assert!(
            since.elapsed() >= least,
            "{kind:?}: {n} after {:?}",
            since.elapsed()
        );
    }
    let own = put(&client, "told", "v").await;
    let event = loop {
        let response = watch.next().await;
        if !response.events.is_empty() {
            break response;
        }
    };
    assert_eq!(event.header.unwrap().revision, own, "{kind:?}");
    assert_eq!(watch.next().await.header.unwrap().revision, own, "{kind:?}");
    if kind == ServerKind::Ferrite {
        let adjusted = "adjusting watch progress notify interval to minimum period";
        assert!(cluster.member(0).logs(adjusted));
    }
}

#[tokio::test]
async fn watchers_that_ask_for_progress_get_it_periodically() {
    notices_by_the_clock(ServerKind::Ferrite).await;
}

#[tokio::test]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn etcd_sends_periodic_progress_in_the_same_way() {
    notices_by_the_clock(ServerKind::Etcd).await;
}

/// WA-20: returns the code with which a stream ends when its server stops. Neither waits for the other.
async fn ends_with_its_server(kind: ServerKind) -> Option<Code> {
    let cluster = Cluster::builder().kinds(&[kind]).start().await;
    let client = cluster.client(0);
    let mut watch = Watch::open(&client).await;
    watch.created(on("k")).await;
    // A client that disconnects ends only its own stream.
    let mut other = Watch::open(&cluster.client(0)).await;
    other.created(on("k")).await;
    drop(other);
    put(&client, "k", "v").await;
    assert_eq!(watch.next().await.events.len(), 1);
    let (ended, status) = tokio::join!(
        tokio::time::timeout(WAIT_TIMEOUT, watch.responses.message()),
        cluster.member(0).terminate()
    );
    assert!(
        status.code().is_none(),
        "{kind:?}: by the signal: {status:?}"
    );
    match ended.expect("the stream ends with the server") {
        Ok(None) => None,
        Ok(more) => panic!("{kind:?}: {more:?}"),
        Err(status) => Some(status.code()),
    }
}

#[tokio::test]
async fn open_watch_streams_do_not_delay_a_shutdown() {
    let ferrite = ends_with_its_server(ServerKind::Ferrite).await;
    assert_eq!(ferrite, Some(Code::Unavailable));
}

#[tokio::test]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn etcd_ends_watch_streams_at_shutdown_with_the_same_code() {
    let etcd = ends_with_its_server(ServerKind::Etcd).await;
    // etcd sometimes closes the connection before it has sent the status.
    assert!(
        matches!(etcd, Some(Code::Unavailable | Code::Unknown)),
        "{etcd:?}"
    );
}

/// Returns the output of etcd's `etcdctl watch`.
async fn etcdctl_prints(kind: ServerKind, dir: &Path) -> String {
    let cluster = Cluster::builder().kinds(&[kind]).start().await;
    let client = cluster.client(0);
    let first = put(&client, "p/1", "one").await;
    put(&client, "p/1", "two").await;
    let mut child = Command::new(dir.join("etcdctl"))
        .env("ETCDCTL_API", "3")
        .arg(format!("--endpoints={}", cluster.member(0).endpoint()))
        .args([
            "watch",
            "--prefix",
            "--prev-kv",
            &format!("--rev={first}"),
            "p/",
        ])
        .args([
            "--",
            "sh",
            "-c",
            "echo $ETCD_WATCH_EVENT_TYPE $ETCD_WATCH_KEY $ETCD_WATCH_VALUE",
        ])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut stdout = child.stdout.take().unwrap();
    let lines = |count: usize, text: &mut String| {
        let mut byte = [0];
        while text.lines().count() < count || !text.ends_with('\n') {
            assert_eq!(
                stdout.read(&mut byte).unwrap(),
                1,
                "it ended after {text:?}"
            );
            text.push(char::from(byte[0]));
        }
    };
    let (mut past, mut live) = (String::new(), String::new());
    // etcdctl is a separate process, so this thread may block while it reads from it.
    let lines = std::sync::Mutex::new(lines);
    tokio::task::block_in_place(|| lines.lock().unwrap()(10, &mut past));
    delete(&client, "p/1").await;
    tokio::task::block_in_place(|| lines.lock().unwrap()(6, &mut live));
    child.kill().unwrap();
    child.wait().unwrap();
    past + &live
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn etcds_etcdctl_watches_ferrite() {
    let dir = oracle();
    let ferrite = etcdctl_prints(ServerKind::Ferrite, &dir).await;
    assert_eq!(ferrite, etcdctl_prints(ServerKind::Etcd, &dir).await);
}
