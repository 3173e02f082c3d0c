//! Why a connection could not be opened, as a type on which programs can base their advice.

use ferrite_tls::FailureKind;

use crate::endpoint::{Address, Endpoint};

/// The cause of a failed connection attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectCause {
    /// The endpoint is not a valid address.
    InvalidAddress,
    /// The hostname cannot be resolved.
    UnknownHost,
    /// No server listens at the address.
    Refused,
    /// The server did not answer within the dial timeout.
    Timeout,
    /// The endpoint's scheme asks for plaintext, but the server speaks TLS.
    ServerSpeaksTls,
    /// The endpoint's scheme or the configuration asks for TLS, but the server speaks plaintext.
    ServerSpeaksPlaintext,
    /// The server's certificate is not signed by a trusted CA.
    UnknownCa,
    /// The server's certificate has expired or is not valid yet.
    ExpiredCertificate,
    /// The server's certificate is for other hosts.
    WrongHost,
    /// The server rejects the client's certificate, or requires one.
    ClientCertificate,
    /// Any other error.
    Other,
}

impl ConnectCause {
    /// Whether every further attempt fails too, until the configuration of the client or the server changes.
    #[must_use]
    pub fn is_permanent(self) -> bool {
        match self {
            Self::UnknownHost | Self::Refused | Self::Timeout | Self::Other => false,
            Self::InvalidAddress
            | Self::ServerSpeaksTls
            | Self::ServerSpeaksPlaintext
            | Self::UnknownCa
            | Self::ExpiredCertificate
            | Self::WrongHost
            | Self::ClientCertificate => true,
        }
    }

    /// Returns the cause behind an error of a TLS connection.
    pub(crate) fn of_tls(error: &(dyn std::error::Error + 'static)) -> Self {
        match FailureKind::of(error) {
            FailureKind::NotTls => Self::ServerSpeaksPlaintext,
            FailureKind::UnknownCa => Self::UnknownCa,
            FailureKind::Expired => Self::ExpiredCertificate,
            FailureKind::WrongHost => Self::WrongHost,
            FailureKind::CertificateAlert => Self::ClientCertificate,
            FailureKind::OtherAlert | FailureKind::Other => Self::Other,
        }
    }
}

/// A failed connection attempt.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("dial {endpoint}: {reason}")]
pub struct ConnectError {
    /// The endpoint without its scheme: `host:port`, or the path of a unix socket.
    pub address: String,
    /// Whether the endpoint is a unix socket.
    pub is_unix: bool,
    /// The cause.
    pub cause: ConnectCause,
    /// The reason in detail.
    pub reason: String,
    /// The endpoint as messages show it.
    pub endpoint: String,
}

impl ConnectError {
    pub(crate) fn new(endpoint: &Endpoint, cause: ConnectCause, reason: String) -> Self {
        let (address, is_unix) = match &endpoint.address {
            Address::Tcp(authority) => (authority.to_string(), false),
            Address::Unix(path) => (path.display().to_string(), true),
            Address::Unusable { text, .. } => (text.clone(), false),
        };
        Self {
            address,
            is_unix,
            cause,
            reason,
            endpoint: endpoint.to_string(),
        }
    }
}
