//! Requests that a follower sends to the leader for its clients, on the connections of [`crate::pools`].

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_TYPE, HOST};
use http::{HeaderValue, Method, Request};
use tokio::sync::oneshot;

use crate::body::full_body;
use crate::client::{Conn, FetchError, HttpReply, Timeouts};
use crate::headers::CLUSTER_ID;
use crate::peer::Peer;
use crate::pools::{Purpose, Taken};
use crate::url::PeerUrl;

/// Most characters of an unusable response that its error quotes.
const QUOTED_CHARS_MAX: usize = 200;

/// A POST request to another member.
#[derive(Clone, Debug)]
pub struct Forward {
    /// Selects the pool.
    pub purpose: Purpose,
    /// The HTTP path.
    pub path: String,
    /// The token of the client, if the leader needs one.
    pub token: Option<HeaderValue>,
    /// The body.
    pub body: Bytes,
    /// Time limit, from the moment at which the request has its turn in the pool.
    pub timeout: Duration,
    /// Largest body of the response, in bytes.
    pub reply_bytes_max: usize,
}

/// Frees the connections that no request uses.
pub(crate) async fn close_idle_connections(peer: Arc<Peer>) {
    loop {
        tokio::time::sleep(peer.core.config.read_timeout).await;
        peer.pools.close_expired();
    }
}

/// Sends a request once. If the caller leaves while it waits for its turn, the request is not sent.
pub(crate) async fn send<T: Send + 'static>(
    peer: Arc<Peer>,
    request: Forward,
    parse: impl FnOnce(&HttpReply) -> Option<T> + Send + 'static,
) -> Result<T, FetchError> {
    let turn = peer.pools.turn(request.purpose).await;
    let (sender, reply) = oneshot::channel();
    // The exchange has its own task, so that a caller that leaves does not break the connection.
    let own = Arc::clone(&peer);
    peer.spawn(async move {
        let outcome = attempt(&own, request, parse).await;
        drop(turn);
        let _caller_left = sender.send(outcome);
    });
    let stopped = |_| FetchError::Dial(io::Error::other("the transport to the member has stopped"));
    reply.await.map_err(stopped)?
}

/// Chooses where a new connection goes: to the address of an open stream, or else to a listed URL. After a failure at one of them,
/// the caller's repetition goes to the other.
async fn attempt<T>(
    peer: &Peer,
    request: Forward,
    parse: impl FnOnce(&HttpReply) -> Option<T>,
) -> Result<T, FetchError> {
    let Some(target) = peer.pools.route().or_else(|| peer.picker.pick()) else {
        let text = "the member has no peer URL that can be used";
        return Err(FetchError::Url(text.to_owned()));
    };
    let (limit, url) = (request.timeout, request.path.clone());
    let ended = tokio::time::timeout(limit, exchange(peer, request, &target, parse)).await;
    let outcome = ended.unwrap_or(Err(FetchError::Timeout { url, limit }));
    if outcome.is_err() {
        peer.picker.unreachable(&target);
        peer.pools.note_failure(target);
    }
    outcome
}

/// Sends the request on an idle connection, or on a new one to `target`.
async fn exchange<T>(
    peer: &Peer,
    request: Forward,
    target: &Arc<PeerUrl>,
    parse: impl FnOnce(&HttpReply) -> Option<T>,
) -> Result<T, FetchError> {
    let is_current = |url: &PeerUrl| peer.picker.lists(url) || peer.pools.has_stream_to(url);
    let (mut conn, url) = match peer.pools.take(request.purpose, is_current).await {
        Taken::Idle(conn, url) => (*conn, url),
        Taken::MayOpen(_permit) => (open(peer, target).await?, Arc::clone(target)),
    };
    let mut post = Request::builder()
        .method(Method::POST)
        .uri(request.path)
        .header(HOST, url.authority())
        .header(CLUSTER_ID, peer.core.headers.cluster())
        .header(CONTENT_TYPE, "application/protobuf")
        .body(full_body(request.body))?;
    (post.headers_mut()).extend(request.token.map(|token| (AUTHORIZATION, token)));
    let reply = conn.fetch(post, request.reply_bytes_max).await?;
    let answer = parse(&reply).ok_or_else(|| unusable(&url, &reply))?;
    peer.pools.put_back(request.purpose, conn, url);
    Ok(answer)
}

fn unusable(url: &PeerUrl, reply: &HttpReply) -> FetchError {
    let text = String::from_utf8_lossy(&reply.body);
    FetchError::Status {
        url: url.to_string(),
        status: reply.status,
        text: text.trim_end().chars().take(QUOTED_CHARS_MAX).collect(),
    }
}

async fn open(peer: &Peer, url: &PeerUrl) -> Result<Conn, FetchError> {
    let config = &peer.core.config;
    let limits = Timeouts {
        dial: config.dial_timeout,
        read: None,
        write: Some(config.write_timeout),
    };
    Conn::open(&*peer.core.connector, url, limits).await
}
