//! Errors of auth requests and permission checks.

/// An auth error. The texts are etcd's, without the prefix that clients see for most of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// Authentication cannot be enabled, because the user root does not exist.
    #[error("root user does not exist")]
    RootUserNotExist,
    /// Authentication cannot be enabled, because the user root does not have the role root.
    #[error("root user does not have root role")]
    RootRoleNotExist,
    /// A user with this name already exists.
    #[error("user name already exists")]
    UserAlreadyExist,
    /// The user name is empty, or the caller is not authenticated.
    #[error("user name is empty")]
    UserEmpty,
    /// The user does not exist.
    #[error("user name not found")]
    UserNotFound,
    /// A role with this name already exists.
    #[error("role name already exists")]
    RoleAlreadyExist,
    /// The role does not exist.
    #[error("role name not found")]
    RoleNotFound,
    /// The role name is empty.
    #[error("role name is empty")]
    RoleEmpty,
    /// The name of a new user or role does not fit into the database file. etcd has no such error, and ends instead.
    #[error("user or role name is longer than {} bytes", crate::NAME_BYTES_MAX)]
    NameTooLong,
    /// The user does not exist, or the password is wrong.
    #[error("authentication failed, invalid user ID or password")]
    AuthFailed,
    /// The user has no password, or the given password is not usable.
    #[error("auth: authentication failed, password was given for no password user")]
    NoPasswordUser,
    /// The grant contains no permission.
    #[error("permission not given")]
    PermissionNotGiven,
    /// The caller does not have the permission.
    #[error("permission denied")]
    PermissionDenied,
    /// The user does not have the role to be revoked.
    #[error("role is not granted to the user")]
    RoleNotGranted,
    /// The role does not have the permission to be revoked.
    #[error("permission is not granted to the role")]
    PermissionNotGranted,
    /// Authentication is disabled.
    #[error("authentication is not enabled")]
    NotEnabled,
    /// Users or roles have changed since the caller was authenticated.
    #[error("revision of auth store is old")]
    OldRevision,
    /// The token is malformed, expired or unknown.
    #[error("invalid auth token")]
    InvalidToken,
    /// The change would lock out root, or the range is invalid.
    #[error("invalid auth management")]
    InvalidManagement,
}
