//! Checks that a request for data comes from the member that it names: the process at that member's peer URL must confirm it.

use bytes::Bytes;
use ferrite_lifecycle::history::History;
use ferrite_lifecycle::machine::Call;
use ferrite_lifecycle::observation::Observation;
use ferrite_node::Config;
use ferrite_node::background::versions::MEMBER_REQUEST_TIMEOUT;
use ferrite_proto::MemberId;
use http::{HeaderMap, Method, StatusCode};

use super::questions::{JOINER_HEADER, client};
use crate::Supervisor;
use crate::credentials::{HISTORY_HEADER, SECRET_HEADER};

/// A member confirms the secrets of its own requests at this path.
pub const CONFIRM_PATH: &str = "/ferrite/confirm";

/// Why a caller gets no data.
#[derive(Debug, thiserror::Error)]
pub enum Unconfirmed {
    /// The ID is unknown.
    #[error("{0:x} is no member of this cluster")]
    Unknown(MemberId),
    /// The data would not match the caller's log.
    #[error("member {0:x} has another origin")]
    OtherHistory(MemberId),
    /// The member is absent, or has not sent the request.
    #[error("member {0:x} has not confirmed the request at its peer URLs")]
    NotSent(MemberId),
}

fn text<'a>(headers: &'a HeaderMap, name: &str) -> &'a str {
    (headers.get(name).and_then(|value| value.to_str().ok())).unwrap_or_default()
}

/// Notes the sender of a request that raft has not served, if its headers name one.
pub fn note(supervisor: &Supervisor, headers: &HeaderMap) {
    match (
        text(headers, JOINER_HEADER).split_once(' '),
        text(headers, "x-peerurls"),
    ) {
        (Some((digest, urls)), _) => supervisor.note_call(Call::Question(digest, urls)),
        (None, "") => {}
        (None, urls) => supervisor.note_call(Call::Raft(urls)),
    }
}

/// The response to a request for [`CONFIRM_PATH`].
pub fn confirmation(supervisor: &Supervisor, headers: &HeaderMap) -> StatusCode {
    match supervisor.has_secret(text(headers, SECRET_HEADER)) {
        true => StatusCode::NO_CONTENT,
        false => StatusCode::FORBIDDEN,
    }
}

/// Confirms a request with these headers.
///
/// # Errors
/// [`Unconfirmed`].
pub async fn confirm(
    config: &Config,
    seen: &Observation,
    headers: &HeaderMap,
    member_id: MemberId,
) -> Result<(), Unconfirmed> {
    let urls = seen
        .cluster
        .member(member_id)
        .map(|it| it.peer_urls.clone());
    let history: History = serde_json::from_str(text(headers, HISTORY_HEADER)).unwrap_or_default();
    if history.contradicts(seen.identity.history) {
        return Err(Unconfirmed::OtherHistory(member_id));
    }
    let client = client(config, MEMBER_REQUEST_TIMEOUT);
    let secret = [(SECRET_HEADER, text(headers, SECRET_HEADER))];
    for url in urls.ok_or(Unconfirmed::Unknown(member_id))? {
        let Ok(reply) = client
            .request(&url, Method::GET, CONFIRM_PATH, &secret, Bytes::new())
            .await
        else {
            continue;
        };
        if reply.status == StatusCode::NO_CONTENT {
            return Ok(());
        }
    }
    Err(Unconfirmed::NotSent(member_id))
}
