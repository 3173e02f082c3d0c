//! Maps this server's errors to the gRPC codes and messages of etcd, byte for byte.

use ferrite_apply::ApplyError;
use ferrite_auth::Error as AuthError;
use ferrite_membership::version_policy::DowngradeError;
use ferrite_mvcc::RequestError;
use ferrite_node::Error;
use ferrite_node::state::watch_hub::WatchError;
use tonic::{Code, Status};

use crate::grpc::credentials::AuthenticatorError;

/// This member knows no leader, which the call requires.
pub fn no_leader() -> Status {
    Status::new(Code::Unavailable, "etcdserver: no leader")
}

/// The client cancelled a watch stream.
pub fn watch_canceled() -> Status {
    Status::new(Code::Cancelled, "etcdserver: watch canceled")
}

/// The client's deadline has passed.
pub fn deadline_exceeded() -> Status {
    status(&Error::DeadlineExceeded)
}

/// Returns the status that ends a watch stream.
pub fn watch_ended(error: &WatchError) -> Status {
    match error {
        WatchError::Stopped => status(&Error::Stopped),
        // Clients then try another member.
        WatchError::Damaged(_) | WatchError::DiskStalled => {
            Status::new(Code::Unavailable, format!("etcdserver: {error}"))
        }
    }
}

/// The status of an executed write whose response cannot be completed. The cause is not named: clients take its usual code and
/// text to mean that nothing was executed.
pub fn response_lost() -> Status {
    Status::unavailable("etcdserver: the request was executed, but its response is incomplete")
}

/// Like [`deadline_exceeded`], for a range that was partly read.
pub fn range_deadline_exceeded() -> Status {
    let text = format!(
        "rangeKeys: context cancelled: {}",
        deadline_exceeded().message()
    );
    Status::new(Code::DeadlineExceeded, text)
}

/// A health stream was cancelled.
pub fn health_ended() -> Status {
    Status::new(Code::Cancelled, "Stream has ended.")
}

/// The client disconnected, so this status is never received.
pub fn canceled() -> Status {
    Status::new(Code::Cancelled, "context canceled")
}

/// Converts the error of a call within this member: keeps the message and drops most codes, as etcd's client library
/// does.
pub fn from_internal_client(status: Status) -> Status {
    match status.code() {
        Code::Cancelled | Code::DeadlineExceeded | Code::Internal | Code::Unimplemented => status,
        _ => Status::new(Code::Unknown, status.message()),
    }
}

/// The lease of a client that waits for a lock has expired.
pub fn lock_session_expired() -> Status {
    Status::new(Code::Unknown, "mutex: session is expired")
}

/// A request to the election service does not name a leader.
pub fn missing_leader_key() -> Status {
    Status::new(Code::Unknown, "\"leader\" field must be provided")
}

/// The election has no candidates.
pub fn election_no_leader() -> Status {
    Status::new(Code::Unknown, "election: no leader")
}

/// The leader's key was deleted or belongs to another leader.
pub fn election_not_leader() -> Status {
    Status::new(Code::Unknown, "election: not leader")
}

/// The cluster version is not decided yet.
pub fn not_capable() -> Status {
    Status::new(Code::FailedPrecondition, "etcdserver: not capable")
}

/// Learners do not support this call.
pub fn not_for_learner() -> Status {
    Status::new(
        Code::FailedPrecondition,
        "etcdserver: rpc not supported for learner",
    )
}

/// The `client-api-version` metadata is not text.
pub fn invalid_api_version() -> Status {
    Status::new(
        Code::InvalidArgument,
        "etcdserver: invalid client api version",
    )
}

/// The peer URLs of a member to add are missing or malformed.
pub fn bad_urls() -> Status {
    Status::new(
        Code::InvalidArgument,
        "etcdserver: given member URLs are invalid",
    )
}

/// A downgrade request with an unknown action.
pub fn unknown_method() -> Status {
    Status::new(Code::Unknown, "etcdserver: unknown method")
}

