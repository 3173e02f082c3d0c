//! A client that closes its sending side gets its responses, and the calls of one that has left end.

use std::time::{Duration, Instant};

use ferrite_proto::v3lockpb::LockRequest;
use ferrite_testkit::pb::watch_request::RequestUnion;
use ferrite_testkit::{Cluster, Ports, ServerKind, WAIT_TIMEOUT, calls, pb, requests, wait_until};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use crate::limits::fairness::{patient, sample};
use crate::proxies::gateway::Gateway;
use crate::proxies::grpc_proxy::Proxy;
use crate::support::wire::{Answer, address, connect, to_the_end};
use crate::{beside_others, get, put};

const WATCH: &str = r#"{"create_request":{"key":"dw=="}}"#;

fn post(path: &str, body: &str) -> String {
    let length = body.len();
    format!("POST {path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {length}\r\n\r\n{body}")
}

async fn sent(endpoint: &str, bytes: impl AsRef<[u8]>) -> TcpStream {
    let mut stream = connect(endpoint).await;
    stream.write_all(bytes.as_ref()).await.expect("sent");
    stream
}

/// Sends bytes and closes the sending side, as `nc -N` does. Returns all that the server sends.
async fn half_closed(endpoint: &str, bytes: &str) -> Vec<u8> {
    let mut stream = sent(endpoint, bytes).await;
    stream.shutdown().await.expect("closed");
    let all = to_the_end(&mut stream, WAIT_TIMEOUT).await;
    all.expect("the connection ends")
}

async fn read_until(stream: &mut TcpStream, text: &str) -> Vec<u8> {
    let mut all = Vec::new();
    while !String::from_utf8_lossy(&all).contains(text) {
        let read = tokio::time::timeout(WAIT_TIMEOUT, stream.read_buf(&mut all)).await;
        assert!(matches!(read, Ok(Ok(1..))), "no {text} in {all:?}");
    }
    all
}

async fn until_watchers(cluster: &Cluster, count: f64) {
    wait_until("the number of watchers", async || {
        sample(cluster, 0, "etcd_debugging_mvcc_watcher_total").await == count
    })
    .await;
}

