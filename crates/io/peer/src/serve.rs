//! The HTTP server for peers: serves raft's routes and limits every connection.

use std::convert::Infallible;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant, SystemTime};

use bytes::{Bytes, BytesMut};
use ferrite_go_text as go_text;
use ferrite_net::{Listener, Remote, Socket, http1};
use ferrite_proto::raftpb::MessageType;
use ferrite_proto::{LogIndex, MemberId};
use http::header::{ALLOW, CONNECTION, CONTENT_TYPE, HeaderValue};
use http::{HeaderMap, Method, Request, Response, StatusCode};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::service::service_fn;
use prost::Message as _;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;

use crate::body::{Body, full_body};
use crate::client::chain;
use crate::codec::{DecodeError, MESSAGE_LIMIT, MessageDecoder, decode_body};
use crate::config::ReceiveError;
use crate::conn::{Acceptor, BoxFuture, ConnState, DeadlineIo, ReadMode, RejectedConnection};
use crate::format::{hex, parse_hex, rfc3339, type_name};
use crate::headers::{self, CLUSTER_ID, PEER_URLS, RAFT_TO, SERVER_FROM, SERVER_VERSION};
use crate::peer::{Rejected, check_receiver, receive};
use crate::shared_task::SharedTask;
use crate::snapshot_fetch::FETCH_PATH;
use crate::snapshot_recv::{Saver, SlotGuard};
use crate::stats::{Inflight, add};
use crate::stream_out::StreamBody;
use crate::stream_slot::StreamKind;
use crate::transport::Transport;

/// Handles the requests that the transport does not, such as `/members`, `/version` and `/leases`. It must limit the
/// bodies that it reads.
pub type Fallback =
    Arc<dyn Fn(Request<Incoming>) -> BoxFuture<'static, Response<Body>> + Send + Sync>;

/// Largest raft message of a snapshot, in bytes. The database that follows it has no limit.
const SNAPSHOT_MESSAGE_LIMIT: u64 = 64 << 20;
/// When the server stops, connections get at most this long to finish their requests.
const LINGER: Duration = Duration::from_secs(1);
/// Pause after an accept failed because a resource was exhausted.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Serves `/raft`, `/raft/stream/…`, `/raft/snapshot` and `/raft/probing`, and passes all other requests to
/// `fallback`. Returns shortly after `shutdown` is ready, once all connections are closed. Stop the transport first
/// to end its streams at once.
pub async fn serve(
    listener: impl Into<Listener>,
    transport: Transport,
    fallback: Fallback,
    acceptor: Arc<dyn Acceptor>,
    shutdown: impl Future<Output = ()> + Send,
) {
    let listener = listener.into();
    let (stop, stopped) = watch::channel(false);
    let most = transport.shared.core.config.connections_max;
    let slots = Arc::new(Semaphore::new(most));
    let mut connections = JoinSet::new();
    let mut shutdown = std::pin::pin!(shutdown);
    loop {
        let accepted = tokio::select! {
            () = &mut shutdown => break,
            Some(_) = connections.join_next() => continue,
            accepted = listener.accept() => accepted,
        };
        let (stream, remote) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "failed to accept a connection on peer endpoint");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let Ok(permit) = slots.clone().try_acquire_owned() else {
            tracing::warn!(
                "remote-addr" = %remote,
                error = format!("more than {most} connections"),
                "rejected connection on peer endpoint"
            );
            continue;
        };
        let runtime = transport.shared.core.next_runtime();
        let (transport, fallback) = (transport.clone(), fallback.clone());
        let (acceptor, stopped) = (acceptor.clone(), stopped.clone());
        let serve = move |task| async move {
            let server = Server {
                transport,
                fallback,
                remote,
                task,
                stopped: stopped.clone(),
            };
            connection(server, acceptor, stream, stopped).await;
            drop(permit);
        };
        connections.spawn_on(SharedTask::run(serve), runtime);
    }
    drop(listener);
    stop.send_replace(true);
    let _ = tokio::time::timeout(LINGER, async {
        while connections.join_next().await.is_some() {}
    })
    .await;
    connections.shutdown().await;
}

