//! The gRPC services of the proxy. Services that it does not implement are forwarded to a member as raw bytes,
//! without decoding the messages.

use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use ferrite_client::stream_end::relay;
use ferrite_client::{Channel, Client};
use ferrite_metrics::Metrics;
use ferrite_proto::etcdserverpb::kv_server::KvServer;
use ferrite_proto::etcdserverpb::lease_server::LeaseServer;
use ferrite_proto::etcdserverpb::watch_server::WatchServer;
use ferrite_proto::v3electionpb::election_server::ElectionServer;
use ferrite_proto::v3lockpb::lock_server::LockServer;
use http::{Request, Response};
use http_body_util::{BodyExt, Full, Limited};
use prost::Message as _;
use tonic::Status;
use tonic::body::Body;
use tonic::codec::CompressionEncoding::Gzip;
use tower_service::Service as _;

use crate::call::{ClientKv, SharedKv, strip_status};
use crate::cluster::{Advertised, ProxyRegistry};
use crate::concurrency::ConcurrencyService;
use crate::kv::KvService;
use crate::leader::LeaderMonitor;
use crate::lease::LeaseService;
use crate::leasing::LeasingKv;
use crate::namespace::{Namespace, NamespacedKv, outside_namespace};
use crate::ordering::OrderedKv;
use crate::watch::WatchService;

/// Maximum size of a client's message: gRPC's default, which etcd's proxy does not change.
pub const RECEIVE_MAX: usize = 4 << 20;
/// Length of gRPC's message prefix: a compression flag and the message length.
const PREFIX_BYTES: usize = 5;
/// The calls that a proxy with a namespace forwards. They neither reveal nor change keys, and grant no access to keys.
const WITHOUT_KEYS: [(&str, &str); 6] = [
    ("etcdserverpb.Auth", "Authenticate"),
    ("etcdserverpb.Auth", "AuthStatus"),
    ("etcdserverpb.Cluster", "MemberList"),
    ("etcdserverpb.Maintenance", "Alarm"),
    ("etcdserverpb.Maintenance", "Defragment"),
    ("etcdserverpb.Maintenance", "Status"),
];

/// Settings from the flags.
#[derive(Debug, Clone, Default)]
pub struct Settings {
    /// Prefix that is added to all keys of clients.
    pub namespace: String,
    /// Whether reads must be monotonic.
    pub ordering: bool,
    /// Prefix of the leasing keys; empty to disable leasing.
    pub leasing: String,
    /// How the proxy advertises itself.
    pub advertised: Advertised,
}

/// All services. Clones share their state.
#[derive(Clone)]
pub struct Services {
    channel: Channel,
    kv: KvServer<KvService>,
    watch: WatchServer<WatchService>,
    lease: LeaseServer<LeaseService>,
    has_namespace: bool,
    /// Used only with a namespace.
    lock: LockServer<ConcurrencyService>,
    /// Used only with a namespace.
    election: ElectionServer<ConcurrencyService>,
    proxies: ProxyRegistry,
    store: SharedKv,
    leased: Option<Arc<LeasingKv>>,
}

/// Builds a service that compresses responses if the client does, with the size limit for messages.
macro_rules! server {
    ($server:ident, $service:expr) => {
        $server::new($service)
            .accept_compressed(Gzip)
            .send_compressed(Gzip)
            .max_decoding_message_size(RECEIVE_MAX)
            .max_encoding_message_size(i32::MAX as usize)
    };
}

impl Services {
    /// Starts the services in front of these members. With ordering or leasing, waits until a member has responded.
    pub async fn start(client: Client, settings: Settings, metrics: &Arc<Metrics>) -> Self {
        let mut kv: SharedKv = Arc::new(ClientKv(client.clone()));
        if settings.ordering {
            let members = client.channel().config().endpoints.len();
            let ordered = Arc::new(OrderedKv::new(kv, members));
            tracing::info!("waiting for linearized read from cluster to recover ordering");
            while let Err(status) = ordered.catch_up().await {
                let error = ferrite_client::describe(&status);
                tracing::warn!(error, "ordering recovery failed, retrying in 1s");
                tokio::time::sleep(std::time::Duration::from_secs(1)).await;
            }
            kv = ordered;
        }
        let namespace = Namespace::new(&settings.namespace);
        if !namespace.is_empty() {
            kv = Arc::new(NamespacedKv::new(kv, namespace.clone()));
        }
        // Permission and health checks must reach a member, so they bypass the leasing layer.
        let store = Arc::clone(&kv);
        let mut leased = None;
        if !settings.leasing.is_empty() {
            let layer = LeasingKv::start(client.clone(), kv, &namespace, &settings.leasing).await;
            let layer = Arc::new(layer);
            kv = Arc::<LeasingKv>::clone(&layer);
            leased = Some(layer);
        }
        let leader = LeaderMonitor::new(client.clone());
        let kv_service = KvService::new(Arc::clone(&kv), Arc::clone(metrics));
        let watch = WatchService::new(
            client.clone(),
            Arc::clone(&store),
            namespace.clone(),
            leader.clone(),
            Arc::clone(metrics),
        );
        let lease = LeaseService::new(client.clone(), namespace.clone(), leader);
        let concurrency = ConcurrencyService::new(client.clone(), namespace.clone());
        Services {
            channel: client.channel().clone(),
            kv: server!(KvServer, kv_service),
            watch: server!(WatchServer, watch),
            lease: server!(LeaseServer, lease),
            has_namespace: !namespace.is_empty(),
            lock: server!(LockServer, concurrency.clone()),
            election: server!(ElectionServer, concurrency),
            proxies: ProxyRegistry::start(&client, &kv, &namespace, settings.advertised),
            store,
            leased,
        }
    }

