//! Fetches a database from a Ferrite member, without raft. A member whose own database is damaged does that.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use ferrite_proto::raftpb::Message;
use http::{Method, Request, StatusCode};

use crate::body::full_body;
use crate::client::{Conn, FetchError, HttpClient, Timeouts};
use crate::codec::{MESSAGE_LIMIT, MessageDecoder};
use crate::config::SnapshotCheck;
use crate::conn::Dialer;
use crate::snapshot_recv::Saver;
use crate::snapshot_send::{STALL_TIMEOUT, snapshot_index};
use crate::url::PeerUrl;

/// A GET of this path returns a [`SnapshotOffer`]. A POST with a [`SnapshotRequest`] returns the database.
pub const FETCH_PATH: &str = "/ferrite/snapshot";
/// Time limit of a connection, and of a request for an offer.
const ASK_TIMEOUT: Duration = Duration::from_secs(3);
/// Largest offer or refusal, in bytes.
const TEXT_BYTES_MAX: usize = 64 << 10;

/// What a member says about its database.
#[derive(Debug, Clone, Copy, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SnapshotOffer {
    /// The ID of its cluster.
    pub cluster_id: u64,
    /// Whether the member knows of damage in its database.
    pub damaged: bool,
    /// The size of the database in bytes.
    pub bytes: u64,
}

/// Asks for a database.
#[derive(Debug, Clone, Copy, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SnapshotRequest {
    /// The ID of the cluster.
    pub cluster_id: u64,
    /// The member that asks.
    pub member_id: u64,
    /// The lowest applied index that the database may have.
    pub index: u64,
}

/// Asks a member at its peer URLs for its offer. Returns `None` if its program makes none, as etcd.
///
/// # Errors
/// The member does not answer.
pub async fn ask_snapshot_offer(
    dialer: &Dialer,
    urls: &[String],
) -> Result<Option<SnapshotOffer>, FetchError> {
    let client = HttpClient::new(dialer, ASK_TIMEOUT, TEXT_BYTES_MAX);
    match client.get_json(urls, FETCH_PATH, &[]).await {
        Ok((offer, _)) => Ok(Some(offer)),
        Err(FetchError::Status {
            status: StatusCode::NOT_FOUND,
            ..
        }) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Fetches a database, and saves it in `snap_dir` like one that a leader has sent. Returns the message that came with it.
///
/// # Errors
/// Why the member has refused, the transfer has failed, or the check has.
pub async fn fetch_snapshot(
    (dialer, url): (&Dialer, &str),
    request: SnapshotRequest,
    snap_dir: &Path,
    check: impl FnOnce(&Message) -> Box<dyn SnapshotCheck>,
) -> Result<Message, crate::body::BoxError> {
    let url = PeerUrl::parse(url)?;
    let limits = Timeouts {
        dial: ASK_TIMEOUT,
        read: Some(STALL_TIMEOUT),
        write: Some(STALL_TIMEOUT),
    };
    let mut conn = Conn::open(&*dialer.0, &url, limits).await?;
    let request = Request::builder()
        .method(Method::POST)
        .uri(FETCH_PATH)
        .header(http::header::HOST, url.authority())
        .header(http::header::CONTENT_TYPE, "application/json")
        .body(full_body(serde_json::to_vec(&request)?))?;
    let (parts, mut body) = conn.send(request).await?.into_parts();
    if parts.status != StatusCode::OK {
        let text = conn.collect(&mut body, TEXT_BYTES_MAX).await?;
        return Err(format!(
            "{}: {}",
            parts.status,
            String::from_utf8_lossy(&text).trim_end()
        )
        .into());
    }
    let mut decoder = MessageDecoder::new(MESSAGE_LIMIT);
    let message = loop {
        match decoder.next_message()? {
            Some(message) => break message,
            None => decoder.feed(&conn.chunk(&mut body).await?.ok_or("unexpected EOF")?),
        }
    };
    let mut saver = Saver::start(
        snap_dir.to_owned(),
        snapshot_index(&message),
        check(&message),
    );
    let mut chunk: Option<Bytes> = Some(decoder.into_rest());
    // If the disk or the check has failed, `finish` returns the error.
    while let Some(bytes) = chunk
        && saver.write(bytes).await
    {
        chunk = conn.chunk(&mut body).await?;
    }
    saver.finish().await?;
    Ok(message)
}
