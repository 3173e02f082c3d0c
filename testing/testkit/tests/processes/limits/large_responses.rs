//! Responses that are larger together than the member's memory limit. All arrive, and the member stays within the limit.

use ferrite_testkit::calls::client_with_timeout;
use ferrite_testkit::{Builder, Client, Cluster, WAIT_TIMEOUT, calls, pb, requests};
use pb::range_request::{SortOrder, SortTarget};
use pb::request_op::Request;
use pb::response_op::Response;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::task::JoinSet;

use crate::{beside_others, put};

const LIMIT_BYTES: u64 = 256 << 20;
const KEYS: usize = 4_000;
const VALUE_BYTES: usize = 10_000;
/// Number of concurrent calls. Their responses take 320 MB.
const CALLS: usize = 8;

/// The values sort in the opposite order of their keys.
fn value(number: usize) -> Vec<u8> {
    format!("{:05}", KEYS - number)
        .repeat(VALUE_BYTES / 5)
        .into()
}

fn key(number: usize) -> String {
    format!("k{number:05}")
}

fn everything() -> pb::RangeRequest {
    requests::range("k", "l")
}

/// Returns a client whose calls have time for a large response on a busy machine.
fn connect(cluster: &Cluster) -> Client {
    client_with_timeout(cluster.member(0).endpoint(), 2 * WAIT_TIMEOUT)
}

async fn filled_member() -> Cluster {
    filled(Cluster::builder()).await
}

async fn filled(builder: Builder) -> Cluster {
    let limit = format!("--memory-limit-bytes={LIMIT_BYTES}");
    let cluster = builder.extra_args(&[&limit]).start().await;
    for first in (0..KEYS).step_by(50) {
        let puts = (first..first + 50)
            .map(|number| Request::RequestPut(requests::put(key(number), value(number))));
        connect(&cluster)
            .kv()
            .txn(requests::txn(puts))
            .await
            .expect("puts");
    }
    cluster
}

fn assert_pairs(pairs: &[ferrite_proto::mvccpb::KeyValue], numbers: impl Iterator<Item = usize>) {
    assert_eq!(pairs.len(), KEYS);
    for (pair, number) in pairs.iter().zip(numbers) {
        assert!(
            pair.key == key(number) && pair.value == value(number),
            "{number}"
        );
    }
}

fn assert_within_limit(cluster: &Cluster) {
    let member = cluster.member(0);
    assert!(
        member.peak_bytes() < LIMIT_BYTES,
        "{} bytes",
        member.peak_bytes()
    );
    assert!(!member.log_contains("closing a client connection"));
}

/// Runs the call several times at once, half of them on a shared connection.
async fn at_once<F>(cluster: &Cluster, call: impl Fn(Client) -> F)
where
    F: Future<Output = ()> + Send + 'static,
{
    let shared = connect(cluster);
    let clients = (0..CALLS / 2).flat_map(|_| [shared.clone(), connect(cluster)]);
    clients.map(call).collect::<JoinSet<_>>().join_all().await;
    assert_within_limit(cluster);
}

#[tokio::test(flavor = "multi_thread")]
async fn ranges_transactions_and_deletes_of_any_size_are_answered() {
    let _turn = beside_others().await;
    let cluster = filled_member().await;
    at_once(&cluster, async |client| {
        let found = client.kv().range(everything()).await.expect("a range");
        assert_pairs(&found.get_ref().kvs, 0..);
    })
    .await;
    for (order, target) in [
        (SortOrder::Descend, SortTarget::Key),
        (SortOrder::Ascend, SortTarget::Value),
    ] {
        at_once(&cluster, |client| async move {
            let sorted = pb::RangeRequest {
                sort_order: order.into(),
                sort_target: target.into(),
                ..everything()
            };
            let found = client.kv().range(sorted).await.expect("a sorted range");
            assert_pairs(&found.get_ref().kvs, (0..KEYS).rev());
        })
        .await;
    }
    for writes in [0, 1] {
        at_once(&cluster, |client| async move {
            let put = Request::RequestPut(requests::put("other", ""));
            let requests = [Request::RequestRange(everything()), put];
            let request = requests::txn(requests.into_iter().take(1 + writes));
            let found = client.kv().txn(request).await.expect("a transaction");
            let Some(Response::ResponseRange(range)) = &found.get_ref().responses[0].response
            else {
                panic!("the response is no range");
            };
            assert_pairs(&range.kvs, 0..);
        })
        .await;
    }
    let delete = pb::DeleteRangeRequest {
        key: "k".into(),
        range_end: "l".into(),
        prev_kv: true,
    };
    let deleted = connect(&cluster).kv().delete_range(delete).await;
    assert_pairs(&deleted.expect("a delete").get_ref().prev_kvs, 0..);
    assert_within_limit(&cluster);
}

