//! Raw requests to the peer port: the status for each invalid request, the order of the checks, and the limits.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use ferrite_fixtures as fixtures;
use ferrite_proto::raftpb::{Message, MessageType};
use ferrite_proto::{LogIndex, MemberId, Term};
use prost::Message as _;

use crate::common;
use crate::common::*;

const PEER_HEADERS: &str =
    "X-Server-Version: 3.7.5\r\nX-Min-Cluster-Version: 3.0.0\r\nX-Etcd-Cluster-ID: cafe\r\n";
const OTHER_CLUSTER: &str =
    "X-Server-Version: 3.7.5\r\nX-Min-Cluster-Version: 3.0.0\r\nX-Etcd-Cluster-ID: CAFE\r\n";
const TOO_OLD: &str =
    "X-Server-Version: 2.3.8\r\nX-Min-Cluster-Version: 2.1.0\r\nX-Etcd-Cluster-ID: cafe\r\n";
const TOO_NEW: &str =
    "X-Server-Version: 4.0.0\r\nX-Min-Cluster-Version: 3.8.0\r\nX-Etcd-Cluster-ID: cafe\r\n";

async fn ask(member: &Member, method: &str, path: &str, headers: &str, body: &[u8]) -> String {
    let mut request = format!(
        "{method} {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n{headers}Content-Length: {}\r\n\r\n",
        body.len()
    )
    .into_bytes();
    request.extend_from_slice(body);
    raw(member.addr, &request).await
}

/// Returns the status and the body, and whether the response has the cluster ID.
async fn check(
    member: &Member,
    (method, path, headers, body): (&str, &str, &str, &[u8]),
    (status, text, cluster): (u16, &str, bool),
) {
    let answer = ask(member, method, path, headers, body).await;
    let (head, got) = answer.split_once("\r\n\r\n").unwrap_or((&answer, ""));
    let what = format!("{method} {path} with {headers:?} gave {answer:?}");
    assert!(head.starts_with(&format!("HTTP/1.1 {status} ")), "{what}");
    assert_eq!(got, text, "{what}");
    assert_eq!(head.contains("x-etcd-cluster-id: cafe"), cluster, "{what}");
    if status == 405 {
        let allow = if path.contains("stream") {
            "allow: GET"
        } else {
            "allow: POST"
        };
        assert!(head.contains(allow), "{what}");
    }
    if path.contains("stream") && status != 405 {
        assert!(head.contains("x-server-version: 3.7.5"), "{what}");
    }
}

