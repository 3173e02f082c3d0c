//! A client sends each small message in a frame of its own, as gRPC's clients do, and reads the responses only later.

use ferrite_testkit::{Cluster, ServerKind, WAIT_TIMEOUT};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use crate::beside_others;
use crate::proxies::grpc_proxy::Proxy;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
const END_HEADERS: u8 = 4;
/// They fit into the flow-control window of a call.
const MESSAGES: usize = 70_000;
const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).expect("short").to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// The responses on one connection with one call.
struct Responses {
    socket: BufReader<TcpStream>,
    data: Vec<u8>,
}

impl Responses {
    /// Reads a frame and returns its type.
    async fn read(&mut self) -> u8 {
        let mut head = [0; 9];
        let read = tokio::time::timeout(WAIT_TIMEOUT, self.socket.read_exact(&mut head));
        read.await.expect("a frame in time").expect("a frame");
        let mut payload = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
        self.socket
            .read_exact(&mut payload)
            .await
            .expect("a payload");
        match head[3] {
            DATA => self.data.extend(payload),
            GOAWAY | RST_STREAM => panic!("closed: {}", String::from_utf8_lossy(&payload)),
            _ => {}
        }
        head[3]
    }

    async fn send(&mut self, bytes: &[u8]) {
        let written = tokio::time::timeout(WAIT_TIMEOUT, self.socket.write_all(bytes));
        (written.await.expect("the server reads")).expect("an open connection");
    }
}

/// Sends [`MESSAGES`] copies of a message while the window for responses is closed. Then opens it, and reads `answers` responses.
async fn send_before_reading(address: &str, path: &str, message: &[u8], answers: usize) {
    let socket = TcpStream::connect(address.trim_start_matches("http://")).await;
    let mut responses = Responses {
        socket: BufReader::new(socket.expect("a connection")),
        data: Vec::new(),
    };
    let headers = [
        (":method", "POST"),
        (":scheme", "http"),
        (":path", path),
        (":authority", "localhost"),
        ("content-type", "application/grpc"),
        ("te", "trailers"),
    ];
    let headers = headers.map(|(name, value)| (name.as_bytes(), value.as_bytes()));
    let headers = loona_hpack::Encoder::new().encode(headers);
    responses.send(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await;
    responses.send(&frame(SETTINGS, 0, 0, &[])).await;
    // The server grants its windows first.
    while responses.read().await != WINDOW_UPDATE {}
    responses.send(&frame(SETTINGS, 1, 0, &[])).await;
    responses
        .send(&frame(HEADERS, END_HEADERS, 1, &headers))
        .await;
    let length = u32::try_from(message.len()).expect("short").to_be_bytes();
    let request = frame(DATA, 0, 1, &[&[0], &length[..], message].concat());
    responses.send(&request.repeat(MESSAGES)).await;
    responses.send(&frame(PING, 0, 0, &[0; 8])).await;
    while responses.read().await != PING {}
    for stream in [0, 1] {
        let update = frame(WINDOW_UPDATE, 0, stream, &(1_u32 << 30).to_be_bytes());
        responses.send(&update).await;
    }
    let mut position = 0;
    for _ in 0..answers {
        while responses.data.len() < position + 5 {
            responses.read().await;
        }
        let length = responses.data[position + 1..position + 5].try_into();
        position += 5 + u32::from_be_bytes(length.expect("four bytes")) as usize;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_sends_far_ahead_is_not_disconnected() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder().start().await;
    let member = cluster.member(0).endpoint();
    let dir = tempfile::tempdir().expect("a temporary directory");
    let proxy = Proxy::start(ServerKind::Ferrite, &dir, &[member], &[]).await;
    // A renewal of lease 1, and the creation of a watcher that is refused because its start revision is -1.
    let renewal = [0x08, 1];
    let creation = [&[0x0a, 11, 0x18][..], &[0xff; 9], &[1]].concat();
    let calls = [
        (member, KEEP_ALIVE, &renewal[..], MESSAGES),
        (&proxy.address, KEEP_ALIVE, &renewal, MESSAGES),
        (member, "/etcdserverpb.Watch/Watch", &creation, 5_000),
    ];
    for (address, path, message, answers) in calls {
        send_before_reading(address, path, message, answers).await;
    }
}
