//! Logs requests that took too long to apply or to read.

use std::time::Duration;

use ferrite_apply::{Applied, AuthAnswer, Response};
use ferrite_proto::etcdserverpb::{self as pb, InternalRaftRequest};
use ferrite_proto::loggable;
use ferrite_proto::raftpb::{Entry, EntryType};
use prost::Message as _;

/// Logs a slow request. `response` and `error` describe its result.
pub fn warn(
    (took, expected): (Duration, Duration),
    prefix: &str,
    request: &str,
    response: &str,
    error: Option<&dyn std::fmt::Display>,
) {
    const MESSAGE: &str = "apply request took too long";
    match error {
        None => tracing::warn!(
            took = ?took,
            "expected-duration" = ?expected,
            prefix,
            request,
            response,
            "{MESSAGE}"
        ),
        Some(error) => tracing::warn!(
            took = ?took,
            "expected-duration" = ?expected,
            prefix,
            request,
            response,
            error = %error,
            "{MESSAGE}"
        ),
    }
}

/// Logs an entry that was slow to apply. Membership changes and a leader's first entry hold no request and are
/// skipped.
pub(crate) fn warn_of_entry(entry: &Entry, applied: &Applied, took: Duration, expected: Duration) {
    if entry.entry_type != EntryType::EntryNormal as i32 || entry.data.is_empty() {
        return;
    }
    let Ok(request) = InternalRaftRequest::decode(entry.data.clone()) else {
        return;
    };
    let size = applied.outcome.as_ref().ok().and_then(size);
    let response = size.map_or_else(String::new, |size| format!("size:{size}"));
    let error = applied.outcome.as_ref().err();
    let error = error.map(|error| error as &dyn std::fmt::Display);
    let request = loggable::internal(&request);
    warn((took, expected), "", &request, &response, error);
}

/// Size of the response message in bytes; `None` for internal cluster requests, which have no response.
fn size(response: &Response) -> Option<usize> {
    Some(match response {
        Response::Range(answer) => answer.encoded_len(),
        Response::Put(answer) => answer.encoded_len(),
        Response::DeleteRange(answer) => answer.encoded_len(),
        Response::Txn(answer) => answer.encoded_len(),
        Response::Partial(answer, deferred) => size(answer)? + deferred.bytes(),
        Response::Compaction(answer, _) => answer.encoded_len(),
        Response::LeaseGrant(answer) => answer.encoded_len(),
        Response::LeaseRevoke(answer, _) => answer.encoded_len(),
        Response::LeaseCheckpoint(answer) => answer.encoded_len(),
        Response::Alarm(answer) => answer.encoded_len(),
        Response::Auth { revision, answer } => auth_size(*revision, answer),
        Response::Members { .. } | Response::Empty => return None,
    })
}

fn auth_size(revision: i64, answer: &AuthAnswer) -> usize {
    let header = Some(pb::ResponseHeader {
        revision,
        ..pb::ResponseHeader::default()
    });
    match answer {
        AuthAnswer::Users(names) => {
            let users = names.clone();
            pb::AuthUserListResponse { header, users }.encoded_len()
        }
        AuthAnswer::Roles(names) => {
            let roles = names.clone();
            pb::AuthRoleListResponse { header, roles }.encoded_len()
        }
        AuthAnswer::Permissions(permissions) => {
            let perm = permissions.clone();
            pb::AuthRoleGetResponse { header, perm }.encoded_len()
        }
        AuthAnswer::Status { enabled, revision } => pb::AuthStatusResponse {
            header,
            enabled: *enabled,
            auth_revision: *revision,
        }
        .encoded_len(),
        AuthAnswer::Done | AuthAnswer::Authenticated { .. } => {
            pb::AuthEnableResponse { header }.encoded_len()
        }
    }
}
