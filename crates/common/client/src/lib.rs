//! A client of etcd's gRPC API: endpoints, connections, failover, retries and deadlines.
//!
//! [`Client`] provides the generated stubs over one shared [`Channel`]. The channel selects the member for a call,
//! decides whether a failed call is retried, and limits the waiting time. It does not interpret responses and starts
//! no threads: connections run as tasks on the caller's runtime, which may be single-threaded.
//!
//! ```no_run
//! # async fn demo() -> Result<(), Box<dyn std::error::Error>> {
//! use ferrite_client::{Client, Config, pb::PutRequest};
//! let client = Client::new(Config::new(["http://127.0.0.1:2379"]))?;
//! client.kv().put(PutRequest { key: "k".into(), value: "v".into(), ..Default::default() }).await?;
//! # Ok(()) }
//! ```

mod channel;
mod config;
mod connect_error;
pub mod contexts;
mod dial;
mod endpoint;
mod error;
pub mod flags;
pub mod http1;
mod http_proxy;
pub mod insight;
mod method;
pub mod metrics;
mod observer;
mod pages;
mod prefix;
mod probe;
mod socket;
pub mod status;
pub mod status_reader;
pub mod stream_end;
pub mod survey;
mod urls;
mod watcher;

pub use channel::Channel;
pub use config::{Config, RetryPolicy};
pub use connect_error::{ConnectCause, ConnectError};
pub use dial::KEEPALIVE_TIME_MIN;
pub use endpoint::Endpoint;
pub use error::{
    ConfigError, ServerError, code_name, connect_errors, damage_behind, describe, is_known_error,
    is_local_deadline, is_misconfigured, last_failure,
};
pub use ferrite_net::srv;
pub use ferrite_proto::etcdserverpb as pb;
pub use ferrite_proto::ferritepb;
pub use ferrite_tls as tls;
pub use observer::{ClientEvent, Observer};
pub use pages::Pages;
pub use prefix::prefix_end;
pub use tonic::{Code, Status, Streaming};
pub use urls::check_peer_urls;
pub use watcher::{WatchEvent, Watcher, single_watch};

use ferrite_proto::etcdserverpb::{
    AuthenticateRequest, auth_client::AuthClient, cluster_client::ClusterClient,
    kv_client::KvClient, lease_client::LeaseClient, maintenance_client::MaintenanceClient,
    watch_client::WatchClient,
};
use ferrite_proto::ferritepb::insight_client::InsightClient;
use ferrite_proto::ferritepb::lifecycle_client::LifecycleClient;
use ferrite_proto::grpc_health_v1::health_client::HealthClient;
use ferrite_proto::v3electionpb::election_client::ElectionClient;
use ferrite_proto::v3lockpb::lock_client::LockClient;

/// The API version of this client. It is sent with each call.
pub const API_VERSION: &str = "3.7";

/// A client of a cluster. Clones share the connections.
#[derive(Clone, Debug)]
pub struct Client {
    channel: Channel,
}

macro_rules! stub {
    ($(#[$doc:meta])* $name:ident, $kind:ident) => {
        $(#[$doc])*
        #[must_use]
        pub fn $name(&self) -> $kind<Channel> {
            // The channel checks message sizes itself, with etcd's wording.
            $kind::new(self.channel.clone())
                .max_decoding_message_size(usize::MAX)
                .max_encoding_message_size(usize::MAX)
        }
    };
}

impl Client {
    /// Checks the configuration and creates a client. It connects with the first call.
    ///
    /// # Errors
    /// There is no endpoint, or the configuration is invalid.
    pub fn new(config: Config) -> Result<Self, ConfigError> {
        Ok(Self {
            channel: Channel::new(config)?,
        })
    }

    /// Creates a client and waits until one endpoint has responded.
    ///
    /// # Errors
    /// The same as for [`Client::new`], or no endpoint responded within the dial timeout.
    pub async fn connect(config: Config) -> Result<Self, ConfigError> {
        let client = Self::new(config)?;
        client.channel.dial_any().await?;
        Ok(client)
    }

    /// The channel of the stubs, for services without a method here.
    #[must_use]
    pub fn channel(&self) -> &Channel {
        &self.channel
    }

    /// Creates a client for one endpoint with this client's settings and token.
    ///
    /// # Errors
    /// The same as for [`Client::new`].
    pub fn at(&self, endpoint: &str) -> Result<Self, ConfigError> {
        let mut config = self.channel.config().clone();
        config.endpoints = vec![endpoint.to_owned()];
        let client = Self::new(config)?;
        client.channel.share_login(&self.channel);
        Ok(client)
    }

    /// Fetches a token with a user name and a password. Later calls send it.
    ///
    /// # Errors
    /// The server rejects the credentials, or the call fails.
    pub async fn authenticate(&self, name: &str, password: &str) -> Result<(), Status> {
        let request = AuthenticateRequest {
            name: name.to_owned(),
            password: password.to_owned(),
        };
        let response = self.auth().authenticate(request).await?.into_inner();
        self.channel.set_token(Some(response.token));
        Ok(())
    }

    /// Logs in as a user. Later calls send a token, which is replaced when a server rejects it. If authentication is
    /// disabled, calls have no token.
    ///
    /// # Errors
    /// The server rejects the credentials, or the call fails.
    pub async fn login(&self, name: &str, password: &str) -> Result<(), Status> {
        self.channel.log_in_as(name, password).await
    }

    stub!(
        /// Reads and writes keys.
        kv,
        KvClient
    );
    stub!(
        /// Manages the members.
        cluster,
        ClusterClient
    );
    stub!(
        /// Status, alarms, hashes and snapshots.
        maintenance,
        MaintenanceClient
    );
    stub!(
        /// Manages leases.
        lease,
        LeaseClient
    );
    stub!(
        /// Watches keys. Send the create request into the stream before awaiting the call, because a server sends its
        /// headers only with the first response.
        watch,
        WatchClient
    );
    stub!(
        /// Manages users and roles.
        auth,
        AuthClient
    );
    stub!(
        /// What fills the database, and who loads a member. Members of etcd answer with [`Code::Unimplemented`].
        insight,
        InsightClient
    );
    stub!(
        /// Orders for a cluster with `--join`. A call fails with [`Code::Unimplemented`] if no endpoint has the service.
        lifecycle,
        LifecycleClient
    );
    stub!(
        /// gRPC health checks.
        health,
        HealthClient
    );
    stub!(
        /// Locks.
        lock,
        LockClient
    );
    stub!(
        /// Elections.
        election,
        ElectionClient
    );
}
