//! Misbehaving clients, which must cost only themselves: hundreds of connections, half a handshake, endless
//! headers, calls that are started and dropped, pings, garbage. Another client must be served meanwhile.

use std::time::{Duration, Instant};

use ferrite_testkit::{
    CertParams, Client, Cluster, Pki, Ports, WAIT_TIMEOUT, eventually, pb, requests,
};
use prost::Message as _;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use crate::support::wire::{
    self, CONTINUATION, END_HEADERS, END_STREAM, GOAWAY, HEADERS, PING, RESET, SETTINGS, Wire,
    call, connect, frame,
};
use crate::{beside_others, put};

/// The file descriptors of a member that is to run out of them. With two processors it reserves 150 for itself, and the rest
/// is for clients.
const DESCRIPTORS: u64 = 250;
const PLACES: usize = 100;

/// Whether the server ends the connection in time.
async fn ends(stream: &mut TcpStream) -> bool {
    wire::to_the_end(stream, WAIT_TIMEOUT).await.is_some()
}

/// Puts `times` keys, one after another.
async fn served(client: &Client, what: &str, times: usize) {
    for n in 0..times {
        put(client, &format!("{what}{n}"), "v").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_flood_evicts_only_idle_connections() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder()
        .descriptors(DESCRIPTORS)
        .variable("GOMAXPROCS", "2")
        .start()
        .await;
    let member = cluster.member(0);
    let client = cluster.client(0);
    put(&client, "before", "v").await;
    // A client that keeps its connection open, with a call in progress.
    let mut watching = Wire::open(member.endpoint()).await;
    let health = call("/grpc.health.v1.Health/Watch", &[]);
    watching.begin(1, &health, &wire::message(false, &[])).await;
    watching.next_of(wire::DATA).await.expect("an answer");
    let mut silent = Vec::new();
    for _ in 0..3 * PLACES / 2 {
        silent.push(connect(member.endpoint()).await);
    }
    let newcomer = cluster.client(0);
    served(&newcomer, "new", 20).await;
    served(&client, "old", 20).await;
    member.await_log("too many client connections").await;
    for stream in silent.iter_mut().take(PLACES / 3) {
        assert!(ends(stream).await, "the first lose their places");
    }
    watching
        .begin(
            3,
            &call("/etcdserverpb.KV/Range", &[]),
            &wire::message(false, b"\x0a\x01a"),
        )
        .await;
    assert_eq!(watching.answer(3).await.0["grpc-status"], "0");
    let open = std::fs::read_dir(format!("/proc/{}/fd", member.pid().expect("it runs")))
        .expect("Linux")
        .count();
    assert!(open < PLACES + 60, "{open} descriptors");
    drop(silent);
    served(&cluster.client(0), "after", 5).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_that_renews_a_lease_keeps_its_slot() {
    let _turn = beside_others().await;
    let mut ports = Ports::default();
    let metrics = format!("http://127.0.0.1:{}", ports.take());
    let cluster = Cluster::builder()
        .descriptors(200)
        .variable("GOMAXPROCS", "2")
        .extra_args(&[&format!("--listen-metrics-urls={metrics}")])
        .start()
        .await;
    let member = cluster.member(0);
    let mut kept = Wire::open(member.endpoint()).await;
    let mut streams = (1..).step_by(2);
    let mut ask = async |method: &str, request: Vec<u8>| {
        let stream = streams.next().expect("a number");
        let headers = call(&format!("/etcdserverpb.Lease/{method}"), &[]);
        kept.begin(stream, &headers, &wire::message(false, &request))
            .await;
        let (headers, _) = kept.answer(stream).await;
        assert_eq!(headers.get("grpc-status").map(String::as_str), Some("0"));
    };
    let grant = pb::LeaseGrantRequest { ttl: 60, id: 1 };
    ask("LeaseGrant", grant.encode_to_vec()).await;
    let mut watching = Vec::new();
    // The member has 50 slots.
    for number in 1..=80 {
        let mut other = Wire::open(member.endpoint()).await;
        let health = call("/grpc.health.v1.Health/Watch", &[]);
        other.begin(1, &health, &wire::message(false, &[])).await;
        if number < 50 {
            other.next_of(wire::DATA).await.expect("an answer");
        }
        watching.push(other);
    }
    member.await_log("too many client connections").await;
    // Renew for longer than an eviction takes.
    for _ in 0..5 {
        tokio::time::sleep(Duration::from_millis(250)).await;
        let renew = pb::LeaseKeepAliveRequest { id: 1 };
        ask("LeaseKeepAlive", renew.encode_to_vec()).await;
    }
    assert_eq!(
        wire::get(&metrics, "/livez").await.status,
        "HTTP/1.1 200 OK"
    );
    // The connections that wait are served when others close.
    let mut last = watching.pop().expect("a connection");
    drop(watching);
    last.next_of(wire::DATA).await.expect("an answer");
}

#[tokio::test(flavor = "multi_thread")]
async fn too_few_descriptors_are_refused_at_start() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder()
        .descriptors(150)
        .variable("GOMAXPROCS", "2")
        .build();
    cluster.member(0).start();
    let status = cluster.member(0).exit(WAIT_TIMEOUT).await;
    assert_eq!(status.code(), Some(1));
    let said = "file descriptor limit of etcd process is too low; please set higher";
    assert!(cluster.member(0).logs(said));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_incomplete_handshake_is_closed_after_ten_seconds() {
    let _turn = beside_others().await;
    let dir = tempfile::tempdir().expect("a folder");
    let pki = Pki::new(dir.path(), "ca");
    let cert_files = pki.issue("server", &CertParams::hosts(&["127.0.0.1"]));
    let flags = [
        format!("--cert-file={}", cert_files.cert),
        format!("--key-file={}", cert_files.key),
        format!("--peer-cert-file={}", cert_files.cert),
        format!("--peer-key-file={}", cert_files.key),
    ];
    let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
    let cluster = Cluster::builder()
        .encrypted_clients(pki.client(None))
        .encrypted_peers()
        .extra_args(&flags)
        .start()
        .await;
    let member = cluster.member(0);
    let start = Instant::now();
    let mut half = Vec::new();
    for begun in [&b""[..], b"\x16\x03\x01\x02\x00\x01"] {
        for url in [member.endpoint(), member.peer_url()] {
            for _ in 0..20 {
                let mut stream = connect(url).await;
                stream.write_all(begun).await.expect("sent");
                half.push(stream);
            }
        }
    }
    served(&cluster.client(0), "meanwhile", 20).await;
    for stream in &mut half {
        assert!(ends(stream).await);
    }
    assert!(
        start.elapsed() > Duration::from_secs(9),
        "{:?}",
        start.elapsed()
    );
    served(&cluster.client(0), "after", 3).await;
}

/// A flag limits how long a connection on the peer port may be silent; its minimum is five seconds.
#[tokio::test(flavor = "multi_thread")]
async fn an_idle_peer_connection_is_closed_after_the_read_timeout() {
    let _turn = beside_others().await;
    let lasts = async |flag: &str| {
        let cluster = Cluster::builder().extra_args(&[flag]).start().await;
        let start = Instant::now();
        let mut stream = connect(cluster.member(0).peer_url()).await;
        stream.write_all(b"GET /version HT").await.expect("sent");
        assert!(ends(&mut stream).await);
        start.elapsed()
    };
    let (short, long) = tokio::join!(
        lasts("--raft-read-timeout=10ms"),
        lasts("--raft-read-timeout=9s")
    );
    let seconds = Duration::from_secs;
    assert!(
        short >= seconds(5) && long >= seconds(9),
        "{short:?} {long:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn peer_connections_are_limited() {
    let _turn = beside_others().await;
    // Each thread takes descriptors too.
    let cluster = Cluster::builder()
        .members(3)
        .descriptors(DESCRIPTORS)
        .variable("GOMAXPROCS", "16")
        .start()
        .await;
    let member = cluster.member(0);
    let mut flood = Vec::new();
    for _ in 0..3 * PLACES / 2 {
        flood.push(connect(member.peer_url()).await);
        flood.push(connect(member.endpoint()).await);
    }
    served(&cluster.client(0), "meanwhile", 20).await;
    assert!(member.logs("more than 100 connections"));
    drop(flood);
    cluster.wait_healthy().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn malformed_input_closes_only_its_own_connection() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder().start().await;
    let member = cluster.member(0);
    let endpoint = member.endpoint();
    let client = cluster.client(0);
    put(&client, "before", "v").await;
    let before = member.resident_bytes();
    let load = served(&client, "during", 100);
    let bad = async {
        // Garbage of various lengths.
        let mut noise = 1_u64;
        for length in [1, 30, 5_000, 300_000] {
            let mut bytes = Vec::with_capacity(length);
            while bytes.len() < length {
                noise = noise
                    .wrapping_mul(6_364_136_223_846_793_005)
                    .wrapping_add(1);
                bytes.push((noise >> 56) as u8 | 0x80);
            }
            bytes.push(0);
            let answer = wire::told(endpoint, &bytes).await;
            assert!(answer.is_empty(), "{length}");
            let mut wire = Wire::open(endpoint).await;
            wire.send(&frame(
                HEADERS,
                END_HEADERS | END_STREAM,
                1,
                &bytes[..length.min(16_000)],
            ))
            .await;
            wire.send(&bytes).await;
            assert!(wire.next_of(GOAWAY).await.is_some() || wire.next().await.is_none());
        }
        // A request line and headers of HTTP/1 without end.
        let long = [&b"GET /"[..], &vec![b'a'; 100_000]].concat();
        assert!(wire::told(endpoint, &long).await.is_empty());
        let many = [&b"GET / HTTP/1.1\r\n"[..], &b"a: b\r\n".repeat(200_000)].concat();
        let answer = wire::told(endpoint, &many).await;
        assert!(
            answer.is_empty() || answer.starts_with(b"HTTP/1.1 431"),
            "{answer:?}"
        );
        let giant = [&b"GET / HTTP/1.1\r\nx: "[..], &vec![b'x'; 2_000_000]].concat();
        let answer = wire::told(endpoint, &giant).await;
        assert!(
            answer.is_empty() || answer.starts_with(b"HTTP/1.1 431"),
            "{answer:?}"
        );
        // A header block of HTTP/2 without end.
        let mut endless = Wire::open(endpoint).await;
        endless
            .send(&frame(HEADERS, 0, 1, &call("/a/b", &[])))
            .await;
        let piece = frame(
            CONTINUATION,
            0,
            1,
            &wire::block(&[("x", &"y".repeat(120))]).repeat(100),
        );
        let mut sent = 0;
        while sent < 64 << 20 && endless.send(&piece).await {
            sent += piece.len();
        }
        assert!(sent < 64 << 20, "endless headers were read to their end");
        // Calls that are started and dropped at once.
        let mut rapid = Wire::open(endpoint).await;
        let dropped = |stream| {
            let head = frame(
                HEADERS,
                END_HEADERS,
                stream,
                &call("/etcdserverpb.Watch/Watch", &[]),
            );
            [head, frame(RESET, 0, stream, &[0, 0, 0, 8])].concat()
        };
        let mut stream = 1;
        while stream < 200_000 && rapid.send(&dropped(stream)).await {
            stream += 2;
        }
        // The connection ends if the server could not keep up; otherwise the calls did not affect other clients.
        if stream < 200_000
            && let Some(goodbye) = rapid.next_of(GOAWAY).await
        {
            assert_eq!(wire::goodbye(&goodbye).0, 11, "{goodbye:?}");
        }
        // Tens of thousands of pings and settings frames.
        for kind in [PING, SETTINGS] {
            let mut flood = Wire::open(endpoint).await;
            let payload: &[u8] = if kind == PING { &[1; 8] } else { &[] };
            let many = frame(kind, 0, 0, payload).repeat(1_000);
            for _ in 0..50 {
                if !flood.send(&many).await {
                    break;
                }
            }
        }
    };
    tokio::join!(load, bad);
    assert_eq!(member.exited(), None);
    let grown = eventually("memory is given back", WAIT_TIMEOUT, async || {
        let grown = member.resident_bytes().saturating_sub(before);
        (grown < 96 << 20).then_some(grown)
    })
    .await;
    eprintln!(" {grown} bytes more");
}

/// A client requests much data and reads none of it. The server buffers only a limited amount, then closes this
/// connection and no other.
#[tokio::test(flavor = "multi_thread")]
async fn unread_responses_end_their_connection() {
    const VALUE_BYTES: usize = 1 << 20;
    const VALUES: usize = 5;
    const LIMIT_BYTES: u64 = 128 << 20;
    const CALLS: u32 = 50;
    let _turn = beside_others().await;
    let limit = LIMIT_BYTES.to_string();
    let cluster = Cluster::builder()
        .extra_args(&["--memory-limit-bytes", limit.as_str()])
        .start()
        .await;
    let member = cluster.member(0);
    let client = super::fairness::patient(&cluster, 0);
    let large = || requests::range("large", "largf");
    for number in 0..VALUES {
        let request = requests::put(format!("large{number}"), vec![7; VALUE_BYTES]);
        client.kv().put(request).await.expect("a put");
    }
    let message = wire::message(false, &large().encode_to_vec());
    let head = call("/etcdserverpb.KV/Range", &[]);
    // The initial flow-control window of a stream: no data at all, or one byte.
    for window in [0_u32, 1] {
        let mut hoarders = Vec::new();
        for _ in 0..16 {
            let mut hoarder = Wire::open(member.endpoint()).await;
            let setting = [&[0, 4][..], &window.to_be_bytes()].concat();
            hoarder.send(&frame(SETTINGS, 0, 0, &setting)).await;
            for number in 0..CALLS {
                hoarder.begin(1 + 2 * number, &head, &message).await;
            }
            hoarders.push(hoarder);
        }
        // The clients request four thousand megabytes. The server keeps an eighth of the limit, and closes
        // connections when they have read nothing for some seconds.
        let mut ends = tokio::task::JoinSet::new();
        for mut hoarder in hoarders {
            ends.spawn(async move { while hoarder.next().await.is_some() {} });
        }
        for _ in 0..2 {
            tokio::time::timeout(WAIT_TIMEOUT, ends.join_next())
                .await
                .expect("a connection that takes nothing ends");
        }
        for _ in 0..5 {
            let found = client.kv().range(large()).await.expect("others read");
            assert_eq!(found.into_inner().kvs.len(), VALUES);
        }
        served(&client, "beside", 20).await;
    }
    member.await_log("does not take what it asked for").await;
    let peak = member.peak_bytes();
    assert!(peak < LIMIT_BYTES, "{peak} bytes");
    assert_eq!(member.exited(), None);
}
