//! Configuration of a client. Nothing here is read from the environment.

use std::sync::Arc;
use std::time::Duration;

use ferrite_cli::secret::Secret;
use ferrite_tls::ClientTls;

use crate::observer::Observer;

/// Which failed calls are sent again. A call that certainly no server has executed is always sent again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RetryPolicy {
    /// Reads after `Unavailable`.
    #[default]
    Reads,
    /// The calls that etcd's Go client repeats: also `LeaseGrant`, `LeaseRevoke`, `Alarm` and `MoveLeader`, and all of
    /// them also after a server's `DeadlineExceeded` or `Canceled`. A lease that a failed attempt has granted expires
    /// unused.
    GoClient,
}

/// Settings of a [`crate::Client`].
#[derive(Clone, Debug)]
pub struct Config {
    /// Client URLs of the members: `host:port`, `http://host:port`, `https://host:port`, `[::1]:2379`,
    /// `unix:///path`, `unixs:///path`.
    pub endpoints: Vec<String>,
    /// Time limit for one connection attempt, until the first bytes from the server; zero means none.
    pub dial_timeout: Duration,
    /// Time limit for a unary call, including connection attempts and retries; `None` waits forever. A `grpc-timeout`
    /// header in the request overrides it.
    pub call_timeout: Option<Duration>,
    /// How long a call without a deadline is retried while no endpoint serves it. `None` retries forever.
    pub no_endpoint_timeout: Option<Duration>,
    /// Which failed calls are sent again.
    pub retry_policy: RetryPolicy,
    /// Fail a call at once if no endpoint can serve it until the configuration of the client or the server changes, as
    /// with a wrong scheme or an unknown CA. To find a wrong scheme, a failed attempt opens a second connection.
    pub detect_misconfiguration: bool,
    /// Also send keepalive pings on connections without an active call.
    pub keepalive_while_idle: bool,
    /// Send a keepalive ping after this time without traffic; zero disables pings. Values below 10 seconds are raised
    /// to 10, because servers close connections that ping more often.
    pub keepalive_time: Duration,
    /// Time limit for the response to a keepalive ping. After that the connection is closed.
    pub keepalive_timeout: Duration,
    /// Maximum size of a request message, in bytes.
    pub max_send_bytes: usize,
    /// Maximum size of a response message, in bytes.
    pub max_recv_bytes: usize,
    /// Members that know no leader must reject the calls.
    pub require_leader: bool,
    /// The header `user-agent` of each call.
    pub user_agent: Option<&'static str>,
    /// An auth token to send with each call.
    pub token: Option<Secret>,
    /// TLS configuration. It is always used for `https://` and `unixs://` (with the system's CAs if this is `None`),
    /// never for `http://`, and for other endpoints if it is set.
    pub tls: Option<Arc<ClientTls>>,
    /// Receives errors of attempts and connections.
    pub observer: Observer,
}

impl Config {
    /// Returns etcdctl's default configuration for these endpoints.
    pub fn new<I, S>(endpoints: I) -> Self
    where
        I: IntoIterator<Item = S>,
        S: Into<String>,
    {
        Self {
            endpoints: endpoints.into_iter().map(Into::into).collect(),
            dial_timeout: Duration::from_secs(2),
            call_timeout: Some(Duration::from_secs(5)),
            no_endpoint_timeout: None,
            retry_policy: RetryPolicy::Reads,
            detect_misconfiguration: false,
            keepalive_while_idle: false,
            keepalive_time: Duration::from_secs(10),
            keepalive_timeout: Duration::from_secs(6),
            max_send_bytes: 2 * 1024 * 1024,
            max_recv_bytes: i32::MAX as usize,
            require_leader: false,
            user_agent: None,
            token: None,
            tls: None,
            observer: Observer::default(),
        }
    }
}
