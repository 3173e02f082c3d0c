//! Watchers that are far behind get messages that fit gRPC's default limit in clients.

use ferrite_testkit::{Client, Cluster, ServerKind, WAIT_TIMEOUT, pb, requests};
use tokio_stream::StreamExt;
use tonic::codec::CompressionEncoding::Gzip;

use crate::proxies::grpc_proxy::Proxy;
use crate::{beside_others, put};

const CLIENT_LIMIT_BYTES: usize = 4 << 20;
const KEYS: usize = 30;

/// Puts large values and deletes each by itself: revisions 2 to 61. Deletions are large only with `prev_kv`.
async fn write_history(client: &Client) {
    let value = "v".repeat(300_000);
    for n in 0..KEYS {
        put(client, &format!("k{n}"), &value).await;
    }
    for n in 0..KEYS {
        let request = requests::delete(format!("k{n}"));
        client.kv().delete_range(request).await.expect("deleted");
    }
}

async fn reads_history(client: &Client, fragment: bool, compressed: bool) {
    let create = pb::WatchCreateRequest {
        prev_kv: true,
        fragment,
        ..requests::watcher("k", "l", 2)
    };
    let request = requests::create_watch(create);
    let requests = tokio_stream::once(request).chain(tokio_stream::pending());
    let mut stub = client.watch().max_decoding_message_size(CLIENT_LIMIT_BYTES);
    if compressed {
        stub = stub.send_compressed(Gzip).accept_compressed(Gzip);
    }
    let mut stream = stub.watch(requests).await.expect("a stream").into_inner();
    let mut events = Vec::new();
    while events.len() < 2 * KEYS {
        let response = tokio::time::timeout(WAIT_TIMEOUT, stream.message()).await;
        let response = response.expect("in time").expect("a message that fits");
        events.extend(response.expect("the stream goes on").events);
    }
    for (event, revision) in events.iter().zip(2..) {
        assert_eq!(event.kv.as_ref().expect("a key").mod_revision, revision);
    }
    assert!(events[KEYS..].iter().all(|event| event.prev_kv.is_some()));
}

#[tokio::test(flavor = "multi_thread")]
async fn history_arrives_in_messages_below_the_default_limit() {
    let _turn = beside_others().await;
    let flags = ["--max-request-bytes=10000000"];
    let cluster = Cluster::builder().extra_args(&flags).start().await;
    let client = cluster.client(0);
    write_history(&client).await;
    reads_history(&client, false, false).await;
    reads_history(&client, true, false).await;
    reads_history(&client, false, true).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn the_proxy_splits_large_watch_messages_of_etcd() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder().kinds(&[ServerKind::Etcd]).start().await;
    write_history(&cluster.client(0)).await;
    let dir = tempfile::tempdir().expect("a temporary directory");
    let endpoints = [cluster.member(0).endpoint()];
    let proxy = Proxy::start(ServerKind::Ferrite, &dir, &endpoints, &[]).await;
    reads_history(&proxy.client(), false, false).await;
}