async fn connection(
    server: Server,
    acceptor: Arc<dyn Acceptor>,
    stream: Socket,
    mut stopped: watch::Receiver<bool>,
) {
    let remote = server.remote;
    let (read_timeout, write_timeout) = {
        let config = &server.transport.shared.core.config;
        (config.read_timeout, config.write_timeout)
    };
    let outdated = acceptor.outdated();
    let accepted = tokio::select! {
        accepted = acceptor.accept(stream, remote) => accepted,
        _ = stopped.wait_for(|stop| *stop) => return,
    };
    let io = match accepted {
        Ok(io) => io,
        Err(why) => return log_rejected_connection(remote, &why),
    };
    let state = Arc::new(ConnState::default());
    let io = DeadlineIo::new(io, state.clone(), Some(read_timeout), Some(write_timeout));
    let server = Arc::new(server);
    let service_state = state.clone();
    let service = service_fn(move |request| {
        let server = server.clone();
        let state = service_state.clone();
        async move { Ok::<_, Infallible>(server.handle(request, state).await) }
    });
    let http = http1::Server {
        header_timeout: Some(read_timeout),
        title_case_headers: false,
    };
    let mut conn = std::pin::pin!(http.serve(io, service));
    let stopping = async { stopped.wait_for(|stop| *stop).await.is_ok() };
    tokio::select! {
        // The code that used the connection reports its end.
        _ = conn.as_mut() => return,
        _ = stopping => {}
        () = outdated => {}
    }
    // The sender closes a stream between two writes, so no message is lost.
    if !state.is_silent() {
        conn.as_mut().graceful_shutdown();
        let _ = tokio::time::timeout(LINGER, conn).await;
    }
}

fn log_rejected_connection(remote: Remote, why: &RejectedConnection) {
    let (server_name, error) = (why.server_name.as_str(), why.error.as_str());
    match &why.names {
        _ if why.log_at_debug => tracing::debug!(
            "remote-addr" = %remote,
            "server-name" = server_name,
            error,
            "rejected connection on peer endpoint"
        ),
        Some((addresses, hosts)) => tracing::warn!(
            "remote-addr" = %remote,
            "server-name" = server_name,
            "ip-addresses" = ?addresses,
            "dns-names" = ?hosts,
            error,
            "rejected connection on peer endpoint"
        ),
        None => tracing::warn!(
            "remote-addr" = %remote,
            "server-name" = server_name,
            error,
            "rejected connection on peer endpoint"
        ),
    }
}

struct Server {
    transport: Transport,
    fallback: Fallback,
    remote: Remote,
    /// The task that serves this connection.
    task: Arc<SharedTask>,
    /// Its sender is dropped when the listener has closed all connections.
    stopped: watch::Receiver<bool>,
}

fn plain(status: StatusCode, text: &str) -> Response<Body> {
    let mut response = Response::new(full_body(format!("{text}\n")));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(
        CONTENT_TYPE,
        HeaderValue::from_static("text/plain; charset=utf-8"),
    );
    headers.insert(
        "x-content-type-options",
        HeaderValue::from_static("nosniff"),
    );
    response
}

/// A response that refuses the request.
type Refusal = Box<Response<Body>>;

fn refusal(status: StatusCode, text: &str) -> Refusal {
    Box::new(plain(status, text))
}

