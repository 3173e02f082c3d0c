//! WebSockets for streaming calls. The client's messages are the JSON input of the call, and each line of the
//! response is sent as a message.
//!
//! As in etcd, they are accepted for every path. If the call ends first, the connection is closed without a close
//! frame, also as in etcd.

use std::io;
use std::sync::Arc;

use ::http::header::{
    CONNECTION, COOKIE, ORIGIN, REFERER, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY,
    SEC_WEBSOCKET_PROTOCOL, SEC_WEBSOCKET_VERSION, UPGRADE,
};
use ::http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode};
use bytes::Bytes;
use ferrite_gateway::websocket::{
    Event, FrameDecoder, FrameError, close_frame, derive_accept_key, is_key, pong_frame,
    text_fragment,
};
use ferrite_net::half_close;
use http_body::Body as _;
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, ReadHalf, WriteHalf};
use tokio::sync::{Mutex, mpsc};
use tonic::body::Body;

use super::json_input::JsonInput;
use super::{JSON_FACTOR, Origin, answer, with_authorization};
use crate::grpc::services::CallBudget;
use crate::http::Handler;
use crate::http::endpoints::plain_text;
use crate::net::client_listener::UpgradeTask;
use ferrite_telemetry::slow_requests::RemoteAddr;

/// The only version of the protocol.
const VERSION: HeaderValue = HeaderValue::from_static("13");
/// The subprotocol in which browsers send a token, because they cannot set other headers.
const BEARER: &str = "Bearer";
/// Name of the cookie that holds a token.
const COOKIE_NAME: &str = "token";
/// Most bytes of text in one frame. Control frames can be sent between two frames.
const FRAME_BYTES: usize = 256 << 10;
/// Number of bytes read at a time.
const READ: usize = 16 << 10;

type Connection = TokioIo<hyper::upgrade::Upgraded>;
/// Shared, because responses and control frames are written concurrently.
type Writer = Mutex<WriteHalf<Connection>>;

/// Whether one of the comma-separated values of a header equals `word`.
fn header_contains(headers: &HeaderMap, name: HeaderName, word: &str) -> bool {
    headers.get_all(name).iter().any(|value| {
        let words = value.to_str().unwrap_or_default().split(',');
        words
            .into_iter()
            .any(|token| token.trim().eq_ignore_ascii_case(word))
    })
}

/// Whether a request asks for a WebSocket.
pub fn is_upgrade_request(headers: &HeaderMap) -> bool {
    header_contains(headers, CONNECTION, "upgrade")
        && header_contains(headers, UPGRADE, "websocket")
}

/// Accepts a WebSocket, or returns the error response.
pub fn handshake(
    handler: &Arc<Handler>,
    path: &str,
    request: &mut Request<Incoming>,
    remote: &RemoteAddr,
) -> Response<Body> {
    if request.method() != Method::GET {
        return refused(StatusCode::METHOD_NOT_ALLOWED);
    }
    let headers = request.headers();
    let key = headers.get(SEC_WEBSOCKET_KEY);
    let key = key
        .and_then(|key| key.to_str().ok())
        .filter(|key| is_key(key));
    if !header_contains(headers, SEC_WEBSOCKET_VERSION, "13") {
        return refused(StatusCode::BAD_REQUEST);
    }
    let accepted = key.map(|key| derive_accept_key(key.as_bytes()));
    let Some(accepted) = accepted.and_then(|key| HeaderValue::try_from(key).ok()) else {
        return refused(StatusCode::BAD_REQUEST);
    };
    let protocol = headers.get(SEC_WEBSOCKET_PROTOCOL);
    let bearer = protocol.is_some_and(|text| text.as_bytes().starts_with(BEARER.as_bytes()));
    let inner = inner_headers(headers);
    let Some(afterwards) = request.extensions().get::<UpgradeTask>().cloned() else {
        return refused(StatusCode::INTERNAL_SERVER_ERROR);
    };
    let origin = Origin::of(request.extensions(), remote);
    let upgrade = hyper::upgrade::on(request);
    let (handler, path) = (Arc::clone(handler), path.to_owned());
    afterwards.set(async move {
        if let Ok(connection) = upgrade.await {
            let connection = TokioIo::new(connection);
            serve_connection(&handler, &path, &inner, connection, &origin).await;
        }
    });
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    let headers = response.headers_mut();
    headers.insert(UPGRADE, HeaderValue::from_static("websocket"));
    headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(SEC_WEBSOCKET_ACCEPT, accepted);
    if bearer {
        headers.insert(SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(BEARER));
    }
    response
}

