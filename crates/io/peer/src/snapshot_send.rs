//! Sends a database to a member that is too far behind for the log.

use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use ferrite_go_text as go_text;
use ferrite_proto::LogIndex;
use ferrite_proto::raftpb::Message;
use http::Method;
use http_body_util::BodyExt;
use tokio::sync::{Notify, mpsc};

use crate::body::{Body, ChannelBody};
use crate::client::{Conn, FetchError, HttpReply, Timeouts};
use crate::codec::encode_message;
use crate::config::SnapshotSource;
use crate::conn::STALL_TIMEOUT;
use crate::format::hex;
use crate::peer::Peer;
use crate::pipeline::{PostError, check_answer};
use crate::stats::{Inflight, add};

const PATH: &str = "/raft/snapshot";
/// Most databases that this member sends at once, as in etcd.
const MAX_IN_FLIGHT: u64 = 16;
/// Bytes read from the file at a time, and most chunks that wait for the socket.
const CHUNK: usize = 256 << 10;
const CHUNKS: usize = 4;
/// After the last byte, the receiver has this long to sync the file and respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(300);
/// Time limit for the rest of a response that has begun.
const RESPONSE_BODY_TIMEOUT: Duration = Duration::from_secs(5);

/// Counts a transfer in progress, and reports it as failed if it is dropped before its result is reported.
struct Transfer {
    peer: Arc<Peer>,
    cancel: Arc<Notify>,
    reported: bool,
    _inflight: Inflight,
}

impl Transfer {
    /// Ends the transfer first: raft may answer the report with the next `MsgSnap` at once.
    fn report(&mut self, ok: bool) {
        if !std::mem::replace(&mut self.reported, true) {
            let core = &self.peer.core;
            let running =
                (self.peer.sending_snapshot.lock()).take_if(|it| Arc::ptr_eq(it, &self.cancel));
            core.sending_snapshots.fetch_sub(1, Ordering::AcqRel);
            if running.is_some() {
                core.handler.report_snapshot(self.peer.id, ok);
            }
        }
    }
}

impl Drop for Transfer {
    fn drop(&mut self) {
        self.report(false);
    }
}

/// Starts the transfer for a `MsgSnap`, and cancels an earlier one to that member. Raft asks again only when it does not wait for
/// that one: the term has changed, or the member has acknowledged the database.
pub(crate) fn start(peer: &Arc<Peer>, msg: Message) {
    let cancel = Arc::new(Notify::new());
    let earlier = peer.sending_snapshot.lock().replace(Arc::clone(&cancel));
    if let Some(earlier) = earlier {
        earlier.notify_one();
        tracing::info!(
            "remote-peer-id" = hex(peer.id),
            "cancelled an earlier database snapshot"
        );
    }
    let in_flight = peer.core.sending_snapshots.fetch_add(1, Ordering::AcqRel);
    let mut transfer = Transfer {
        peer: peer.clone(),
        cancel: Arc::clone(&cancel),
        reported: false,
        _inflight: Inflight::new(peer.counters.clone(), |c| &c.snapshot_send_inflight),
    };
    if in_flight >= MAX_IN_FLIGHT {
        tracing::warn!(
            "remote-peer-id" = hex(peer.id),
            "in-flight" = MAX_IN_FLIGHT,
            "dropped a database snapshot since too many are being sent"
        );
        return transfer.report(false);
    }
    peer.spawn(async move {
        tokio::select! {
            () = run(transfer, msg) => {}
            () = cancel.notified() => {}
        }
    });
}

async fn run(mut transfer: Transfer, msg: Message) {
    let peer = transfer.peer.clone();
    let core = peer.core.clone();
    let begun = Instant::now();
    let index = snapshot_index(&msg);
    let handler = core.handler.clone();
    let source = match tokio::task::spawn_blocking(move || handler.open_snapshot(&msg)).await {
        Ok(Ok(source)) => source,
        Ok(Err(error)) => return failed(&mut transfer, index, 0, &error),
        Err(error) => return failed(&mut transfer, index, 0, &error.to_string()),
    };
    let size = source.size;
    let index = snapshot_index(&source.message);
    tracing::info!(
        "snapshot-index" = index.0,
        "remote-peer-id" = hex(peer.id),
        bytes = size,
        size = go_text::size(size),
        "sending database snapshot"
    );
    let Some(url) = peer.picker.pick() else {
        let error = "the member has no peer URL that can be used";
        return failed(&mut transfer, index, size, error);
    };
    match post(&peer, &url, source).await {
        Ok(()) => {
            peer.status.activate();
            peer.sent(size);
            add(&peer.counters.snapshot_send_success, 1);
            peer.counters.snapshot_send_seconds.observe(begun.elapsed());
            tracing::info!(
                "snapshot-index" = index.0,
                "remote-peer-id" = hex(peer.id),
                bytes = size,
                size = go_text::size(size),
                "sent database snapshot"
            );
            transfer.report(true);
        }
        Err(error) => {
            peer.picker.unreachable(&url);
            failed(&mut transfer, index, size, &error.to_string());
        }
    }
}