/// The database quota is exceeded.
pub fn no_space() -> Status {
    Status::new(
        Code::ResourceExhausted,
        "etcdserver: mvcc: database space exceeded",
    )
}

/// The disk of the only voter has no space for more data.
pub fn full_disk() -> Status {
    Status::new(
        Code::ResourceExhausted,
        "etcdserver: the disk is almost full; free space on it, or enlarge it",
    )
}

/// A snapshot would lack the writes that do not fit into the database file.
pub fn no_space_for_snapshot() -> Status {
    Status::new(
        Code::FailedPrecondition,
        "etcdserver: the disk is full, so the database file lacks the last writes; use another member, or stop this one and copy its data directory",
    )
}

/// Converts an error of the store.
pub fn request(error: &RequestError) -> Status {
    let code = match error {
        RequestError::Compacted | RequestError::FutureRevision => Code::OutOfRange,
        RequestError::LeaseNotFound => Code::NotFound,
        RequestError::StreamSort | RequestError::StreamFilter => {
            return Status::new(Code::Unimplemented, error.to_string());
        }
        RequestError::Damaged(reason) => {
            return Status::new(Code::Unavailable, format!("etcdserver: {reason}"));
        }
        RequestError::EmptyKey
        | RequestError::ValueProvided
        | RequestError::LeaseProvided
        | RequestError::KeyNotFound
        | RequestError::TooManyOps
        | RequestError::DuplicateKey
        | RequestError::InvalidSortOption => Code::InvalidArgument,
    };
    Status::new(code, format!("etcdserver: {error}"))
}

fn apply(error: &ApplyError) -> Status {
    let code = match error {
        ApplyError::Request(error) => return request(error),
        ApplyError::NoSpace => return no_space(),
        ApplyError::Corrupt => Code::DataLoss,
        ApplyError::LeaseNotFound => Code::NotFound,
        ApplyError::LeaseExists => Code::FailedPrecondition,
        ApplyError::LeaseTtlTooLarge => Code::OutOfRange,
        ApplyError::Auth(error) => return auth(*error),
        ApplyError::Membership(error) => return membership(error),
    };
    Status::new(code, format!("etcdserver: {error}"))
}

/// Converts an authentication or permission error.
pub fn auth(error: AuthError) -> Status {
    use AuthError as E;
    let code = match error {
        E::UserEmpty
        | E::RoleEmpty
        | E::NameTooLong
        | E::AuthFailed
        | E::PermissionNotGiven
        | E::InvalidManagement
        | E::OldRevision => Code::InvalidArgument,
        E::RootUserNotExist
        | E::RootRoleNotExist
        | E::UserAlreadyExist
        | E::UserNotFound
        | E::RoleAlreadyExist
        | E::RoleNotFound
        | E::RoleNotGranted
        | E::PermissionNotGranted
        | E::NotEnabled => Code::FailedPrecondition,
        E::PermissionDenied => Code::PermissionDenied,
        E::InvalidToken => Code::Unauthenticated,
        E::NoPasswordUser => return Status::new(Code::Unknown, error.to_string()),
    };
    Status::new(code, format!("etcdserver: {error}"))
}

/// Converts an error of the authenticator.
pub fn authenticator(error: &AuthenticatorError) -> Status {
    match error {
        AuthenticatorError::Node(error) => status(error),
        AuthenticatorError::TooLong(_)
        | AuthenticatorError::Token(_)
        | AuthenticatorError::Random(_) => Status::new(Code::Unknown, error.to_string()),
    }
}

/// Whether a password was rejected only because authentication is disabled.
pub fn is_not_enabled(error: &AuthenticatorError) -> bool {
    matches!(
        error,
        AuthenticatorError::Node(Error::Apply(ApplyError::Auth(AuthError::NotEnabled)))
    )
}

