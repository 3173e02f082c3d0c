//! Why an applied request failed.

use ferrite_mvcc::RequestError;

/// The error of a request. It is the same on every member.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum ApplyError {
    /// The store refused the request.
    #[error(transparent)]
    Request(#[from] RequestError),
    /// The NOSPACE alarm is raised.
    #[error("database space exceeded")]
    NoSpace,
    /// The CORRUPT alarm is raised.
    #[error("corrupt cluster")]
    Corrupt,
    /// The lease does not exist.
    #[error("requested lease not found")]
    LeaseNotFound,
    /// A lease with this ID exists.
    #[error("lease already exists")]
    LeaseExists,
    /// The TTL exceeds etcd's maximum.
    #[error("too large lease TTL")]
    LeaseTtlTooLarge,
    /// The users and roles refused the request.
    #[error(transparent)]
    Auth(#[from] ferrite_auth::Error),
    /// The membership change breaks a rule.
    #[error(transparent)]
    Membership(#[from] ferrite_membership::Error),
}
