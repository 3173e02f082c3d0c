//! Errors, and their texts in etcd's clients.

use std::error::Error as _;
use std::sync::Arc;

use tonic::{Code, Status};

use crate::connect_error::ConnectError;

/// Why a client could not be created.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The endpoint list is empty.
    #[error("etcdclient: no available endpoints")]
    NoEndpoints,
    /// The TLS configuration is invalid.
    #[error(transparent)]
    Tls(#[from] ferrite_tls::TlsError),
    /// The token is not a valid header value.
    #[error("the authentication token has characters that cannot be sent")]
    Token,
    /// No endpoint responded.
    #[error("no endpoint answered: {0}")]
    Dial(String),
}

/// Marks a status that this client created because its own deadline expired, or because waiting for it is pointless.
#[derive(Debug, thiserror::Error)]
#[error("the call's time is up{}", .last.as_ref().map(|l| format!("; last failure: {l}")).unwrap_or_default())]
struct LocalDeadline {
    last: Option<String>,
    unreachable: Vec<ConnectError>,
}

/// Creates the status of a call whose own deadline expired; `last` is the last error before that. `unreachable` has an
/// entry for each endpoint if none was connected.
pub(crate) fn local_deadline(last: Option<String>, unreachable: Vec<ConnectError>) -> Status {
    let mut status = Status::deadline_exceeded("context deadline exceeded");
    status.set_source(Arc::new(LocalDeadline { last, unreachable }));
    status
}

/// Returns why each endpoint could not be connected. Empty if the call failed for another reason.
#[must_use]
pub fn connect_errors(status: &Status) -> &[ConnectError] {
    let source = status.source();
    let deadline = source.and_then(|source| source.downcast_ref::<LocalDeadline>());
    deadline.map_or(&[], |deadline| &deadline.unreachable)
}

/// Whether the client's own deadline expired, as opposed to a server's response with the same code.
#[must_use]
pub fn is_local_deadline(status: &Status) -> bool {
    status
        .source()
        .is_some_and(|source| source.is::<LocalDeadline>())
}

/// Whether a call failed because no endpoint can be connected until a configuration changes. Another attempt fails too.
#[must_use]
pub fn is_misconfigured(status: &Status) -> bool {
    let errors = connect_errors(status);
    !errors.is_empty() && errors.iter().all(|error| error.cause.is_permanent())
}

/// Returns the last error before the client's own deadline expired, if the status contains one.
#[must_use]
pub fn last_failure(status: &Status) -> Option<String> {
    status
        .source()?
        .downcast_ref::<LocalDeadline>()?
        .last
        .clone()
}

/// Returns the member's error if a call was repeated until its deadline because the database is damaged.
#[must_use]
pub fn damage_behind(status: &Status) -> Option<String> {
    last_failure(status).filter(|it| it.contains("database damaged"))
}

/// The errors of a server by which callers decide. On the wire, only the message identifies one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerError {
    /// Authentication is disabled.
    AuthNotEnabled,
    /// The revision is compacted.
    Compacted,
    /// The token is unknown or has expired.
    InvalidToken,
    /// No member has the ID.
    MemberNotFound,
    /// The member knows no leader.
    NoLeader,
    /// The user root lacks the role root.
    NoRootRole,
    /// The request has no user, while authentication is enabled.
    NoUser,
    /// A learner does not serve the call.
    NotForLearner,
    /// Users or roles have changed since the token was issued.
    OldAuthRevision,
    /// Another member has one of the peer URLs.
    PeerUrlsExist,
    /// The user lacks a permission.
    PermissionDenied,
}

impl ServerError {
    /// Whether a call failed with this error.
    #[must_use]
    pub fn is(self, status: &Status) -> bool {
        let message = match self {
            Self::AuthNotEnabled => "etcdserver: authentication is not enabled",
            Self::Compacted => "etcdserver: mvcc: required revision has been compacted",
            Self::InvalidToken => "etcdserver: invalid auth token",
            Self::MemberNotFound => "etcdserver: member not found",
            Self::NoLeader => "etcdserver: no leader",
            Self::NoRootRole => "etcdserver: root user does not have root role",
            Self::NoUser => "etcdserver: user name is empty",
            Self::NotForLearner => "etcdserver: rpc not supported for learner",
            Self::OldAuthRevision => "etcdserver: revision of auth store is old",
            Self::PeerUrlsExist => "etcdserver: Peer URLs already exists",
            Self::PermissionDenied => "etcdserver: permission denied",
        };
        status.message() == message
    }
}

