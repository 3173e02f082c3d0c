//! Fetches a database or single revisions from a Ferrite member, without raft. A member whose own database is damaged does that.

use std::time::Duration;

use bytes::{Buf as _, Bytes};
use ferrite_membership::ClusterId;
use ferrite_proto::raftpb::Message;
use ferrite_proto::{LogIndex, MemberId};
use http::{Method, Request, StatusCode};
use hyper::body::Incoming;

use crate::body::{BoxError, full_body};
use crate::client::{Conn, FetchError, HttpClient, Timeouts};
use crate::codec::{MESSAGE_LIMIT, MessageDecoder};
use crate::conn::{Dialer, STALL_TIMEOUT};
use crate::url::PeerUrl;

/// A GET of this path returns a [`SnapshotOffer`]. A POST with a [`SnapshotRequest`] returns the database.
pub const FETCH_PATH: &str = "/ferrite/snapshot";
/// A POST of this path with a [`RevisionsRequest`] returns stored pairs.
pub const REVISIONS_PATH: &str = "/ferrite/revisions";
/// A response with stored pairs ends after the one that reaches this many bytes.
pub const REVISIONS_BYTES: usize = 4 << 20;
/// Time limit of a connection, and of a request for an offer.
const ASK_TIMEOUT: Duration = Duration::from_secs(3);
/// Largest offer or refusal, in bytes.
const TEXT_BYTES_MAX: usize = 64 << 10;

/// What a member says about its database.
#[derive(Debug, Clone, Copy, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SnapshotOffer {
    /// The ID of its cluster.
    pub cluster_id: ClusterId,
    /// Whether the member is damaged, alarmed or empty.
    pub damaged: bool,
    /// The size of the transfer in bytes.
    pub bytes: u64,
    /// Whether a `CORRUPT` alarm names the member.
    pub alarmed: bool,
    /// Its applied index.
    pub index: LogIndex,
}

/// Asks for a database.
#[derive(Debug, Clone, Copy, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SnapshotRequest {
    /// The ID of the cluster.
    pub cluster_id: ClusterId,
    /// The member that asks.
    pub member_id: MemberId,
    /// The lowest applied index that the database may have.
    pub index: LogIndex,
}

/// Asks for the stored pairs of revisions.
#[derive(Debug, Clone, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RevisionsRequest {
    /// The ID of the cluster.
    pub cluster_id: ClusterId,
    /// The member that asks.
    pub member_id: MemberId,
    /// The main revision and the sub-revision of each put.
    pub revisions: Vec<(i64, i64)>,
    /// The largest response that the member accepts, in bytes. It is not sent.
    #[serde(skip)]
    pub response_bytes_max: usize,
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

/// Posts a request, and returns the body of a response with status 200.
async fn post(
    (dialer, url): (&Dialer, &str),
    path: &str,
    headers: &[(&str, &str)],
    json: Vec<u8>,
    stall: Duration,
) -> Result<(Conn, Incoming), BoxError> {
    let url = PeerUrl::parse(url)?;
    let limits = Timeouts {
        dial: ASK_TIMEOUT,
        read: Some(stall),
        write: Some(stall),
    };
    let mut conn = Conn::open(&*dialer.0, &url, limits).await?;
    let mut request = Request::builder()
        .method(Method::POST)
        .uri(path)
        .header(http::header::HOST, url.authority())
        .header(http::header::CONTENT_TYPE, "application/json");
    for (name, value) in headers {
        request = request.header(*name, value.as_bytes());
    }
    let (parts, mut body) = conn
        .send(request.body(full_body(json))?)
        .await?
        .into_parts();
    if parts.status != StatusCode::OK {
        let text = conn.collect(&mut body, TEXT_BYTES_MAX).await?;
        return Err(format!(
            "{}: {}",
            parts.status,
            String::from_utf8_lossy(&text).trim_end()
        )
        .into());
    }
    Ok((conn, body))
}

/// Encodes the response to a [`RevisionsRequest`].
pub fn encode_revisions(pairs: &[Bytes]) -> Vec<u8> {
    let mut body = Vec::new();
    for pair in pairs {
        body.extend_from_slice(&(pair.len() as u64).to_be_bytes());
        body.extend_from_slice(pair);
    }
    body
}

/// Fetches the stored pairs of the first revisions in a request. One that the member lacks is empty.
///
/// # Errors
/// Why the member has refused, or the transfer has failed.
pub async fn fetch_revisions(
    member: (&Dialer, &str),
    headers: &[(&str, &str)],
    request: &RevisionsRequest,
) -> Result<Vec<Bytes>, BoxError> {
    let (mut conn, mut body) = post(
        member,
        REVISIONS_PATH,
        headers,
        serde_json::to_vec(request)?,
        ASK_TIMEOUT,
    )
    .await?;
    let (mut rest, mut pairs) = (
        conn.collect(&mut body, request.response_bytes_max).await?,
        Vec::new(),
    );
    while !rest.is_empty() && pairs.len() < request.revisions.len() {
        let length = usize::try_from(rest.try_get_u64()?)?;
        if length > rest.len() {
            return Err("unexpected EOF".into());
        }
        pairs.push(rest.split_to(length));
    }
    Ok(pairs)
}

/// A database that another member is sending.
pub struct Download {
    conn: Conn,
    body: Incoming,
    /// The bytes that have arrived together with the message.
    first: Option<Bytes>,
}

impl Download {
    /// Asks for the database. Returns the message that precedes it.
    ///
    /// # Errors
    /// Why the member has refused, or the transfer has failed.
    pub async fn begin(
        member: (&Dialer, &str),
        headers: &[(&str, &str)],
        request: SnapshotRequest,
    ) -> Result<(Message, Download), BoxError> {
        let (mut conn, mut body) = post(
            member,
            FETCH_PATH,
            headers,
            serde_json::to_vec(&request)?,
            STALL_TIMEOUT,
        )
        .await?;
        let mut decoder = MessageDecoder::new(MESSAGE_LIMIT);
        let message = loop {
            match decoder.next_message()? {
                Some(message) => break message,
                None => decoder.feed(&conn.chunk(&mut body).await?.ok_or("unexpected EOF")?),
            }
        };
        let first = Some(decoder.into_rest());
        Ok((message, Download { conn, body, first }))
    }

    /// Returns the next bytes; `None` at the end.
    ///
    /// # Errors
    /// The transfer has failed.
    pub async fn chunk(&mut self) -> Result<Option<Bytes>, BoxError> {
        match self.first.take() {
            Some(first) => Ok(Some(first)),
            None => Ok(self.conn.chunk(&mut self.body).await?),
        }
    }
}