/// Returns the reason for rejecting a watcher, formatted like a Go status. Unknown errors become "permission denied".
pub fn watch_cancel_reason(error: &Status) -> String {
    let (code, known) = match error.code() {
        Code::Unauthenticated => ("Unauthenticated", AuthError::InvalidToken),
        Code::InvalidArgument if error.message() == auth(AuthError::OldRevision).message() => {
            ("InvalidArgument", AuthError::OldRevision)
        }
        Code::InvalidArgument => ("InvalidArgument", AuthError::UserEmpty),
        code if error.message() == status(&ferrite_node::Error::TooManyRequests).message() => {
            return format!("rpc error: code = {code:?} desc = {}", error.message());
        }
        _ => ("PermissionDenied", AuthError::PermissionDenied),
    };
    format!("rpc error: code = {code} desc = {}", auth(known).message())
}

/// Converts the error of a rejected membership change.
pub fn membership(error: &ferrite_membership::Error) -> Status {
    use ferrite_membership::Error as E;
    let (code, text) = match error {
        E::IdExists => (
            Code::FailedPrecondition,
            "etcdserver: member ID already exist",
        ),
        E::IdNotFound | E::IdRemoved => (Code::NotFound, "etcdserver: member not found"),
        E::PeerUrlExists => (
            Code::FailedPrecondition,
            "etcdserver: Peer URLs already exists",
        ),
        E::LastVoter => (
            Code::Unknown,
            "etcdserver: re-configuration failed due to not enough started members",
        ),
        E::MemberNotLearner => (
            Code::FailedPrecondition,
            "etcdserver: can only promote a learner member",
        ),
        E::TooManyLearners => (
            Code::FailedPrecondition,
            "etcdserver: too many learner members in cluster",
        ),
        other => return Status::new(Code::Unknown, other.to_string()),
    };
    Status::new(code, text)
}