pub(crate) fn snapshot_index(msg: &Message) -> LogIndex {
    msg.snapshot
        .as_ref()
        .and_then(|s| s.metadata.as_ref())
        .map_or(LogIndex::ZERO, |m| m.index)
}

fn failed(transfer: &mut Transfer, index: LogIndex, size: u64, error: &str) {
    let peer = transfer.peer.clone();
    tracing::warn!(
        "snapshot-index" = index.0,
        "remote-peer-id" = hex(peer.id),
        bytes = size,
        size = go_text::size(size),
        error,
        "failed to send database snapshot"
    );
    peer.status.deactivate("sendMsgSnap", "post", error);
    add(&peer.counters.sent_failures, 1);
    add(&peer.counters.snapshot_send_failures, 1);
    peer.core.handler.report_unreachable(peer.id);
    transfer.report(false);
}

async fn post(
    peer: &Arc<Peer>,
    url: &Arc<crate::url::PeerUrl>,
    source: SnapshotSource,
) -> Result<(), PostError> {
    let core = &peer.core;
    let limits = Timeouts {
        dial: core.config.dial_timeout,
        read: Some(RESPONSE_TIMEOUT),
        write: Some(STALL_TIMEOUT),
    };
    let mut conn = Conn::open(&*core.connector, url, limits).await?;

    let request = peer
        .request(Method::POST, url, PATH)
        .header(http::header::CONTENT_TYPE, "application/octet-stream")
        .body(snapshot_body(source))
        .map_err(FetchError::from)?;
    let (parts, mut body) = conn.send(request).await?.into_parts();
    let text = match tokio::time::timeout(RESPONSE_BODY_TIMEOUT, conn.collect(&mut body, 64 << 10))
        .await
    {
        Ok(text) => text?,
        Err(_) => {
            let error = FetchError::Timeout {
                url: url.to_string(),
                limit: RESPONSE_BODY_TIMEOUT,
            };
            return Err(error.into());
        }
    };
    let reply = HttpReply {
        status: parts.status,
        headers: parts.headers,
        body: text,
    };
    match check_answer(peer, url, PATH, &reply) {
        // The response body holds the receiver's reason.
        Err(PostError::Other(error)) => Err(PostError::Other(format!(
            "{error}: {}",
            String::from_utf8_lossy(&reply.body).trim_end()
        ))),
        other => other,
    }
}

/// Returns a body with the message of `source` and the bytes that follow it.
pub fn snapshot_body(source: SnapshotSource) -> Body {
    let (chunks, body) = mpsc::channel(CHUNKS);
    tokio::task::spawn_blocking(move || read_out(source, &chunks));
    ChannelBody::new(body).boxed_unsync()
}

/// Reads the database on a blocking thread. Ends when the receiver of `chunks` is dropped.
fn read_out(source: SnapshotSource, chunks: &mpsc::Sender<io::Result<Bytes>>) {
    let SnapshotSource {
        message,
        size,
        mut read,
    } = source;
    let mut head = BytesMut::new();
    encode_message(&message, &mut head);
    if chunks.blocking_send(Ok(head.freeze())).is_err() {
        return;
    }
    let mut left = size;
    while left > 0 {
        let want = CHUNK.min(usize::try_from(left).unwrap_or(CHUNK));
        let mut chunk = vec![0; want];
        let chunk = match read.read(&mut chunk) {
            Ok(0) => {
                let text = format!("the database ended {left} bytes before its size of {size}");
                Err(io::Error::new(io::ErrorKind::UnexpectedEof, text))
            }
            Ok(n) => {
                left -= n as u64;
                chunk.truncate(n);
                Ok(Bytes::from(chunk))
            }
            Err(e) if e.kind() == io::ErrorKind::Interrupted => continue,
            Err(e) => Err(e),
        };
        let stop = chunk.is_err();
        if chunks.blocking_send(chunk).is_err() || stop {
            return;
        }
    }
}