fn refused(status: StatusCode) -> Response<Body> {
    let reason = status.canonical_reason().unwrap_or_default();
    let mut response = plain_text(status, format!("{reason}\n"));
    let headers = response.headers_mut();
    headers.insert(SEC_WEBSOCKET_VERSION, VERSION);
    response.map(|text| Body::new(Full::new(text)))
}

/// Returns the headers that are passed to the call: the authorization, the origin and the referrer.
fn inner_headers(headers: &HeaderMap) -> HeaderMap {
    let mut inner = HeaderMap::new();
    if let Some(protocol) = headers.get(SEC_WEBSOCKET_PROTOCOL)
        && !protocol.is_empty()
    {
        let protocol = String::from_utf8_lossy(protocol.as_bytes());
        // A protocol header without `Bearer,` sets an empty token, which is never valid.
        let token = match protocol.split_once("Bearer,") {
            Some((_, token)) => format!("Bearer {}", token.trim_matches(' ')),
            None => String::new(),
        };
        with_authorization(&mut inner, token.as_bytes());
    }
    for name in [ORIGIN, REFERER] {
        if let Some(value) = headers.get(&name) {
            inner.insert(name, value.clone());
        }
    }
    if let Some(token) = cookie(headers) {
        with_authorization(&mut inner, format!("Bearer {token}").as_bytes());
    }
    inner
}

fn cookie(headers: &HeaderMap) -> Option<&str> {
    headers.get_all(COOKIE).iter().find_map(|cookies| {
        let cookies = cookies.to_str().ok()?.split(';');
        cookies.into_iter().find_map(|cookie| {
            let value = cookie.trim().strip_prefix(COOKIE_NAME)?.strip_prefix('=')?;
            let inner = value.strip_prefix('"').and_then(|v| v.strip_suffix('"'));
            Some(inner.unwrap_or(value))
        })
    })
}

async fn serve_connection(
    handler: &Handler,
    path: &str,
    headers: &HeaderMap,
    connection: Connection,
    origin: &Origin,
) {
    let (reader, writer) = tokio::io::split(connection);
    let writer = Mutex::new(writer);
    let limit = handler.services.receive_max().saturating_mul(JSON_FACTOR);
    // A capacity of one, so that TCP flow control slows a client that sends faster than the call reads.
    let (messages, json) = mpsc::channel(1);
    let answering = async {
        let json = JsonInput::Socket(json);
        let call = answer(handler, path, &Method::POST, headers, json, origin);
        write_messages(call.await.into_body(), &writer, &origin.budget).await
    };
    tokio::select! {
        _ = answering => {}
        () = read_messages(reader, &writer, messages, limit) => {}
    }
    let _gone = writer.lock().await.shutdown().await;
}

/// Sends each line of the body as a message, in several frames if it is long. Returns at the first error.
async fn write_messages(mut body: Body, writer: &Writer, budget: &CallBudget) -> io::Result<()> {
    let mut is_first = true;
    while let Some(frame) = body.frame().await {
        let Ok(text) = frame.map_err(io::Error::other)?.into_data() else {
            continue;
        };
        let _unsent = budget
            .memory()
            .map(|memory| memory.reserve_unsent(text.len()));
        for line in text.split_inclusive(|byte| *byte == b'\n') {
            let ends_message = line.ends_with(b"\n") || body.is_end_stream();
            let mut rest = line.strip_suffix(b"\n").unwrap_or(line);
            while !rest.is_empty() || (ends_message && !is_first) {
                let (part, after) = rest.split_at(rest.len().min(FRAME_BYTES));
                let is_last = ends_message && after.is_empty();
                let frame = text_fragment(part, is_first, is_last);
                writer.lock().await.write_all(&frame).await?;
                if let Some(memory) = budget.memory() {
                    memory.record_progress(part.len());
                }
                (rest, is_first) = (after, is_last);
            }
        }
        writer.lock().await.flush().await?;
    }
    if !is_first {
        let frame = text_fragment(&[], false, true);
        writer.lock().await.write_all(&frame).await?;
    }
    Ok(())
}