    /// Gives up the keys that this proxy owns, so that other proxies need not wait for them.
    pub async fn release(&self) {
        if let Some(leased) = &self.leased {
            leased.release_all().await;
        }
    }

    /// Whether the clients see only a namespace.
    #[must_use]
    pub fn has_namespace(&self) -> bool {
        self.has_namespace
    }

    /// The KV service as clients see it, but always answered by members.
    #[must_use]
    pub fn store(&self) -> &SharedKv {
        &self.store
    }

    /// Handles a call; returns `None` for an unknown service.
    ///
    /// # Errors
    /// Never fails.
    pub async fn call(
        &self,
        service: &str,
        method: &str,
        request: Request<Body>,
    ) -> Result<Option<Response<Body>>, Infallible> {
        let answer = match (service, method) {
            ("etcdserverpb.KV", _) => self.kv.clone().call(request).await?,
            ("etcdserverpb.Watch", _) => self.watch.clone().call(request).await?,
            ("etcdserverpb.Lease", _) => self.lease.clone().call(request).await?,
            ("v3lockpb.Lock", _) if self.has_namespace => self.lock.clone().call(request).await?,
            ("v3electionpb.Election", _) if self.has_namespace => {
                self.election.clone().call(request).await?
            }
            ("etcdserverpb.Cluster", "MemberPromote") => {
                Status::unknown("not implemented").into_http()
            }
            ("etcdserverpb.Cluster", "MemberList") => match self.proxies.list() {
                Ok(Some(list)) => one_message(&list.encode_to_vec()),
                Ok(None) => self.forward(request).await,
                Err(status) => status.into_http(),
            },
            (
                "etcdserverpb.Cluster"
                | "etcdserverpb.Maintenance"
                | "etcdserverpb.Auth"
                | "v3lockpb.Lock"
                | "v3electionpb.Election",
                _,
            ) => match self.has_namespace && !WITHOUT_KEYS.contains(&(service, method)) {
                true => outside_namespace(method).into_http(),
                false => self.forward(request).await,
            },
            _ => return Ok(None),
        };
        Ok(Some(answer))
    }

    /// Forwards a call to a member.
    async fn forward(&self, request: Request<Body>) -> Response<Body> {
        let request = request.map(|body| {
            let limited = Limited::new(body, RECEIVE_MAX + PREFIX_BYTES);
            Body::new(limited.map_err(|_| {
                Status::resource_exhausted(format!(
                    "grpc: received message larger than max (more than {RECEIVE_MAX} vs. {RECEIVE_MAX})"
                ))
            }))
        });
        match self.channel.clone().call(request).await {
            Ok(response) => relay(response),
            Err(status) => strip_status(&status).into_http(),
        }
    }
}

/// Builds a response with a single message.
fn one_message(message: &[u8]) -> Response<Body> {
    let mut framed = Vec::with_capacity(PREFIX_BYTES + message.len());
    framed.push(0);
    framed.extend(
        u32::try_from(message.len())
            .unwrap_or(u32::MAX)
            .to_be_bytes(),
    );
    framed.extend_from_slice(message);
    let mut trailers = http::HeaderMap::new();
    trailers.insert("grpc-status", http::HeaderValue::from_static("0"));
    let body = Full::new(Bytes::from(framed)).with_trailers(async move { Some(Ok(trailers)) });
    let mut response = Response::new(Body::new(body));
    response.headers_mut().insert(
        http::header::CONTENT_TYPE,
        http::HeaderValue::from_static("application/grpc"),
    );
    response
}