/// Asks the gateway for all keys. With HTTP/1.0, the body is not chunked.
async fn ask_for_json(endpoint: &str) -> tokio::net::TcpStream {
    let body = r#"{"key":"aw==","range_end":"bA=="}"#;
    let request = format!(
        "POST /v3/kv/range HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    let mut stream = crate::support::wire::connect(endpoint).await;
    stream
        .write_all(request.as_bytes())
        .await
        .expect("a request");
    stream
}

async fn assert_json(mut stream: tokio::net::TcpStream) {
    let mut response = String::new();
    stream
        .read_to_string(&mut response)
        .await
        .expect("a response");
    let (_, body) = response.split_once("\r\n\r\n").expect("a body");
    let json: serde_json::Value = serde_json::from_str(body).expect("JSON");
    assert_eq!(json["count"], KEYS.to_string());
    let pairs = json["kvs"].as_array().expect("pairs");
    let is_whole = |pair: &&serde_json::Value| {
        pair["value"].as_str().map(str::len) == Some(VALUE_BYTES.div_ceil(3) * 4)
    };
    assert_eq!(pairs.iter().filter(is_whole).count(), KEYS);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_gateway_and_watches_from_history_stay_within_the_limit() {
    const WATCH_STREAMS: usize = 150;
    let _turn = beside_others().await;
    let cluster = filled_member().await;
    let mut requests = Vec::new();
    for _ in 0..CALLS {
        requests.push(ask_for_json(cluster.member(0).endpoint()).await);
    }
    requests
        .into_iter()
        .map(assert_json)
        .collect::<JoinSet<_>>()
        .join_all()
        .await;
    assert_within_limit(&cluster);

    let client = connect(&cluster);
    let mut watches = JoinSet::new();
    for _ in 0..WATCH_STREAMS {
        let create =
            pb::watch_request::RequestUnion::CreateRequest(requests::watcher("k", key(300), 1));
        let request = pb::WatchRequest {
            request_union: Some(create),
        };
        let mut watch = client.watch();
        watches.spawn(async move {
            let responses = watch.watch(tokio_stream::once(request)).await;
            let mut responses = responses.expect("a stream").into_inner();
            let mut events = 0;
            while events < 300 {
                let response = responses.message().await.expect("no error");
                events += response.expect("a response").events.len();
            }
        });
    }
    watches.join_all().await;
    assert_within_limit(&cluster);
}

/// Watches all keys with their previous values. Returns after the watcher is created.
async fn watch_with_previous(
    cluster: &Cluster,
    start_revision: i64,
    fragment: bool,
) -> tonic::Streaming<pb::WatchResponse> {
    let create = pb::watch_request::RequestUnion::CreateRequest(pb::WatchCreateRequest {
        prev_kv: true,
        fragment,
        ..requests::watcher("k", "l", start_revision)
    });
    let request = tokio_stream::once(pb::WatchRequest {
        request_union: Some(create),
    });
    let responses = connect(cluster).watch().watch(request).await;
    let mut responses = responses.expect("a stream").into_inner();
    let created = responses.message().await.expect("no error");
    assert!(created.expect("a response").created);
    responses
}

/// Checks that the deletion of all keys arrives as one response, or as its fragments.
async fn assert_deletion(mut responses: tonic::Streaming<pb::WatchResponse>, fragment: bool) {
    let (mut pairs, mut messages) = (Vec::new(), 0);
    loop {
        let response = tokio::time::timeout(2 * WAIT_TIMEOUT, responses.message()).await;
        let response = response.expect("in time").expect("no error");
        let response = response.expect("a response");
        messages += 1;
        pairs.extend(response.events.into_iter().flat_map(|event| event.prev_kv));
        if !response.fragment {
            break;
        }
    }
    assert_pairs(&pairs, 0..);
    assert_eq!(messages > 1, fragment);
}

#[tokio::test(flavor = "multi_thread")]
async fn watchers_get_the_previous_values_of_a_large_deletion_within_the_limit() {
    let _turn = beside_others().await;
    let cluster = filled(Cluster::builder().members(3).in_cloud()).await;
    let mut watchers = JoinSet::new();
    for fragment in (0..CALLS).map(|call| call == 0) {
        let live = watch_with_previous(&cluster, 0, fragment).await;
        watchers.spawn(assert_deletion(live, fragment));
    }
    let delete = requests::delete_range("k", "l");
    let deleted = connect(&cluster).kv().delete_range(delete).await;
    let header = deleted.expect("a delete").into_inner().header;
    let late = watch_with_previous(&cluster, header.expect("a header").revision, false).await;
    watchers.spawn(assert_deletion(late, false));
    watchers.join_all().await;
    assert_within_limit(&cluster);
}

#[tokio::test(flavor = "multi_thread")]
async fn small_puts_get_their_large_previous_values_within_the_limit() {
    const PUTS_EACH: usize = 30;
    let _turn = beside_others().await;
    let limit = format!("--memory-limit-bytes={LIMIT_BYTES}");
    let cluster = Cluster::builder()
        .extra_args(&[&limit, super::fairness::LONG_REQUESTS])
        .start()
        .await;
    let (client, large) = (connect(&cluster), "v".repeat(1 << 20));
    for number in 0..=CALLS * PUTS_EACH {
        put(&client, &key(number), &large).await;
    }
    let replace = |number| pb::PutRequest {
        key: key(number).into(),
        prev_kv: true,
        ..Default::default()
    };
    let is_previous = |response: &pb::PutResponse, number| {
        (response.prev_kv.as_ref()).is_some_and(|it| it.key == key(number) && it.value == large)
    };
    let calls = (0..CALLS).map(|call| {
        let numbers = (0..PUTS_EACH).map(|number| call * PUTS_EACH + number);
        let request = requests::txn(numbers.map(|number| Request::RequestPut(replace(number))));
        let mut kv = connect(&cluster).kv();
        async move { (call, kv.txn(request).await.expect("puts").into_inner()) }
    });
    for (call, answer) in calls.collect::<JoinSet<_>>().join_all().await {
        assert_eq!(answer.responses.len(), PUTS_EACH);
        for (operation, number) in answer.responses.iter().zip(call * PUTS_EACH..) {
            let found = &operation.response;
            assert!(matches!(found, Some(Response::ResponsePut(put)) if is_previous(put, number)));
        }
    }
    let single = client.kv().put(replace(CALLS * PUTS_EACH)).await;
    assert!(is_previous(
        single.expect("a put").get_ref(),
        CALLS * PUTS_EACH
    ));
    assert_within_limit(&cluster);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_reader_gets_its_revision_although_it_is_compacted() {
    let _turn = beside_others().await;
    let cluster = filled_member().await;
    let (member, client) = (cluster.member(0), connect(&cluster));
    let slow = ask_for_json(member.endpoint()).await;
    slow.readable().await.expect("the response begins");
    let delete = requests::delete_range("k", "l");
    client.kv().delete_range(delete).await.expect("a delete");
    calls::compact(&client, put(&client, "other", "v").await).await;
    let old = pb::RangeRequest {
        revision: 2,
        limit: 1,
        ..everything()
    };
    client.kv().range(old).await.expect_err("it is compacted");
    assert_json(slow).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_database_file_has_little_padding() {
    let _turn = beside_others().await;
    let cluster = filled_member().await;
    let mut maintenance = connect(&cluster).maintenance();
    maintenance
        .defragment(pb::DefragmentRequest {})
        .await
        .expect("a defragmentation");
    let status = maintenance
        .status(pb::StatusRequest {})
        .await
        .expect("a status");
    let size = usize::try_from(status.get_ref().db_size).expect("a size");
    assert!(size * 100 <= KEYS * VALUE_BYTES * 110, "{size} bytes");
}
