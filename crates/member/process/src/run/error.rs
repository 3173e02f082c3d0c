//! Why a member could not start.

use ferrite_node::StartError;

use crate::bootstrap::discovery;
use ferrite_api::net::client_listener::ServeError;

/// Why a member could not start.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// An address could not be bound.
    #[error("{0}")]
    Listen(String),
    /// A self-signed certificate could not be created.
    #[error("{error}")]
    SelfSigned {
        /// What the certificate is for.
        what: &'static str,
        /// The reason.
        error: ferrite_tls::TlsError,
    },
    /// The members did not find each other through discovery.
    #[error("failed to join discovery cluster ({0})")]
    Discovery(#[from] discovery::DiscoveryError),
    /// The member could not start.
    #[error(transparent)]
    Start(#[from] StartError),
    /// The client listeners could not start.
    #[error(transparent)]
    Serve(#[from] ServeError),
    /// The limit of file descriptors is too low.
    #[error(
        "the limit of open files is {limit}, and more than {reserved} are needed: raise it (LimitNOFILE, ulimit -n)"
    )]
    Descriptors {
        /// The limit.
        limit: u64,
        /// The descriptors that clients cannot use.
        reserved: u64,
    },
    /// The async runtime could not be created.
    #[error("cannot start the runtime: {0}")]
    Runtime(std::io::Error),
}