async fn gateway_to(dir: &tempfile::TempDir, endpoint: &str) -> Gateway {
    Gateway::start(dir, &["--endpoints", address(endpoint)], &[]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn every_port_answers_after_the_end_of_the_input() {
    let _turn = beside_others().await;
    let (dir, mut ports) = (tempfile::tempdir().expect("a directory"), Ports::default());
    let metrics = format!("http://127.0.0.1:{}", ports.take());
    let cluster = Cluster::builder().extra_args(&[&format!("--listen-metrics-urls={metrics}")]);
    let cluster = cluster.sync_time(Duration::ZERO).start().await;
    let member = cluster.member(0).endpoint();
    let gateway = gateway_to(&dir, member).await;
    let proxy = Proxy::start(ServerKind::Ferrite, &dir, &[member], &[]).await;
    for endpoint in [member, &metrics, &gateway.address, &proxy.address] {
        for version in ["1.0", "1.1"] {
            let request = format!("GET /health HTTP/{version}\r\nHost: localhost\r\n\r\n");
            let answer = Answer::of(&half_closed(endpoint, &request).await);
            assert_eq!(
                answer.status,
                format!("HTTP/{version} 200 OK"),
                "{endpoint}"
            );
        }
    }
    // Slow enough for several probes.
    cluster.member(0).set_sync_time(Duration::from_millis(100));
    let write = post("/v3/kv/put", r#"{"key":"YQ=="}"#);
    let both = half_closed(&gateway.address, &write.repeat(2)).await;
    let both = String::from_utf8_lossy(&both);
    assert!(both.starts_with("HTTP/1.1 200 OK\r\n"), "{both}");
    assert!(both.contains("}HTTP/1.1 200 OK\r\n"), "{both}");
    let grant = post("/v3/lease/grant", "{}");
    let cut = Answer::of(&half_closed(member, grant.trim_end_matches("{}")).await);
    assert_eq!(cut.status, "HTTP/1.1 400 Bad Request");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_outlives_the_input_of_its_client_but_not_the_client() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder().start().await;
    let (client, member) = (patient(&cluster, 0), cluster.member(0).endpoint());
    let upgrade = "GET /v3/watch HTTP/1.1\r\nHost: localhost\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
        Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n";
    let frame = [0x81, 0x80 | WATCH.len() as u8, 0, 0, 0, 0];
    let socket = [upgrade.as_bytes(), &frame, WATCH.as_bytes()].concat();
    for request in [post("/v3/watch", WATCH).into_bytes(), socket] {
        for closes_first in [true, false] {
            let mut stream = sent(member, &request).await;
            if closes_first {
                stream.shutdown().await.expect("closed");
            }
            read_until(&mut stream, "\"created\":true").await;
            if closes_first {
                put(&client, "w", "v").await;
                read_until(&mut stream, "\"events\"").await;
            }
            drop(stream);
            until_watchers(&cluster, 0.0).await;
        }
    }

    let dir = tempfile::tempdir().expect("a directory");
    let proxy = Proxy::start(ServerKind::Ferrite, &dir, &[member], &[]).await;
    let create = RequestUnion::CreateRequest(requests::watcher("w", "", 0));
    let only = tokio_stream::once(pb::WatchRequest {
        request_union: Some(create),
    });
    let stream = proxy.client().watch().watch(only).await;
    let mut stream = stream.expect("a stream").into_inner();
    stream.message().await.expect("created");
    put(&client, "w", "v").await;
    let event = stream.message().await.expect("no error").expect("an event");
    assert_eq!(event.events.len(), 1);
    let watchers = sample(&cluster, 0, "etcd_debugging_mvcc_watcher_total").await;
    drop(stream);
    until_watchers(&cluster, watchers - 1.0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_goes_to_a_client_that_still_reads_and_not_to_one_that_has_left() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder().start().await;
    let (client, member) = (patient(&cluster, 0), cluster.member(0).endpoint());
    let dir = tempfile::tempdir().expect("a directory");
    let gateway = gateway_to(&dir, member).await;
    for id in [1, 2] {
        calls::grant(&client, id, 600).await;
    }
    let (name, lease) = ("l".into(), 1);
    let held = client.lock().lock(LockRequest { name, lease }).await;
    held.expect("the lock");
    let until_queued = async |is_queued: bool| {
        wait_until("the queue changes", async || {
            get(&client, "l/2").await.is_some() == is_queued
        })
        .await;
    };
    let request = post("/v3/lock/lock", r#"{"name":"bA==","lease":2}"#);
    for endpoint in [member, &gateway.address] {
        let stream = sent(endpoint, &request).await;
        until_queued(true).await;
        drop(stream);
        until_queued(false).await;
    }
    let release = async {
        until_queued(true).await;
        let revoke = pb::LeaseRevokeRequest { id: 1 };
        client.lease().lease_revoke(revoke).await.expect("revoked");
    };
    let (answer, ()) = tokio::join!(half_closed(member, &request), release);
    assert_eq!(Answer::of(&answer).status, "HTTP/1.1 200 OK");
}

/// The member cannot know whether such a client has read its last response.
#[tokio::test(flavor = "multi_thread")]
async fn a_stopping_member_gives_its_whole_grace_period_to_a_client_that_has_not_closed() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder().start().await;
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let endpoint = format!("http://{}", listener.local_addr().expect("an address"));
    let (mut responses, mut requests) = connect(cluster.member(0).endpoint()).await.into_split();
    // The task returns the socket, which stays open until the end of the test.
    let _relay = tokio::spawn(async move {
        let (mut input, mut output) = listener.accept().await.expect("a client").0.into_split();
        let _ended = tokio::join!(
            tokio::io::copy(&mut input, &mut requests),
            tokio::io::copy(&mut responses, &mut output)
        );
        requests
    });
    let client = calls::client_with_timeout(endpoint, WAIT_TIMEOUT);
    put(&client, "k", "v").await;
    let signalled = Instant::now();
    cluster.member(0).terminate().await;
    assert!(signalled.elapsed() >= Duration::from_millis(500));
}