/// Errors that etcd's clients print without their code.
const KNOWN_ERRORS: &[&str] = &[
    "etcdserver: key is not provided",
    "etcdserver: key not found",
    "etcdserver: value is provided",
    "etcdserver: lease is provided",
    "etcdserver: too many operations in txn request",
    "etcdserver: duplicate key given in txn request",
    "etcdserver: invalid sort option",
    "etcdserver: mvcc: required revision has been compacted",
    "etcdserver: mvcc: required revision is a future revision",
    "etcdserver: mvcc: database space exceeded",
    "etcdserver: requested lease not found",
    "etcdserver: lease already exists",
    "etcdserver: too large lease TTL",
    "etcdserver: member ID already exist",
    "etcdserver: Peer URLs already exists",
    "etcdserver: re-configuration failed due to not enough started members",
    "etcdserver: given member URLs are invalid",
    "etcdserver: member not found",
    "etcdserver: can only promote a learner member",
    "etcdserver: can only promote a learner member which is in sync with leader",
    "etcdserver: too many learner members in cluster",
    "etcdserver: cluster ID mismatch",
    "etcdserver: request is too large",
    "etcdserver: too many requests",
    "etcdserver: root user does not exist",
    "etcdserver: root user does not have root role",
    "etcdserver: user name already exists",
    "etcdserver: user name is empty",
    "etcdserver: user name not found",
    "etcdserver: role name already exists",
    "etcdserver: role name not found",
    "etcdserver: role name is empty",
    "etcdserver: authentication failed, invalid user ID or password",
    "etcdserver: permission denied",
    "etcdserver: role is not granted to the user",
    "etcdserver: permission is not granted to the role",
    "etcdserver: authentication is not enabled",
    "etcdserver: invalid auth token",
    "etcdserver: invalid auth management",
    "etcdserver: revision of auth store is old",
    "etcdserver: no leader",
    "etcdserver: not leader",
    "etcdserver: leader changed",
    "etcdserver: not capable",
    "etcdserver: server stopped",
    "etcdserver: request timed out",
    "etcdserver: request timed out, possibly due to previous leader failure",
    "etcdserver: request timed out, possibly due to connection lost",
    "etcdserver: unhealthy cluster",
    "etcdserver: corrupt cluster",
    "etcdserver: rpc not supported for learner",
    "etcdserver: bad leader transferee",
    "etcdserver: wrong downgrade target version format",
    "etcdserver: invalid downgrade target version",
    "etcdserver: cluster version not found during downgrade",
    "etcdserver: cluster has a downgrade job in progress",
    "etcdserver: no inflight downgrade job",
];

/// Whether the message is one of etcd's known errors.
#[must_use]
pub fn is_known_error(message: &str) -> bool {
    KNOWN_ERRORS.contains(&message)
}

/// Returns the code's name in Go.
#[must_use]
pub fn code_name(code: Code) -> &'static str {
    match code {
        Code::Ok => "OK",
        Code::Cancelled => "Canceled",
        Code::Unknown => "Unknown",
        Code::InvalidArgument => "InvalidArgument",
        Code::DeadlineExceeded => "DeadlineExceeded",
        Code::NotFound => "NotFound",
        Code::AlreadyExists => "AlreadyExists",
        Code::PermissionDenied => "PermissionDenied",
        Code::ResourceExhausted => "ResourceExhausted",
        Code::FailedPrecondition => "FailedPrecondition",
        Code::Aborted => "Aborted",
        Code::OutOfRange => "OutOfRange",
        Code::Unimplemented => "Unimplemented",
        Code::Internal => "Internal",
        Code::Unavailable => "Unavailable",
        Code::DataLoss => "DataLoss",
        Code::Unauthenticated => "Unauthenticated",
    }
}

/// Formats the error of a failed call like etcd's clients: known errors without a code, the client's own deadline as
/// `context deadline exceeded`, all others with their code.
#[must_use]
pub fn describe(status: &Status) -> String {
    if is_local_deadline(status) || is_known_error(status.message()) {
        return status.message().to_owned();
    }
    format!(
        "rpc error: code = {} desc = {}",
        code_name(status.code()),
        status.message()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_error_messages_match_etcds() {
        assert_eq!(
            describe(&Status::unavailable("etcdserver: no leader")),
            "etcdserver: no leader"
        );
        assert_eq!(
            describe(&local_deadline(None, Vec::new())),
            "context deadline exceeded"
        );
        assert_eq!(
            describe(&Status::deadline_exceeded("context deadline exceeded")),
            "rpc error: code = DeadlineExceeded desc = context deadline exceeded"
        );
        assert_eq!(
            describe(&Status::cancelled("x")),
            "rpc error: code = Canceled desc = x"
        );
    }
}
