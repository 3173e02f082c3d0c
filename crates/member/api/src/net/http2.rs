//! Limits for one HTTP/2 connection. `docs/reference/limits.md` compares each of them with etcd's.
//!
//! The HTTP/2 library also closes a connection after 100 empty DATA frames that end no request. gRPC clients send none.
//! Unlike etcd, the server goes on reading from a client that does not read: two sides that both stop could wait for each other.

use hyper::server::conn::http2;
use hyper_util::rt::TokioTimer;

use ferrite_settings::listeners::GrpcLimits;

/// Flow-control window of a connection, in bytes. The HTTP/2 library closes connections that send many small DATA
/// frames, and its threshold grows with this window: below 16 MiB it closes healthy ones.
const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;
/// Flow-control window of a call, in bytes: a request of the largest default size fits at once.
const STREAM_WINDOW_BYTES: u32 = 2 << 20;
/// Maximum decoded size of a request's headers, in bytes. Tokens and trace contexts take a few kilobytes.
const HEADER_LIST_BYTES_MAX: u32 = 256 << 10;
/// Maximum number of calls that the client cancelled before the server started them. A client only reaches this if it
/// starts and cancels that many calls while the server does not read at all. An attacker who cancels every call at
/// once reaches it within a megabyte.
const CANCELLED_UNSTARTED_MAX: usize = 2_048;

/// Returns a builder for server connections with these limits. `executor` runs their calls.
pub fn builder<E>(calls: GrpcLimits, executor: E) -> http2::Builder<E> {
    let mut builder = http2::Builder::new(executor);
    builder
        .timer(TokioTimer::new())
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .max_header_list_size(HEADER_LIST_BYTES_MAX)
        .max_concurrent_streams(calls.max_concurrent_streams)
        .max_pending_accept_reset_streams(Some(CANCELLED_UNSTARTED_MAX))
        // The library counts the streams that it resets itself over the lifetime of a connection, so any limit
        // ends a connection that lives long enough. Such a stream costs less than a call that is served.
        .max_local_error_reset_streams(None);
    if let Some((interval, timeout)) = calls.keepalive {
        builder
            .keep_alive_interval(Some(interval))
            .keep_alive_timeout(timeout);
    }
    builder
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::frames::PREFACE;
    use ::http::{Request, Response};
    use bytes::Bytes;
    use http_body_util::Empty;
    use hyper::body::Incoming;
    use hyper::service::service_fn;
    use hyper_util::rt::{TokioExecutor, TokioIo};
    use std::convert::Infallible;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};

    const HEADERS: u8 = 1;
    const RST_STREAM: u8 = 3;
    const SETTINGS: u8 = 4;
    const PING: u8 = 6;
    const GOAWAY: u8 = 7;
    /// END_STREAM and END_HEADERS. In a PING frame, the lower bit is ACK.
    const WHOLE: u8 = 5;

    fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
        let length = u32::try_from(payload.len()).expect("short").to_be_bytes();
        let head = [&length[1..], &[kind, flags], &stream.to_be_bytes()].concat();
        [&head, payload].concat()
    }

    /// Reads until the server answers a ping or sends GOAWAY, and returns GOAWAY's debug data.
    async fn verdict(client: &mut DuplexStream) -> Option<String> {
        loop {
            let mut head = [0; 9];
            client.read_exact(&mut head).await.expect("a frame");
            let length = u32::from_be_bytes([0, head[0], head[1], head[2]]);
            let mut payload = vec![0; length as usize];
            client.read_exact(&mut payload).await.expect("a payload");
            match (head[3], head[4]) {
                (PING, 1) => return None,
                (GOAWAY, _) => return Some(String::from_utf8_lossy(&payload[8..]).into_owned()),
                _ => {}
            }
        }
    }

    #[tokio::test]
    async fn excessive_stream_resets_close_the_connection() {
        // `:method: POST`, `:scheme: http` and `:path: /`, all from the static table.
        const SHORTEST: &[u8] = &[0x83, 0x86, 0x84];
        for (calls, end) in [(2_000, None), (40_000, Some("too_many_resets"))] {
            let mut input = [PREFACE, &frame(SETTINGS, 0, 0, &[])].concat();
            for stream in (1..2 * calls).step_by(2) {
                input.extend(frame(HEADERS, WHOLE, stream, SHORTEST));
                input.extend(frame(RST_STREAM, 0, stream, &[0, 0, 0, 8]));
            }
            input.extend(frame(PING, 0, 0, &[0; 8]));
            let (server, mut client) = tokio::io::duplex(4 << 20);
            client.write_all(&input).await.expect("it fits");
            let service = service_fn(async |_: Request<Incoming>| {
                Ok::<_, Infallible>(Response::new(Empty::<Bytes>::new()))
            });
            let limits = GrpcLimits {
                max_concurrent_streams: u32::MAX,
                ..GrpcLimits::default()
            };
            let connection = builder(limits, TokioExecutor::new())
                .serve_connection(TokioIo::new(server), service);
            let serving = tokio::spawn(connection);
            assert_eq!(verdict(&mut client).await.as_deref(), end, "{calls} calls");
            drop(client);
            let _ended = serving.await.expect("no panic");
        }
    }
}
