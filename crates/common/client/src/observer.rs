//! Reports the steps and errors of connections and attempts, even if the call finally succeeds.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

/// A step or an error to report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientEvent {
    /// A connection attempt begins.
    Dialing {
        /// The endpoint.
        endpoint: String,
        /// Whether the connection will use TLS.
        tls: bool,
    },
    /// A host was resolved.
    Resolved {
        /// Host and port.
        target: String,
        /// Its addresses, in the order in which they are tried.
        addresses: Vec<SocketAddr>,
    },
    /// The TLS handshake succeeded. The server may still reject the client's certificate.
    TlsEstablished {
        /// The endpoint.
        endpoint: String,
    },
    /// The server answered in HTTP/2, and the connection can be used.
    Connected {
        /// The endpoint.
        endpoint: String,
    },
    /// A connection attempt failed.
    Dial {
        /// The error, including the endpoint.
        error: crate::ConnectError,
    },
    /// An attempt failed. Another one follows, unless the call's deadline has expired.
    Attempt {
        /// The first endpoint of the client.
        target: String,
        /// The path of the method: `/etcdserverpb.KV/Range`.
        method: String,
        /// Number of the attempt, starting at 0.
        attempt: u32,
        /// The error of the server or the connection.
        error: String,
    },
}

type Callback = dyn Fn(&ClientEvent) + Send + Sync;

/// A callback for these events; none by default. It runs in the tasks that make calls, so it must not block.
#[derive(Clone, Default)]
pub struct Observer(Option<Arc<Callback>>);

impl Observer {
    /// Creates an observer that calls this function.
    pub fn new(callback: impl Fn(&ClientEvent) + Send + Sync + 'static) -> Self {
        Self(Some(Arc::new(callback)))
    }

    pub(crate) fn notify(&self, what: impl FnOnce() -> ClientEvent) {
        if let Some(callback) = &self.0 {
            callback(&what());
        }
    }
}

impl fmt::Debug for Observer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Observer({})", self.0.is_some())
    }
}