fn framed(msg: &Message) -> Vec<u8> {
    let mut out = (msg.encoded_len() as u64).to_be_bytes().to_vec();
    out.extend(msg.encode_to_vec());
    out
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_peer_requests_get_etcds_statuses_and_bodies() {
    let a = Member::start(0xab).await;
    a.node.removed.lock().push(MemberId(0xdead));
    let refused = ["incompatible version\n", "cluster ID mismatch\n"];
    for path in ["/raft", "/raft/snapshot"] {
        check(
            &a,
            ("GET", path, "", b""),
            (405, "Method Not Allowed\n", false),
        )
        .await;
        check(&a, ("POST", path, "", b""), (412, refused[0], true)).await;
        check(&a, ("POST", path, TOO_OLD, b""), (412, refused[0], true)).await;
        check(&a, ("POST", path, TOO_NEW, b""), (412, refused[0], true)).await;
        check(
            &a,
            ("POST", path, OTHER_CLUSTER, b""),
            (412, refused[1], true),
        )
        .await;
    }
    let kind = MessageType::MsgHeartbeat;
    let msg = |from, to| fixtures::message(kind, MemberId(from), MemberId(to), Term(1));
    let check_post = async |path: &str, body: &[u8], status: u16, text: &str| {
        check(&a, ("POST", path, PEER_HEADERS, body), (status, text, true)).await;
    };
    let removed = r#"{"message":"cannot process message from removed member"}"#;
    let mismatch = r#"{"message":"cannot process message to mismatch member"}"#;
    for (body, status, text) in [
        (vec![0xff; 5], 400, "error unmarshalling raft message\n"),
        (msg(0xdead, 0xab).encode_to_vec(), 403, removed),
        (msg(1, 2).encode_to_vec(), 500, mismatch),
        (msg(1, 0xab).encode_to_vec(), 204, ""),
    ] {
        check_post("/raft", &body, status, text).await;
    }
    assert_eq!(a.node.received.lock().len(), 1);
    a.node.full.store(true, Ordering::Relaxed);
    let body = msg(1, 0xab).encode_to_vec();
    check_post("/raft", &body, 500, "error processing raft message\n").await;
    a.node.full.store(false, Ordering::Relaxed);

    let wrong_type = framed(&msg(1, 0xab));
    let text = "wrong raft message type\n";
    check_post("/raft/snapshot", &wrong_type, 400, text).await;
    let text = "failed to decode raft message (unexpected EOF)\n";
    check_post("/raft/snapshot", b"abc", 400, text).await;
    let long = (65u64 << 20).to_be_bytes();
    let answer = ask(&a, "POST", "/raft/snapshot", PEER_HEADERS, &long).await;
    assert!(
        answer.contains(" 400 ")
            && answer.contains("failed to decode raft message (rafthttp: error limit exceeded"),
        "{answer}"
    );

    let check_stream = async |stream: &str, headers: &str, status: u16, text: &str| {
        let path = format!("/raft/stream/{stream}");
        check(&a, ("GET", &path, headers, b""), (status, text, true)).await;
    };
    let to = |id: &str| format!("{PEER_HEADERS}X-Raft-To: {id}\r\n");
    check(
        &a,
        ("POST", "/raft/stream/message/1", "", b""),
        (405, "Method Not Allowed\n", false),
    )
    .await;
    check_stream("message/1", "", 412, refused[0]).await;
    check_stream("message/1", OTHER_CLUSTER, 412, refused[1]).await;
    check_stream("msgappv2/1", PEER_HEADERS, 404, "invalid path\n").await;
    check_stream("message", PEER_HEADERS, 404, "invalid path\n").await;
    check_stream("message/zz", PEER_HEADERS, 404, "invalid from\n").await;
    check_stream("message/dead", PEER_HEADERS, 410, "removed member\n").await;
    check_stream("message/77", &to("ab"), 404, "error sender not found\n").await;
    a.transport
        .add_peer(MemberId(0x78), &["http://127.0.0.1:1".to_owned()]);
    check_stream("message/78", PEER_HEADERS, 412, "to field mismatch\n").await;
    check_stream("message/78", &to("ac"), 412, "to field mismatch\n").await;

    check(
        &a,
        ("GET", "/raft/other", "", b""),
        (404, "404 page not found\n", false),
    )
    .await;
    let answer = ask(&a, "DELETE", "/raft/probing", "", b"").await;
    assert!(answer.starts_with("HTTP/1.1 200 OK\r\n"), "{answer}");
    assert!(
        answer.contains("content-type: text/plain; charset=utf-8\r\n"),
        "{answer}"
    );
    assert!(
        answer.contains("{\"OK\":true,\"Now\":\"20") && answer.ends_with("Z\"}\n"),
        "{answer}"
    );
    assert!(
        ask(&a, "GET", "/members", "", b"")
            .await
            .ends_with("{\"path\":\"/members\"}")
    );
    a.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_sends_headers_and_heartbeats_and_is_replaced_by_a_newer_one() {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    let a = Member::start_with(0xab, Options::with_read_timeout_ms(600)).await;
    a.transport
        .add_peer(MemberId(0x78), &["http://127.0.0.1:1".to_owned()]);
    let request = format!(
        "GET /raft/stream/message/78 HTTP/1.1\r\nHost: x\r\n{PEER_HEADERS}X-Raft-To: ab\r\n\r\n"
    );
    let mut first = a.dial().await;
    let begun = Instant::now();
    first.write_all(request.as_bytes()).await.expect("written");
    let mut got = Vec::new();
    let mut beats = 0;
    while beats < 5 {
        assert!(begun.elapsed() < common::WAIT_TIMEOUT, "five heartbeats");
        let n = first.read_buf(&mut got).await.expect("read");
        assert!(
            n > 0,
            "the stream stays open without a word from the reader"
        );
        let beat = b"A\r\n\x00\x00\x00\x00\x00\x00\x00\x02\x08\x08\r\n";
        beats = got.windows(beat.len()).filter(|w| w == beat).count();
    }
    assert!(
        begun.elapsed() > Duration::from_millis(900),
        "at their period, past the read timeout"
    );
    let head = String::from_utf8_lossy(&got);
    assert!(head.starts_with("HTTP/1.1 200 OK\r\n") && head.contains("transfer-encoding: chunked"));
    assert!(!head.contains("content-type"), "{head}");

    let mut second = a.dial().await;
    second.write_all(request.as_bytes()).await.expect("written");
    let closed = tokio::time::timeout(common::WAIT_TIMEOUT, async {
        let mut rest = Vec::new();
        while first.read_buf(&mut rest).await.is_ok_and(|n| n > 0) {}
    });
    closed.await.expect("the older stream ends");
    let mut byte = [0];
    second
        .read_exact(&mut byte)
        .await
        .expect("the newer stream lives");
    a.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_and_slow_connections_are_closed() {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    let a = Member::start_with(0xab, Options::with_read_timeout_ms(300)).await;
    let mut idle = a.dial().await;
    let mut slow = a.dial().await;
    let mut body = a.dial().await;
    let head =
        format!("POST /raft HTTP/1.1\r\nHost: x\r\n{PEER_HEADERS}Content-Length: 10\r\n\r\n1234");
    body.write_all(head.as_bytes()).await.expect("written");
    let mut answer = Vec::new();
    let limit = common::WAIT_TIMEOUT;
    tokio::time::timeout(limit, body.read_to_end(&mut answer))
        .await
        .expect("in time")
        .expect("read");
    let answer = String::from_utf8_lossy(&answer).into_owned();
    assert!(
        answer.contains(" 400 ") && answer.contains("error reading raft message"),
        "{answer}"
    );
    let mut sink = Vec::new();
    let closed = tokio::time::timeout(limit, idle.read_to_end(&mut sink)).await;
    assert!(closed.is_ok(), "an idle connection is closed");
    // A client that sends its header byte by byte is disconnected too.
    let dripping = tokio::time::timeout(limit, async {
        for byte in b"GET /raft/probing HTTP/1.1\r\nHost: x\r\nX-Long: "
            .iter()
            .chain(std::iter::repeat(&b'x'))
        {
            if slow.write_all(&[*byte]).await.is_err() {
                return;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    });
    dripping.await.expect("a dripping connection is closed");

    a.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stalled_reader_loses_its_stream() {
    use tokio::io::AsyncWriteExt;
    record_logs();
    let a = Member::start_with(0xab, Options::with_read_timeout_ms(500)).await;
    a.transport
        .add_peer(MemberId(0x79), &["http://127.0.0.1:1".to_owned()]);
    let request = format!(
        "GET /raft/stream/msgapp/79 HTTP/1.1\r\nHost: x\r\n{PEER_HEADERS}X-Raft-To: ab\r\n\r\n"
    );
    let mut stream = a.dial().await;
    stream.write_all(request.as_bytes()).await.expect("written");
    let writer = [
        ("remote-peer-id", "79"),
        ("stream-writer-type", "stream MsgApp v2"),
    ];
    eventually("attached", || {
        log_count(&writer, "established TCP streaming") == 1
    })
    .await;
    let before = a.unreachable_count(MemberId(0x79));
    let append = Message {
        entries: vec![fixtures::entry(
            LogIndex::ZERO,
            Term::ZERO,
            vec![1; 1 << 20],
        )],
        ..a.message(MessageType::MsgApp, MemberId(0x79))
    };
    a.transport.send(vec![append; 40]);
    assert!(a.transport.stats().members[0].queued > 0);
    eventually("lost", || {
        log_count(&writer, "lost TCP streaming connection with remote peer") == 1
    })
    .await;
    let line = &log_lines(&writer, "lost TCP streaming")[0];
    assert!(line.fields["error"].contains("i/o timeout"), "{line:?}");
    assert!(
        a.node.unreachable.lock()[&MemberId(0x79)] > before,
        "what waited is reported"
    );
    assert_eq!(a.transport.stats().members[0].queued, 0, "and dropped");
    a.stop().await;
}

/// The member that has passed it on would end at a 403.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_forwarded_request_of_a_removed_member_is_dropped_without_a_refusal() {
    let a = Member::start(0xac).await;
    a.node.removed.lock().push(MemberId(0xdead));
    for kind in [MessageType::MsgReadIndex, MessageType::MsgProp] {
        let request = fixtures::message(kind, MemberId(0xdead), MemberId(0xac), Term::ZERO);
        let headers = format!("{PEER_HEADERS}X-Server-From: 1\r\n");
        check(
            &a,
            ("POST", "/raft", &headers, &request.encode_to_vec()),
            (204, "", true),
        )
        .await;
    }
    assert!(a.node.received.lock().is_empty());
    a.stop().await;
}