/// Converts any error of the node.
pub fn status(error: &Error) -> Status {
    let code = match error {
        Error::Apply(error) => return apply(error),
        // For these, etcd returns the plain message, or a code other than the one in its own table.
        Error::DeadlineExceeded => {
            return Status::new(Code::DeadlineExceeded, "context deadline exceeded");
        }
        Error::NotPrimary => return Status::new(Code::Unknown, error.to_string()),
        Error::Dropped => return Status::new(Code::Unknown, "raft proposal dropped"),
        Error::Downgrade(DowngradeError::WrongFormat | DowngradeError::InvalidTarget) => {
            Code::InvalidArgument
        }
        Error::Downgrade(_) => Code::FailedPrecondition,
        Error::TooManyRequests | Error::TransferTimeout | Error::NotEnoughStarted => Code::Unknown,
        Error::TooLarge => Code::InvalidArgument,
        Error::Timeout
        | Error::TimeoutLeaderFailure
        | Error::TimeoutConnectionLost
        | Error::LeaderChanged
        | Error::Unhealthy
        | Error::NoLeader
        | Error::AppliedIndexTimeout
        | Error::Stopped => Code::Unavailable,
        Error::NotLeader | Error::BadTransferee | Error::LearnerNotReady | Error::LearnerUpdate => {
            Code::FailedPrecondition
        }
    };
    Status::new(code, format!("etcdserver: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(error: Error, code: Code, text: &str) {
        let status = status(&error);
        assert_eq!((status.code(), status.message()), (code, text));
    }

    #[test]
    fn watch_cancel_reasons_have_gos_status_format() {
        for (error, text) in [
            (
                AuthError::InvalidToken,
                "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token",
            ),
            (
                AuthError::OldRevision,
                "rpc error: code = InvalidArgument desc = etcdserver: revision of auth store is old",
            ),
            (
                AuthError::UserEmpty,
                "rpc error: code = InvalidArgument desc = etcdserver: user name is empty",
            ),
            (
                AuthError::PermissionDenied,
                "rpc error: code = PermissionDenied desc = etcdserver: permission denied",
            ),
        ] {
            assert_eq!(watch_cancel_reason(&auth(error)), text);
        }
        let other = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";
        assert_eq!(watch_cancel_reason(&no_leader()), other);
        let refused = watch_cancel_reason(&status(&ferrite_node::Error::TooManyRequests));
        assert!(refused.ends_with("desc = etcdserver: too many requests"));
    }

    #[test]
    fn errors_have_etcds_codes_and_messages() {
        use Code::*;
        let request = |error: RequestError| Error::Apply(ApplyError::Request(error));
        check(
            request(RequestError::EmptyKey),
            InvalidArgument,
            "etcdserver: key is not provided",
        );
        check(
            request(RequestError::KeyNotFound),
            InvalidArgument,
            "etcdserver: key not found",
        );
        check(
            request(RequestError::ValueProvided),
            InvalidArgument,
            "etcdserver: value is provided",
        );
        check(
            request(RequestError::LeaseProvided),
            InvalidArgument,
            "etcdserver: lease is provided",
        );
        check(
            request(RequestError::TooManyOps),
            InvalidArgument,
            "etcdserver: too many operations in txn request",
        );
        check(
            request(RequestError::DuplicateKey),
            InvalidArgument,
            "etcdserver: duplicate key given in txn request",
        );
        check(
            request(RequestError::InvalidSortOption),
            InvalidArgument,
            "etcdserver: invalid sort option",
        );
        check(
            request(RequestError::Compacted),
            OutOfRange,
            "etcdserver: mvcc: required revision has been compacted",
        );
        check(
            request(RequestError::FutureRevision),
            OutOfRange,
            "etcdserver: mvcc: required revision is a future revision",
        );
        check(
            request(RequestError::LeaseNotFound),
            NotFound,
            "etcdserver: requested lease not found",
        );
        check(
            Error::Apply(ApplyError::NoSpace),
            ResourceExhausted,
            "etcdserver: mvcc: database space exceeded",
        );
        check(
            Error::Apply(ApplyError::Corrupt),
            DataLoss,
            "etcdserver: corrupt cluster",
        );
        check(
            Error::TooLarge,
            InvalidArgument,
            "etcdserver: request is too large",
        );
        check(
            Error::TooManyRequests,
            Unknown,
            "etcdserver: too many requests",
        );
        let auth = |error: AuthError| Error::Apply(ApplyError::Auth(error));
        for (error, code, text) in [
            (
                AuthError::RootUserNotExist,
                FailedPrecondition,
                "root user does not exist",
            ),
            (
                AuthError::RootRoleNotExist,
                FailedPrecondition,
                "root user does not have root role",
            ),
            (
                AuthError::UserAlreadyExist,
                FailedPrecondition,
                "user name already exists",
            ),
            (AuthError::UserEmpty, InvalidArgument, "user name is empty"),
            (
                AuthError::UserNotFound,
                FailedPrecondition,
                "user name not found",
            ),
            (
                AuthError::RoleAlreadyExist,
                FailedPrecondition,
                "role name already exists",
            ),
            (
                AuthError::RoleNotFound,
                FailedPrecondition,
                "role name not found",
            ),
            (AuthError::RoleEmpty, InvalidArgument, "role name is empty"),
            (
                AuthError::AuthFailed,
                InvalidArgument,
                "authentication failed, invalid user ID or password",
            ),
            (
                AuthError::PermissionNotGiven,
                InvalidArgument,
                "permission not given",
            ),
            (
                AuthError::PermissionDenied,
                PermissionDenied,
                "permission denied",
            ),
            (
                AuthError::RoleNotGranted,
                FailedPrecondition,
                "role is not granted to the user",
            ),
            (
                AuthError::PermissionNotGranted,
                FailedPrecondition,
                "permission is not granted to the role",
            ),
            (
                AuthError::NotEnabled,
                FailedPrecondition,
                "authentication is not enabled",
            ),
            (
                AuthError::InvalidToken,
                Unauthenticated,
                "invalid auth token",
            ),
            (
                AuthError::InvalidManagement,
                InvalidArgument,
                "invalid auth management",
            ),
            (
                AuthError::OldRevision,
                InvalidArgument,
                "revision of auth store is old",
            ),
        ] {
            check(auth(error), code, &format!("etcdserver: {text}"));
        }
        check(
            auth(AuthError::NoPasswordUser),
            Unknown,
            "auth: authentication failed, password was given for no password user",
        );
        check(Error::Timeout, Unavailable, "etcdserver: request timed out");
        check(
            Error::TimeoutLeaderFailure,
            Unavailable,
            "etcdserver: request timed out, possibly due to previous leader failure",
        );
        check(
            Error::TimeoutConnectionLost,
            Unavailable,
            "etcdserver: request timed out, possibly due to connection lost",
        );
        check(
            Error::LeaderChanged,
            Unavailable,
            "etcdserver: leader changed",
        );
        check(
            Error::NotLeader,
            FailedPrecondition,
            "etcdserver: not leader",
        );
        check(
            Error::BadTransferee,
            FailedPrecondition,
            "etcdserver: bad leader transferee",
        );
        check(
            Error::DeadlineExceeded,
            DeadlineExceeded,
            "context deadline exceeded",
        );
        check(Error::Dropped, Unknown, "raft proposal dropped");
        check(
            Error::NotEnoughStarted,
            Unknown,
            "etcdserver: re-configuration failed due to not enough started members",
        );
        check(
            Error::Unhealthy,
            Unavailable,
            "etcdserver: unhealthy cluster",
        );
        check(
            Error::LearnerNotReady,
            FailedPrecondition,
            "etcdserver: can only promote a learner member which is in sync with leader",
        );
        check(Error::NoLeader, Unavailable, "etcdserver: no leader");
        check(Error::NotPrimary, Unknown, "not a primary lessor");
        check(
            Error::AppliedIndexTimeout,
            Unavailable,
            "etcdserver: request timed out, waiting for the applied index took too long",
        );
        check(
            DowngradeError::WrongFormat.into(),
            InvalidArgument,
            "etcdserver: wrong downgrade target version format",
        );
        check(
            DowngradeError::InvalidTarget.into(),
            InvalidArgument,
            "etcdserver: invalid downgrade target version",
        );
        check(
            DowngradeError::VersionUnknown.into(),
            FailedPrecondition,
            "etcdserver: cluster version not found during downgrade",
        );
        check(
            DowngradeError::InProgress.into(),
            FailedPrecondition,
            "etcdserver: cluster has a downgrade job in progress",
        );
        check(
            DowngradeError::NotInProgress.into(),
            FailedPrecondition,
            "etcdserver: no inflight downgrade job",
        );
        check(Error::Stopped, Unavailable, "etcdserver: server stopped");
    }

    /// Errors that clients rarely receive.
    #[test]
    fn rare_errors_have_etcds_codes_and_messages() {
        for (status, code, text) in [
            (
                watch_canceled(),
                Code::Cancelled,
                "etcdserver: watch canceled",
            ),
            (
                not_capable(),
                Code::FailedPrecondition,
                "etcdserver: not capable",
            ),
            (
                unknown_method(),
                Code::Unknown,
                "etcdserver: unknown method",
            ),
            (
                status(&Error::TransferTimeout),
                Code::Unknown,
                "etcdserver: request timed out, leader transfer took too long",
            ),
            // ER-71: errors without an entry in the table keep their message.
            (
                membership(&ferrite_membership::Error::UnknownChange(9)),
                Code::Unknown,
                "unknown ConfChange type 9: a newer version proposed it; upgrade this member",
            ),
            (
                range_deadline_exceeded(),
                Code::DeadlineExceeded,
                "rangeKeys: context cancelled: context deadline exceeded",
            ),
        ] {
            assert_eq!((status.code(), status.message()), (code, text));
        }
    }
}