/// Passes on the client's messages until it sends a close frame or has left.
async fn read_messages(
    mut reader: ReadHalf<Connection>,
    writer: &Writer,
    messages: mpsc::Sender<Bytes>,
    limit: usize,
) {
    let mut frames = FrameDecoder::new(limit);
    let mut piece = vec![0; READ];
    loop {
        let reply = match frames.next_event() {
            Ok(Some(Event::Message(mut message))) => {
                message.push(b'\n');
                // The call may not read all messages. Continue anyway, to handle control frames.
                let _unwanted = messages.send(message.into()).await;
                continue;
            }
            Ok(Some(Event::Pong)) => continue,
            Ok(Some(Event::Ping(payload))) => pong_frame(&payload),
            Ok(Some(Event::Close(reason))) => return send_close(writer, reason).await,
            Ok(None) => {
                match reader.read(&mut piece).await {
                    Ok(0) => break,
                    // TLS reports this if the client does not announce the end of its input.
                    Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => break,
                    Err(_) => return,
                    Ok(count) => frames.push(piece.get(..count).unwrap_or_default()),
                }
                continue;
            }
            Err(broken) => {
                tracing::debug!(error = %broken, "error reading websocket message");
                return send_close(writer, Some(FrameError::reason(broken))).await;
            }
        };
        if send_frame(writer, &reply).await.is_err() {
            return;
        }
    }
    drop(messages);
    // The client may still read. If it has left, a write fails; an unsolicited pong asks for no reply.
    for delay in half_close::probe_delays() {
        if send_frame(writer, &pong_frame(&[])).await.is_err() {
            return;
        }
        tokio::time::sleep(delay).await;
    }
}

async fn send_frame(writer: &Writer, frame: &[u8]) -> io::Result<()> {
    let mut writer = writer.lock().await;
    writer.write_all(frame).await?;
    writer.flush().await
}

async fn send_close(writer: &Writer, reason: Option<u16>) {
    // Ignore errors: the client may have disconnected.
    let _gone = send_frame(writer, &close_frame(reason)).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(&'static str, &'static str)]) -> HeaderMap {
        let pairs = pairs.iter().map(|(name, value)| {
            (
                HeaderName::from_static(name),
                HeaderValue::from_static(value),
            )
        });
        pairs.collect()
    }

    #[test]
    fn a_token_is_read_from_the_subprotocol_or_a_cookie() {
        for (pairs, wanted) in [
            (&[][..], None),
            (
                &[("sec-websocket-protocol", "Bearer, a.1")],
                Some("Bearer a.1"),
            ),
            (
                &[("sec-websocket-protocol", "Bearer,a.1")],
                Some("Bearer a.1"),
            ),
            (&[("sec-websocket-protocol", "chat")], Some("")),
            (&[("cookie", "x=y; token=b.2")], Some("Bearer b.2")),
            (
                &[
                    ("sec-websocket-protocol", "Bearer, a.1"),
                    ("cookie", "token=\"b.2\""),
                ],
                Some("Bearer b.2"),
            ),
            (&[("authorization", "a.1"), ("accept", "*/*")], None),
        ] {
            let inner = inner_headers(&headers(pairs));
            let token = inner
                .get("authorization")
                .map(|value| value.to_str().unwrap_or_default());
            assert_eq!(token, wanted, "{pairs:?}");
        }
        let inner = inner_headers(&headers(&[("origin", "http://a"), ("host", "b")]));
        assert_eq!(inner.len(), 1);
    }

    #[test]
    fn an_upgrade_needs_both_headers() {
        let asks = |pairs| is_upgrade_request(&headers(pairs));
        assert!(asks(&[
            ("connection", "keep-alive, Upgrade"),
            ("upgrade", "WebSocket")
        ]));
        assert!(!asks(&[
            ("connection", "keep-alive"),
            ("upgrade", "websocket")
        ]));
        assert!(!asks(&[("connection", "upgrade"), ("upgrade", "h2c")]));
    }
}