fn method_not_allowed(allow: &'static str) -> Response<Body> {
    let mut response = plain(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed");
    response
        .headers_mut()
        .insert(ALLOW, HeaderValue::from_static(allow));
    response
}

fn no_content() -> Response<Body> {
    let mut response = Response::new(full_body(""));
    *response.status_mut() = StatusCode::NO_CONTENT;
    response
}

/// Response to a message that was sent to the wrong member, or by a removed one. A member of etcd takes every 403 for its own
/// removal and stops.
fn forbidden(why: Rejected) -> Option<Response<Body>> {
    let (status, text) = match why {
        Rejected::Removed => (
            StatusCode::FORBIDDEN,
            r#"{"message":"cannot process message from removed member"}"#,
        ),
        Rejected::Mismatch => (
            StatusCode::INTERNAL_SERVER_ERROR,
            r#"{"message":"cannot process message to mismatch member"}"#,
        ),
        Rejected::Unwanted => {
            return Some(plain(StatusCode::PRECONDITION_FAILED, &refused_text(why)));
        }
        Rejected::Refused(_) => return None,
    };
    let mut response = Response::new(full_body(text));
    *response.status_mut() = status;
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    Some(response)
}

/// Why a body could not be read.
#[derive(Debug, thiserror::Error)]
enum BodyError {
    #[error("{}", chain(.0))]
    Http(#[from] hyper::Error),
    #[error("no byte of the body came within {0:?}")]
    Stalled(Duration),
    #[error("body longer than {0} bytes")]
    TooLarge(u64),
    #[error("unexpected EOF")]
    Cut,
    #[error("{0}")]
    Decode(#[from] DecodeError),
}

/// The next chunk of a body. Each chunk must arrive within the read timeout.
async fn next_chunk(body: &mut Incoming, limit: Duration) -> Result<Option<Bytes>, BodyError> {
    loop {
        match tokio::time::timeout(limit, body.frame()).await {
            Err(_) => return Err(BodyError::Stalled(limit)),
            Ok(None) => return Ok(None),
            Ok(Some(Err(e))) => return Err(e.into()),
            Ok(Some(Ok(frame))) => {
                if let Ok(data) = frame.into_data() {
                    return Ok(Some(data));
                }
            }
        }
    }
}

/// Reads and drops the rest of a refused body for a limited time. Closing a connection with unread data resets it,
/// and the sender would see the reset instead of the response. Once it has the response, it stops sending.
fn discard(mut body: Incoming, limit: Duration) {
    if !http_body::Body::is_end_stream(&body) {
        tokio::spawn(tokio::time::timeout(limit, async move {
            while let Ok(Some(_)) = next_chunk(&mut body, limit).await {}
        }));
    }
}

async fn read_whole(body: &mut Incoming, limit: Duration) -> Result<Bytes, BodyError> {
    let mut whole = BytesMut::new();
    while let Some(chunk) = next_chunk(body, limit).await? {
        if (whole.len() + chunk.len()) as u64 > MESSAGE_LIMIT {
            return Err(BodyError::TooLarge(MESSAGE_LIMIT));
        }
        whole.extend_from_slice(&chunk);
    }
    Ok(whole.freeze())
}

impl Server {
    async fn handle(
        self: &Arc<Self>,
        request: Request<Incoming>,
        conn: Arc<ConnState>,
    ) -> Response<Body> {
        conn.set_mode(ReadMode::Handling);
        let path = request.uri().path();
        if path == "/raft" {
            return self.with_cluster_id(self.pipeline(request).await, conn);
        }
        if path == "/raft/snapshot" {
            return self.with_cluster_id(self.snapshot_in_task(request).await, conn);
        }
        if path == "/raft/probing" {
            conn.set_mode(ReadMode::Waiting);
            let now = rfc3339(SystemTime::now());
            let mut response =
                Response::new(full_body(format!("{{\"OK\":true,\"Now\":\"{now}\"}}\n")));
            response.headers_mut().insert(
                CONTENT_TYPE,
                HeaderValue::from_static("text/plain; charset=utf-8"),
            );
            return response;
        }
        if path.starts_with("/raft/stream/") {
            return self.stream(&request, &conn);
        }
        if path.starts_with("/raft/") {
            conn.set_mode(ReadMode::Waiting);
            return plain(StatusCode::NOT_FOUND, "404 page not found");
        }
        let is_download = path == FETCH_PATH;
        let mut response = (self.fallback)(request).await;
        if is_download {
            // No later request may inherit this mode.
            conn.set_mode(ReadMode::Download);
            response
                .headers_mut()
                .insert(CONNECTION, HeaderValue::from_static("close"));
        } else {
            conn.set_mode(ReadMode::Waiting);
        }
        response
    }

    /// Adds the cluster ID to every response except those with status 405.
    fn with_cluster_id(
        &self,
        mut response: Response<Body>,
        conn: Arc<ConnState>,
    ) -> Response<Body> {
        conn.set_mode(ReadMode::Waiting);
        if response.status() != StatusCode::METHOD_NOT_ALLOWED {
            let cluster = self.transport.shared.core.headers.cluster();
            response.headers_mut().insert(CLUSTER_ID, cluster);
        }
        response
    }

    fn check(&self, headers: &HeaderMap) -> Result<(), Refusal> {
        let core = &self.transport.shared.core;
        headers::check(&core.config, headers)
            .map_err(|e| refusal(StatusCode::PRECONDITION_FAILED, &e.to_string()))?;
        if let Some(reason) = core.handler.refusal() {
            return Err(refusal(StatusCode::PRECONDITION_FAILED, reason));
        }
        let from = parse_hex(headers::text(headers, SERVER_FROM)).unwrap_or_default();
        let introduction = headers::text(headers, headers::INTRODUCTION);
        let urls = headers::text(headers, PEER_URLS);
        // The member learns from both checks, so neither is skipped.
        let has_history = core.handler.admits(from, introduction);
        let reason = match core.handler.admits_address(from, introduction, urls) {
            true if has_history => return Ok(()),
            true => "history mismatch",
            false => "peer URL mismatch",
        };
        Err(refusal(StatusCode::PRECONDITION_FAILED, reason))
    }

    fn remember_sender(&self, headers: &HeaderMap) {
        if let Some(id) = parse_hex(headers::text(headers, SERVER_FROM)) {
            self.remember(id, headers);
        }
    }

    fn remember(&self, id: MemberId, headers: &HeaderMap) {
        let urls = headers::text(headers, PEER_URLS);
        if !urls.is_empty() {
            let urls: Vec<String> = urls.split(',').map(str::to_owned).collect();
            self.transport.add_remote(id, &urls);
        }
    }

    fn local(&self) -> String {
        hex(self.transport.shared.core.config.member_id)
    }

    fn unknown_failure(&self) {
        self.transport
            .shared
            .unknown_failures
            .fetch_add(1, Ordering::Relaxed);
    }

    fn unknown_snapshot_failure(&self) {
        self.transport
            .shared
            .unknown_snapshot_failures
            .fetch_add(1, Ordering::Relaxed);
    }

    async fn pipeline(&self, request: Request<Incoming>) -> Response<Body> {
        if request.method() != Method::POST {
            return method_not_allowed("POST");
        }
        let core = &self.transport.shared.core;
        let (parts, mut body) = request.into_parts();
        if let Err(refusal) = self.check(&parts.headers) {
            discard(body, core.config.read_timeout);
            return *refusal;
        }
        self.remember_sender(&parts.headers);
        let bytes = match read_whole(&mut body, core.config.read_timeout).await {
            Ok(bytes) => bytes,
            Err(error) => {
                tracing::warn!(
                    "local-member-id" = self.local(),
                    %error,
                    "failed to read Raft message"
                );
                self.unknown_failure();
                return plain(StatusCode::BAD_REQUEST, "error reading raft message");
            }
        };
        let len = bytes.len() as u64;
        let msg = match decode_body(bytes) {
            Ok(msg) => msg,
            Err(error) => {
                tracing::warn!(
                    "local-member-id" = self.local(),
                    %error,
                    "failed to unmarshal Raft message"
                );
                self.unknown_failure();
                return plain(StatusCode::BAD_REQUEST, "error unmarshalling raft message");
            }
        };
        add(&self.transport.counters(msg.from).received_bytes, len);
        let sender = parse_hex(headers::text(&parts.headers, SERVER_FROM));
        let is_forwarded = sender.is_some_and(|it| it != msg.from);
        match receive(core, msg) {
            Ok(()) => no_content(),
            // The member that has passed the request on would take the refusal for its own removal.
            Err(Rejected::Removed) if is_forwarded => no_content(),
            Err(rejected) => forbidden(rejected).unwrap_or_else(|| {
                tracing::warn!(
                    "local-member-id" = self.local(),
                    error = refused_text(rejected),
                    "failed to process Raft message"
                );
                let mut response = plain(
                    StatusCode::INTERNAL_SERVER_ERROR,
                    "error processing raft message",
                );
                response
                    .headers_mut()
                    .insert(CONNECTION, HeaderValue::from_static("close"));
                response
            }),
        }
    }

    /// Receives a snapshot in a task that outlives the connection. A complete database must reach raft even if the sender or a
    /// proxy gives up during its check and its sync, because each repetition would take as long.
    async fn snapshot_in_task(self: &Arc<Self>, request: Request<Incoming>) -> Response<Body> {
        let (server, mut stopped) = (Arc::clone(self), self.stopped.clone());
        let task = tokio::spawn(async move {
            tokio::select! {
                response = server.snapshot(request) => Some(response),
                _ = stopped.wait_for(|_| false) => None,
            }
        });
        let unfinished = || plain(StatusCode::INTERNAL_SERVER_ERROR, "the member is stopping");
        task.await.ok().flatten().unwrap_or_else(unfinished)
    }

    async fn snapshot(&self, request: Request<Incoming>) -> Response<Body> {
        let begun = Instant::now();
        if request.method() != Method::POST {
            self.unknown_snapshot_failure();
            return method_not_allowed("POST");
        }
        let shared = &self.transport.shared;
        let core = &shared.core;
        let limit = core.config.read_timeout;
        let (parts, mut body) = request.into_parts();
        if let Err(refusal) = self.check(&parts.headers) {
            self.unknown_snapshot_failure();
            discard(body, limit);
            return *refusal;
        }
        self.remember_sender(&parts.headers);

        let mut decoder = MessageDecoder::new(SNAPSHOT_MESSAGE_LIMIT);
        let head = loop {
            match decoder.next_message() {
                Ok(Some(msg)) => break Ok(msg),
                Ok(None) => {}
                Err(error) => break Err(BodyError::from(error)),
            }
            match next_chunk(&mut body, limit).await {
                Ok(Some(chunk)) => decoder.feed(&chunk),
                Ok(None) => break Err(BodyError::Cut),
                Err(error) => break Err(error),
            }
        };
        let msg = match head {
            Ok(msg) => msg,
            Err(error) => {
                tracing::warn!(
                    "local-member-id" = self.local(),
                    %error,
                    "failed to decode Raft message"
                );
                self.unknown_failure();
                self.unknown_snapshot_failure();
                discard(body, limit);
                let text = format!("failed to decode raft message ({error})");
                return plain(StatusCode::BAD_REQUEST, &text);
            }
        };
        let first = decoder.into_rest();
        let from = hex(msg.from);
        let counters = self.transport.counters(msg.from);
        let message_size = msg.encoded_len() as u64;
        add(&counters.received_bytes, message_size);
        let failed = || add(&counters.snapshot_receive_failures, 1);
        if msg.msg_type != MessageType::MsgSnap as i32 {
            tracing::warn!(
                "local-member-id" = self.local(),
                "remote-snapshot-sender-id" = from,
                "message-type" = type_name(msg.msg_type),
                "unexpected Raft message type"
            );
            failed();
            discard(body, limit);
            return plain(StatusCode::BAD_REQUEST, "wrong raft message type");
        }
        let Some(index) = msg
            .snapshot
            .as_ref()
            .and_then(|s| s.metadata.as_ref())
            .map(|m| m.index)
        else {
            failed();
            discard(body, limit);
            let text = "failed to decode raft message (the snapshot has no metadata)";
            return plain(StatusCode::BAD_REQUEST, text);
        };
        // Check this before writing a database that would be refused anyway.
        if let Err(rejected) = check_receiver(core, &msg) {
            failed();
            if let Some(response) = forbidden(rejected) {
                discard(body, limit);
                return response;
            }
        }
        let _inflight = Inflight::new(counters.clone(), |c| &c.snapshot_receive_inflight);
        tracing::info!(
            "local-member-id" = self.local(),
            "remote-snapshot-sender-id" = from,
            "incoming-snapshot-index" = index.0,
            "incoming-snapshot-message-size-bytes" = message_size,
            "incoming-snapshot-message-size" = go_text::size(message_size),
            "receiving database snapshot"
        );
        let saved = self.save(&mut body, first, (index, &msg), limit).await;
        let (size, _slot) = match saved {
            Ok(saved) => saved,
            Err(error) => {
                tracing::warn!(
                    "local-member-id" = self.local(),
                    "remote-snapshot-sender-id" = from,
                    "incoming-snapshot-index" = index.0,
                    error,
                    "failed to save incoming database snapshot"
                );
                failed();
                discard(body, limit);
                let text = format!("failed to save KV snapshot ({error})");
                return plain(StatusCode::INTERNAL_SERVER_ERROR, &text);
            }
        };
        add(&counters.received_bytes, size);
        tracing::info!(
            "local-member-id" = self.local(),
            "remote-snapshot-sender-id" = from,
            "incoming-snapshot-index" = index.0,
            "incoming-snapshot-size-bytes" = size,
            "incoming-snapshot-size" = go_text::size(size),
            "download-took" = go_text::duration(begun.elapsed()),
            "received and saved database snapshot"
        );
        if let Err(rejected) = receive(core, msg) {
            failed();
            return forbidden(rejected).unwrap_or_else(|| {
                let error = refused_text(rejected);
                tracing::warn!(
                    "local-member-id" = self.local(),
                    "remote-snapshot-sender-id" = from,
                    error,
                    "failed to process Raft message"
                );
                let text = format!("failed to process raft message ({error})");
                plain(StatusCode::INTERNAL_SERVER_ERROR, &text)
            });
        }
        add(&counters.snapshot_receive_success, 1);
        counters.snapshot_receive_seconds.observe(begun.elapsed());
        no_content()
    }

    /// Writes the rest of a body to disk. Returns its length, and the slot, which the caller keeps until raft has the message.
    async fn save(
        &self,
        body: &mut Incoming,
        first: Bytes,
        (index, msg): (LogIndex, &ferrite_proto::raftpb::Message),
        limit: Duration,
    ) -> Result<(u64, Option<SlotGuard>), String> {
        let core = &self.transport.shared.core;
        if !core.handler.keeps_databases() {
            let mut bytes = first.len() as u64;
            while let Some(chunk) = next_chunk(body, limit)
                .await
                .map_err(|error| error.to_string())?
            {
                bytes += chunk.len() as u64;
            }
            return Ok((bytes, None));
        }
        let slot = &self.transport.shared.database_slot;
        let download = async {
            let guard = (tokio::time::timeout(limit, slot.take(&*core.handler)).await)
                .map_err(|_| "this member has not installed the previous snapshot".to_owned())?;
            let dir = core.config.snap_dir.clone();
            let mut saver = Saver::start(dir, (index, msg), &*core.handler, guard);
            let mut chunk = first;
            // If the disk fails, `finish` returns the error.
            while chunk.is_empty() || saver.write(chunk).await {
                chunk = match next_chunk(body, limit).await {
                    Ok(Some(chunk)) => chunk,
                    Ok(None) => break,
                    Err(error) => return Err(error.to_string()),
                };
            }
            Ok(saver)
        };
        let saver = (slot.until_superseded(msg.term, download).await)
            .ok_or("a later leader sends a snapshot")??;
        let (saved, guard) = saver.finish().await.map_err(|e| e.to_string())?;
        core.handler.saved_database(saved.took, saved.synced);
        Ok((saved.bytes, Some(guard)))
    }

    fn stream(&self, request: &Request<Incoming>, conn: &Arc<ConnState>) -> Response<Body> {
        let mut response = match self.open_stream(request, conn) {
            Ok(response) => response,
            Err(refusal) => {
                conn.set_mode(ReadMode::Waiting);
                *refusal
            }
        };
        if response.status() != StatusCode::METHOD_NOT_ALLOWED {
            let (core, own) = (&self.transport.shared.core, response.headers_mut());
            own.insert(CLUSTER_ID, core.headers.cluster());
            own.insert(SERVER_VERSION, core.headers.version());
            let asked = request.headers();
            if asked.contains_key(headers::INTRODUCTION)
                && let Some(from) = parse_hex(headers::text(asked, SERVER_FROM))
                && let Some(text) = core.handler.introduction(from)
                && let Ok(text) = HeaderValue::from_bytes(text.as_bytes())
            {
                own.insert(headers::INTRODUCTION, text);
            }
        }
        response
    }

    fn open_stream(
        &self,
        request: &Request<Incoming>,
        conn: &Arc<ConnState>,
    ) -> Result<Response<Body>, Refusal> {
        if request.method() != Method::GET {
            return Err(Box::new(method_not_allowed("GET")));
        }
        let headers = request.headers();
        self.check(headers)?;
        let core = &self.transport.shared.core;
        let path = request.uri().path();
        let (dir, last) = path.rsplit_once('/').unwrap_or((path, ""));
        let kind = [StreamKind::MsgApp, StreamKind::Message]
            .into_iter()
            .find(|kind| kind.path() == dir)
            .ok_or_else(|| refusal(StatusCode::NOT_FOUND, "invalid path"))?;
        let Some(from) = parse_hex(last) else {
            tracing::warn!(
                "local-member-id" = self.local(),
                "remote-peer-id-stream-handler" = self.local(),
                path = last,
                "failed to parse path into ID"
            );
            return Err(refusal(StatusCode::NOT_FOUND, "invalid from"));
        };
        if core.handler.is_removed(from) {
            tracing::warn!(
                "local-member-id" = self.local(),
                "remote-peer-id-stream-handler" = self.local(),
                "remote-peer-id-from" = hex(from),
                "rejected stream from remote peer because it was removed"
            );
            return Err(refusal(StatusCode::GONE, "removed member"));
        }
        let to = headers::text(headers, RAFT_TO);
        if to != self.local() && parse_hex(to).is_some_and(|to| core.handler.shares_urls_with(to)) {
            return Err(refusal(
                StatusCode::PRECONDITION_FAILED,
                "to field mismatch",
            ));
        }
        let Some(peer) = self.transport.peer(from) else {
            self.remember(from, headers);
            tracing::warn!(
                "local-member-id" = self.local(),
                "remote-peer-id-stream-handler" = self.local(),
                "remote-peer-id-from" = hex(from),
                "cluster-id" = hex(core.config.cluster_id),
                "failed to find remote peer in cluster"
            );
            return Err(refusal(StatusCode::NOT_FOUND, "error sender not found"));
        };
        if to != self.local() {
            tracing::warn!(
                "local-member-id" = self.local(),
                "remote-peer-id-stream-handler" = self.local(),
                "remote-peer-id-header" = to,
                "remote-peer-id-from" = hex(from),
                "cluster-id" = hex(core.config.cluster_id),
                "ignored streaming request; ID mismatch"
            );
            return Err(refusal(
                StatusCode::PRECONDITION_FAILED,
                "to field mismatch",
            ));
        }
        let body = StreamBody::attach(peer, kind, conn.clone(), Arc::clone(&self.task));
        Ok(Response::new(body.boxed_unsync()))
    }
}

fn refused_text(rejected: Rejected) -> String {
    match rejected {
        Rejected::Refused(refused @ (ReceiveError::Full | ReceiveError::Stopped)) => {
            refused.to_string()
        }
        Rejected::Removed => "removed member".to_owned(),
        Rejected::Mismatch => "mismatch member".to_owned(),
        Rejected::Unwanted => "another ID or history runs at this URL".to_owned(),
    }
}
