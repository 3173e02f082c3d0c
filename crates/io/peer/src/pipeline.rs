//! The fallback channel: sends each message in its own POST request.
//!
//! A message is sent at most once. Without a response it may still have arrived, and a second copy of a proposal would be
//! applied a second time. Raft repeats what it needs.

use std::sync::Arc;
use std::time::Duration;

use http::{Method, StatusCode};
use prost::Message as _;

use crate::body::full_body;
use crate::client::{Conn, FetchError, HttpReply, Timeouts};
use crate::format::hex;
use crate::headers::{CLUSTER_ID, Incompatible, text};
use crate::peer::Peer;
use crate::queue::Queued;
use crate::stats::add;
use crate::url::PeerUrl;

/// Number of sending tasks per member. The first one sends no bulk messages, so that heartbeats do not wait for large
/// appends.
pub(crate) const WORKERS: usize = 4;
/// A POST fails if there is no response within this time. etcd has no limit, so each unanswered POST occupies a
/// worker.
const POST_TIMEOUT: Duration = Duration::from_secs(30);
/// Close idle connections before the peer's read deadline closes them during a request.
const IDLE: Duration = Duration::from_secs(3);
const ANSWER_LIMIT: usize = 64 << 10;

/// Why a POST to a peer failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PostError {
    #[error(transparent)]
    Fetch(#[from] FetchError),
    #[error("{0}")]
    Incompatible(Incompatible),
    #[error("the member has been permanently removed from the cluster")]
    Removed,
    #[error("{0}")]
    Other(String),
}

/// Whether a response says that the message was sent to the wrong member.
fn names_mismatch(body: &[u8]) -> bool {
    String::from_utf8_lossy(body).contains("to mismatch member")
}

/// Checks the response to a POST of a message or snapshot.
pub(crate) fn check_answer(
    peer: &Peer,
    url: &PeerUrl,
    path: &str,
    reply: &HttpReply,
) -> Result<(), PostError> {
    match reply.status {
        StatusCode::NO_CONTENT => Ok(()),
        _ if names_mismatch(&reply.body) => Err(PostError::Other(format!(
            "another member than {} answers at {url}: a wrong data folder, or a wrong initial-cluster-state, there",
            hex(peer.id)
        ))),
        StatusCode::FORBIDDEN => {
            tracing::warn!(
                "local-member-id" = hex(peer.core.config.member_id),
                "remote-peer-id" = hex(peer.id),
                url = %url,
                "a member says that this one was removed from the cluster"
            );
            peer.core.handler.removed_by_cluster(peer.id);
            Err(PostError::Removed)
        }
        StatusCode::PRECONDITION_FAILED => {
            let body = String::from_utf8_lossy(&reply.body);
            let body = body.strip_suffix('\n').unwrap_or(&body);
            if body == Incompatible::Version.to_string() {
                tracing::error!(
                    "remote-peer-id" = hex(peer.id),
                    "request sent was ignored by peer"
                );
                Err(PostError::Incompatible(Incompatible::Version))
            } else if body == Incompatible::Cluster.to_string() {
                tracing::error!(
                    "remote-peer-id" = hex(peer.id),
                    "remote-peer-cluster-id" = text(&reply.headers, CLUSTER_ID),
                    "local-member-cluster-id" = hex(peer.core.config.cluster_id),
                    "request sent was ignored due to cluster ID mismatch"
                );
                Err(PostError::Incompatible(Incompatible::Cluster))
            } else {
                Err(PostError::Other(format!(
                    "unhandled error {body:?} when precondition failed"
                )))
            }
        }
        status => Err(PostError::Other(format!(
            "unexpected http status {} while posting to \"{url}{path}\"",
            status.canonical_reason().unwrap_or(status.as_str())
        ))),
    }
}

pub(crate) async fn run(peer: Arc<Peer>, worker: usize) {
    let mut kept: Option<(Conn, Arc<PeerUrl>)> = None;
    loop {
        let item = if kept.is_some() {
            match tokio::time::timeout(IDLE, peer.pipeline.pop(worker)).await {
                Ok(item) => item,
                Err(_) => {
                    kept = None;
                    continue;
                }
            }
        } else {
            peer.pipeline.pop(worker).await
        };
        let Some(url) = peer.picker.pick() else {
            peer.give_up(item);
            note_failure(&peer, "the member has no peer URL that can be used");
            continue;
        };
        let bytes = item.len as u64;
        let posted = match connect(&peer, kept.take(), &url).await {
            Ok(conn) => post(&peer, conn, &url, item).await,
            Err(error) => {
                peer.give_up(item);
                Err(error.into())
            }
        };
        match posted {
            Ok(conn) => {
                kept = Some((conn, url));
                peer.status.activate();
                peer.sent(bytes);
            }
            Err(error) => {
                peer.picker.unreachable(&url);
                note_failure(&peer, &error.to_string());
            }
        }
    }
}

fn note_failure(peer: &Peer, error: &str) {
    peer.status.deactivate("pipeline", "write", error);
    add(&peer.counters.sent_failures, 1);
    peer.core.handler.report_unreachable(peer.id);
}

/// Returns the kept connection if it can carry a request to `url`, otherwise a new one.
async fn connect(
    peer: &Peer,
    kept: Option<(Conn, Arc<PeerUrl>)>,
    url: &PeerUrl,
) -> Result<Conn, FetchError> {
    let config = &peer.core.config;
    if let Some((conn, _)) = kept.filter(|(_, of)| **of == *url)
        && let Ok(Some(conn)) = tokio::time::timeout(config.dial_timeout, conn.ready()).await
    {
        return Ok(conn);
    }
    let limits = Timeouts {
        dial: config.dial_timeout,
        read: None,
        write: Some(config.write_timeout),
    };
    Conn::open(&*peer.core.connector, url, limits).await
}

/// Sends a message, and returns the connection for the next one.
async fn post(peer: &Peer, mut conn: Conn, url: &PeerUrl, item: Queued) -> Result<Conn, PostError> {
    let request = peer
        .request(Method::POST, url, "/raft")
        .header(http::header::CONTENT_TYPE, "application/protobuf")
        .body(full_body(item.msg.encode_to_vec()))
        .map_err(FetchError::from)?;
    let reply = tokio::time::timeout(POST_TIMEOUT, conn.fetch(request, ANSWER_LIMIT)).await;
    let reply = reply.map_err(|_| FetchError::Timeout {
        url: url.to_string(),
        limit: POST_TIMEOUT,
    })??;
    // etcd refuses a request of a removed member also if another member has passed it on.
    let is_forwarded = item.msg.from != peer.core.config.member_id;
    if !(is_forwarded && reply.status == StatusCode::FORBIDDEN) {
        check_answer(peer, url, "/raft", &reply)?;
    }
    Ok(conn)
}
