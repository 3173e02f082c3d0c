//! Errors in the token configuration and when signing tokens, with etcd's messages.

/// The token configuration is invalid, or a token cannot be signed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The options are invalid, or a key file cannot be read.
    #[error("auth: invalid auth options")]
    InvalidOptions {
        /// The reason, which etcd writes only to its log.
        reason: String,
    },
    /// The signature method needs a key, but none is set.
    #[error("auth: missing key data")]
    MissingKey,
    /// The public key does not belong to the private key.
    #[error("auth: public and private keys don't match")]
    KeyMismatch,
    /// Only a public key is set, so this member verifies tokens but cannot sign them.
    #[error("auth: token signing attempted with verify-only key")]
    VerifyOnly,
    /// The name stands for unsigned tokens, which are not allowed.
    #[error("unsupported signing method: *jwt.signingMethodNone")]
    UnsupportedMethod,
    /// The key file does not match the signature method.
    #[error("{0}")]
    Key(String),
    /// The key cannot be used with this method: it has another curve or is too short.
    #[error("{0}")]
    Sign(String),
}

impl Error {
    pub(crate) fn options(reason: impl Into<String>) -> Self {
        Error::InvalidOptions {
            reason: reason.into(),
        }
    }

    /// Returns an additional description of invalid options for the log.
    #[must_use]
    pub fn reason(&self) -> Option<&str> {
        match self {
            Error::InvalidOptions { reason } => Some(reason),
            _ => None,
        }
    }
}
