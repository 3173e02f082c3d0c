//! Routes each request of a serving thread to its gRPC service or to the HTTP endpoints, and replaces the gRPC
//! library's error messages with those of grpc-go.

use crate::grpc::request_body::RequestBody;
use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ::http::header::CONTENT_TYPE;
use ::http::uri::PathAndQuery;
use ::http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use bytes::Bytes;
use ferrite_metrics::Metrics;
use ferrite_proto::etcdserverpb::auth_server::AuthServer;
use ferrite_proto::etcdserverpb::cluster_server::ClusterServer;
use ferrite_proto::etcdserverpb::kv_server::{Kv as _, KvServer};
use ferrite_proto::etcdserverpb::lease_server::LeaseServer;
use ferrite_proto::etcdserverpb::maintenance_server::MaintenanceServer;
use ferrite_proto::etcdserverpb::watch_server::WatchServer;
use ferrite_proto::ferritepb::insight_server::InsightServer;
use ferrite_proto::ferritepb::lifecycle_server::LifecycleServer;
use ferrite_proto::grpc_health_v1::health_server::HealthServer;
use ferrite_proto::v3electionpb::election_server::ElectionServer;
use ferrite_proto::v3lockpb::lock_server::LockServer;
use hyper::body::Incoming;
use tonic::body::Body;
use tonic::codec::CompressionEncoding::Gzip;
use tonic::codegen::BoxFuture;
use tower_service::Service;

use crate::grpc::credentials::Deadline;
use crate::grpc::headers::{GRPC_ACCEPT_ENCODING, GRPC_ENCODING, GRPC_MESSAGE, GRPC_STATUS};
use crate::grpc::own_body::OwnBody;
use crate::grpc::request_message::Resumed;
use crate::grpc::services::auth::AuthService;
use crate::grpc::services::cluster::ClusterService;
use crate::grpc::services::election::ElectionService;
use crate::grpc::services::health::HealthService;
use crate::grpc::services::insight::{Activity, InsightService};
use crate::grpc::services::kv::KvService;
use crate::grpc::services::leader::LeaderLost;
use crate::grpc::services::lease::LeaseService;
use crate::grpc::services::lifecycle::LifecycleService;
use crate::grpc::services::lock::LockService;
use crate::grpc::services::maintenance::MaintenanceService;
use crate::grpc::services::traced::Traced;
use crate::grpc::services::watch::WatchService;
use crate::grpc::services::{HealthStatus, LocalMember};
use crate::grpc::{deadline, recording, status, unary};
use crate::net::authority_rewrite::malformed_path;
use crate::net::memory::{CallMemory, ClientMemory, Exhausted, Reservation};
use crate::net::write_turns::Overloaded;
use crate::telemetry::load::ThreadLoad;
use crate::telemetry::metrics::calls::{self, CountedRequestBody, CountedResponseBody};
use crate::telemetry::slow_requests::{self, RemoteAddr, RequestStats};
use crate::telemetry::spans::{SpanBody, Tracer};

/// A message may exceed the limit for requests by this many bytes before it is rejected unread.
const RECEIVE_OVERHEAD: usize = 512 << 10;

/// Streaming calls. The time until their first message says nothing about how slow they are.
pub(crate) const STREAMING_METHODS: &[&str] = &[
    "/etcdserverpb.KV/RangeStream",
    "/etcdserverpb.Watch/Watch",
    "/etcdserverpb.Lease/LeaseKeepAlive",
    "/etcdserverpb.Maintenance/Snapshot",
    "/grpc.health.v1.Health/Watch",
    "/v3electionpb.Election/Observe",
];

/// Calls whose client sends a stream of messages.
const CLIENT_STREAMING_METHODS: &[&str] = &[
    "/etcdserverpb.Watch/Watch",
    "/etcdserverpb.Lease/LeaseKeepAlive",
];

/// Calls that can change keys.
const WRITE_METHODS: &[&str] = &[
    "/etcdserverpb.KV/Txn",
    "/etcdserverpb.KV/Put",
    "/etcdserverpb.KV/DeleteRange",
];

/// The services that this server implements.
const SERVICES: &[&str] = &[
    "etcdserverpb.KV",
    "etcdserverpb.Lease",
    "etcdserverpb.Watch",
    "etcdserverpb.Cluster",
    "etcdserverpb.Maintenance",
    "etcdserverpb.Auth",
    "grpc.health.v1.Health",
    "v3lockpb.Lock",
    "v3electionpb.Election",
    "ferritepb.Insight",
    "ferritepb.Lifecycle",
];

/// The services that create a span for each call.
type TracedServices = (
    KvServer<Traced<KvService>>,
    LeaseServer<Traced<LeaseService>>,
);

/// The request of a call, as the services get it.
type CallRequest = Request<Resumed<CountedRequestBody<RequestBody>>>;

/// What the services of all serving threads are built from.
pub struct ServiceParts {
    /// The member that serves the calls.
    pub member: LocalMember,
    /// The load summary, and the open watch streams.
    pub activity: Arc<Activity>,
    /// The memory that is held for clients.
    pub memory: Arc<ClientMemory>,
    /// Idle time after which watchers that ask for progress notifications get one.
    pub progress_interval: Duration,
    /// Duration from which unary calls are logged as slow.
    pub warn_unary: Duration,
    /// The status that the health service reports.
    pub serving: HealthStatus,
    /// Ends streams that require a leader.
    pub leader_lost: LeaderLost,
    /// Traces requests; `None` if tracing is disabled.
    pub tracer: Option<Arc<Tracer>>,
}

/// The gRPC services of one serving thread.
pub struct Services {
    load: Arc<ThreadLoad>,
    metrics: Arc<Metrics>,
    tracer: Option<Arc<Tracer>>,
    warn_unary: Duration,
    kv: KvServer<KvService>,
    /// The same service, for calls that do not need the gRPC library.
    kv_service: KvService,
    lease: LeaseServer<LeaseService>,
    watch: WatchServer<WatchService>,
    cluster: ClusterServer<ClusterService>,
    maintenance: MaintenanceServer<MaintenanceService>,
    auth: AuthServer<AuthService>,
    health: HealthServer<HealthService>,
    lock: LockServer<LockService>,
    election: ElectionServer<ElectionService>,
    insight: InsightServer<InsightService>,
    lifecycle: LifecycleServer<LifecycleService>,
    /// For traced requests; `None` if tracing is disabled.
    traced: Option<TracedServices>,
    receive_max: usize,
}

/// Creates a service with the common settings: the message size limit, and gzip responses to gzip requests.
macro_rules! server {
    ($server:ident, $service:expr, $receive_max:expr) => {
        $server::new($service)
            .accept_compressed(Gzip)
            .send_compressed(Gzip)
            .max_decoding_message_size($receive_max)
            .max_encoding_message_size(i32::MAX as usize)
    };
}

impl Services {
    /// Creates the services for one thread. Each gets the parts that it uses.
    pub fn new(parts: &ServiceParts) -> Self {
        let member = || parts.member.clone();
        let leader_lost = || parts.leader_lost.clone();
        let kv = KvService {
            member: member(),
            warn_unary: parts.warn_unary,
            leader_lost: leader_lost(),
        };
        let lease = LeaseService {
            member: member(),
            leader_lost: leader_lost(),
        };
        let watch = WatchService {
            member: member(),
            progress_interval: parts.progress_interval,
            activity: Arc::clone(&parts.activity),
            leader_lost: leader_lost(),
        };
        let maintenance = MaintenanceService {
            member: member(),
            serving: parts.serving.clone(),
        };
        let health = HealthService {
            member: member(),
            serving: parts.serving.clone(),
            leader_lost: leader_lost(),
        };
        let lock = LockService {
            member: member(),
            kv: kv.clone(),
            lease: lease.clone(),
        };
        let election = ElectionService {
            member: member(),
            kv: kv.clone(),
            lease: lease.clone(),
            leader_lost: leader_lost(),
        };
        let insight = InsightService {
            member: member(),
            activity: Arc::clone(&parts.activity),
            memory: Arc::clone(&parts.memory),
        };
        let max = parts.member.node.config().max_request_bytes + RECEIVE_OVERHEAD;
        Services {
            kv: server!(KvServer, kv.clone(), max),
            lease: server!(LeaseServer, lease.clone(), max),
            watch: server!(WatchServer, watch, max),
            cluster: server!(ClusterServer, ClusterService { member: member() }, max),
            maintenance: server!(MaintenanceServer, maintenance, max),
            auth: server!(AuthServer, AuthService { member: member() }, max),
            health: server!(HealthServer, health, max),
            lock: server!(LockServer, lock, max),
            election: server!(ElectionServer, election, max),
            insight: server!(InsightServer, insight, max),
            lifecycle: server!(LifecycleServer, LifecycleService { member: member() }, max),
            load: parts.activity.load.add_thread(),
            traced: parts.tracer.as_ref().map(|_| {
                (
                    server!(KvServer, Traced(kv.clone()), max),
                    server!(LeaseServer, Traced(lease), max),
                )
            }),
            kv_service: kv,
            metrics: Arc::clone(parts.member.node.metrics()),
            tracer: parts.tracer.clone(),
            warn_unary: parts.warn_unary,
            receive_max: max,
        }
    }

    /// Returns the maximum size of a request message in bytes.
    pub fn receive_max(&self) -> usize {
        self.receive_max
    }

    /// Handles a call from a client connection or the gateway.
    pub fn answer<'a>(
        &'a self,
        request: Request<RequestBody>,
        remote: &'a RemoteAddr,
    ) -> impl Future<Output = Response<CountedResponseBody<Body>>> + 'a {
        let (mut request, call) = calls::begin(&self.metrics, request, |method, request| {
            recording::begin(&self.load, method, request, remote)
        });
        let audited = call
            .record()
            .and_then(|record| recording::attach(record, &mut request));
        // The other futures of the call borrow the request. An `async fn` that took it by value would hold two copies.
        let mut request = request.map(Resumed::unread);
        async move {
            let response = self.handle_call(&mut request, &remote.0).await;
            if let Some(caller) = audited {
                recording::audit(&self.kv_service.member, &caller, response.headers());
            }
            call.wrap_response(response)
        }
    }

    /// Handles a call, including logging, tracing and limits.
    async fn handle_call(&self, request: &mut CallRequest, remote: &str) -> Response<Body> {
        let path = request.uri().path_and_query().cloned();
        let path = path.as_ref().map_or("", PathAndQuery::path);
        let kind = response_content_type(request);
        let started = (!STREAMING_METHODS.contains(&path)
            && !slow_requests::SELF_LOGGED_METHODS.contains(&path))
        .then(Instant::now);
        let tracer = self.tracer.as_ref();
        let span = tracer.and_then(|tracer| tracer.start_request(request.headers(), path));
        if let Some(span) = &span {
            request.extensions_mut().insert(span.context());
        }
        let traced = span.is_some();
        let deadline = deadline::from_headers(request.headers());
        if let Some(deadline) = deadline {
            let extensions = request.extensions_mut();
            extensions.insert(Deadline(deadline.into_std()));
        }
        // The call is pinned here, because `enforce` would hold two copies of a future that it takes by value.
        let call = pin!(self.call(path, request, traced));
        let mut response = match deadline {
            None => call.await,
            Some(deadline) => deadline::enforce(deadline, call).await,
        };
        if let Some(span) = span {
            response = SpanBody::wrap(response, span);
        }
        if let Some(started) = started {
            let (took, limit) = (started.elapsed(), self.warn_unary);
            slow_requests::log_request_stats(path, remote, took, limit, || RequestStats::UNCOUNTED);
        }
        if let Some(kind) = kind {
            response.headers_mut().insert(CONTENT_TYPE, kind);
        }
        response
    }

    /// Handles the frequent calls for keys without the gRPC library. Returns `None` if the library has to handle the request.
    async fn call_kv(&self, method: &str, request: &mut CallRequest) -> Option<Response<Body>> {
        if request.headers().contains_key(&GRPC_ENCODING)
            || !matches!(method, "Range" | "Put" | "DeleteRange" | "Txn")
        {
            return None;
        }
        let message = request.body_mut().peek_message(self.receive_max).await?;
        let kv = &self.kv_service;
        Some(match method {
            "Range" => unary::encode(kv.range(unary::decode(request, message)?).await),
            "Put" => unary::encode(kv.put(unary::decode(request, message)?).await),
            "Txn" => unary::encode(kv.txn(unary::decode(request, message)?).await),
            _ => unary::encode(kv.delete_range(unary::decode(request, message)?).await),
        })
    }

    /// Passes the request to a service of the gRPC library. Returns `None` if there is no such service.
    fn call_library(
        &self,
        service: &str,
        request: &mut CallRequest,
        traced: bool,
    ) -> Option<BoxFuture<Response<Body>, Infallible>> {
        let request = std::mem::take(request);
        Some(match (service, self.traced.as_ref().filter(|_| traced)) {
            ("etcdserverpb.KV", Some((kv, _))) => kv.clone().call(request),
            ("etcdserverpb.Lease", Some((_, lease))) => lease.clone().call(request),
            ("etcdserverpb.KV", None) => self.kv.clone().call(request),
            ("etcdserverpb.Lease", None) => self.lease.clone().call(request),
            ("etcdserverpb.Watch", _) => self.watch.clone().call(request),
            ("etcdserverpb.Cluster", _) => self.cluster.clone().call(request),
            ("etcdserverpb.Maintenance", _) => self.maintenance.clone().call(request),
            ("etcdserverpb.Auth", _) => self.auth.clone().call(request),
            ("grpc.health.v1.Health", _) => self.health.clone().call(request),
            ("v3lockpb.Lock", _) => self.lock.clone().call(request),
            ("v3electionpb.Election", _) => self.election.clone().call(request),
            ("ferritepb.Insight", _) => self.insight.clone().call(request),
            ("ferritepb.Lifecycle", _) => self.lifecycle.clone().call(request),
            _ => return None,
        })
    }

    /// Receives the message of a call that has only one, and waits for the turn of a write. Returns its reservation.
    async fn receive(
        &self,
        path: &str,
        request: &mut CallRequest,
    ) -> Result<Option<Reservation>, Overloaded> {
        if CLIENT_STREAMING_METHODS.contains(&path) || !request.body().inner().is_of_known_method()
        {
            return Ok(None);
        }
        let memory = request.extensions().get::<Arc<CallMemory>>().cloned();
        let is_compressed = request.headers().contains_key(&GRPC_ENCODING);
        let reservation = (request.body_mut())
            .receive(self.receive_max, is_compressed, memory.as_ref())
            .await
            .map_err(|Exhausted| Overloaded)?;
        if let Some(memory) = memory.filter(|_| WRITE_METHODS.contains(&path)) {
            let deadline = request.extensions().get().map(|it: &Deadline| it.0);
            let turn = memory
                .write_turns()
                .wait(request.body().received_bytes(), deadline);
            turn.await?;
        }
        Ok(reservation)
    }

    async fn call(&self, path: &str, request: &mut CallRequest, traced: bool) -> Response<Body> {
        let Some((service, method)) = path.strip_prefix('/').unwrap_or(path).rsplit_once('/')
        else {
            return unimplemented(&format!("malformed method name: {path:?}"));
        };
        if SERVICES.contains(&service)
            && let Some(refused) = negotiate_compression(request.headers_mut())
        {
            return refused;
        }
        let Ok(_reservation) = self.receive(path, request).await else {
            self.metrics.pacing_refusals.inc();
            return status::status(&ferrite_node::Error::TooManyRequests).into_http();
        };
        let mut response = if service == "etcdserverpb.KV"
            && !traced
            && let Some(response) = self.call_kv(method, request).await
        {
            response
        } else {
            let Some(call) = self.call_library(service, request, traced) else {
                return unimplemented(&format!("unknown service {service}"));
            };
            let Ok(response) = call.await;
            response
        };
        if let Some(body) = response.extensions_mut().remove::<OwnBody>() {
            *response.body_mut() = body.take();
        }
        let headers = response.headers();
        // For an unknown method, the library returns this code without a message.
        if headers.get(&GRPC_STATUS).is_some_and(|code| code == "12")
            && !headers.contains_key(&GRPC_MESSAGE)
        {
            let text = format!("unknown method {method} for service {service}");
            return unimplemented(&text);
        }
        use_grpc_go_errors(response, self.receive_max)
    }
}

/// Replaces the library's errors for oversized or badly compressed messages with those of grpc-go, which clients
/// recognize.
pub(crate) fn use_grpc_go_errors(
    mut response: Response<Body>,
    receive_max: usize,
) -> Response<Body> {
    let headers = response.headers_mut();
    let worded = match headers.get(&GRPC_STATUS).map(HeaderValue::as_bytes) {
        Some(b"8" | b"11" | b"13") => headers
            .get(&GRPC_MESSAGE)
            .and_then(|message| message.to_str().ok())
            // Undo the escaping of spaces: its digits would be mistaken for numbers in the message.
            .map(|message| message.replace("%20", " "))
            .and_then(|message| grpc_go_error(&message, receive_max)),
        _ => None,
    };
    if let Some((code, text)) = worded
        && let Ok(text) = HeaderValue::from_str(&text.replace(' ', "%20"))
    {
        headers.insert(&GRPC_MESSAGE, text);
        headers.insert(&GRPC_STATUS, HeaderValue::from_static(code));
    }
    response
}

fn grpc_go_error(message: &str, max: usize) -> Option<(&'static str, String)> {
    if message.contains("decoded message length too large") {
        let size = message
            .split(|c: char| !c.is_ascii_digit())
            .filter_map(|number| number.parse::<usize>().ok())
            .find(|number| *number > max)
            .unwrap_or(max + 1);
        let text = format!("grpc: received message larger than max ({size} vs. {max})");
        return Some(("8", text));
    }
    if message.contains("exceeded while decompressing message") {
        let text = format!("grpc: received message after decompression larger than max {max}");
        return Some(("8", text));
    }
    if message.starts_with("Error decompressing: ") {
        let why = match message {
            _ if message.contains("header") => "gzip: invalid header",
            _ if message.contains("checksum") => "gzip: invalid checksum",
            _ if message.contains("corrupt") => "flate: corrupt input",
            _ => "unexpected EOF",
        };
        let text = format!("grpc: failed to decompress the received message: {why}");
        return Some(("13", text));
    }
    if message.contains("message with compressed-flag but no grpc-encoding") {
        let text = "grpc: compressed flag set with identity or empty encoding";
        return Some(("13", text.to_owned()));
    }
    None
}

pub(crate) fn content_type(request: &Request<Incoming>) -> &[u8] {
    request
        .headers()
        .get(CONTENT_TYPE)
        .map_or(b"", HeaderValue::as_bytes)
}

/// Returns the response's content type if the request names a subtype (`application/grpc+…`): the same one. All
/// subtypes are decoded alike.
pub(crate) fn response_content_type<B>(request: &Request<B>) -> Option<HeaderValue> {
    let kind = request.headers().get(CONTENT_TYPE)?.as_bytes();
    let kind = kind.strip_prefix(b"application/grpc")?;
    let (_, kind) = kind
        .split_first()
        .filter(|(first, rest)| b"+;".contains(first) && !rest.is_empty())?;
    let answer = [&b"application/grpc+"[..], kind].concat();
    HeaderValue::from_bytes(&answer.to_ascii_lowercase()).ok()
}

/// Rejects requests that are not gRPC calls, with the same responses as grpc-go.
pub(crate) fn reject_non_grpc(request: &Request<Incoming>) -> Option<Response<Body>> {
    const KIND: &[u8] = b"application/grpc";
    let rest = content_type(request)
        .split_at_checked(KIND.len())
        .filter(|(kind, _)| kind.eq_ignore_ascii_case(KIND))
        .map(|(_, rest)| rest);
    let refused = |status, error: tonic::Status| {
        let mut response = error.into_http();
        *response.status_mut() = status;
        Some(response)
    };
    if !rest.is_some_and(|rest| matches!(rest.first(), None | Some(b'+' | b';'))) {
        let kind = String::from_utf8_lossy(content_type(request)).into_owned();
        return refused(
            StatusCode::UNSUPPORTED_MEDIA_TYPE,
            tonic::Status::invalid_argument(format!("invalid gRPC request content-type {kind:?}")),
        );
    }
    if request.method() != Method::POST {
        let method = request.method().as_str();
        return refused(
            StatusCode::METHOD_NOT_ALLOWED,
            tonic::Status::internal(format!(
                "Received a HEADERS frame with :method {method:?} which should be POST"
            )),
        );
    }
    malformed_path(request.uri())
        .map(|path| unimplemented(&format!("malformed method name: {path:?}")))
}

/// Compresses the response only if the request was compressed, whatever the client accepts. grpc-go does the same,
/// and within a cluster compression costs more than it saves.
pub(crate) fn negotiate_compression(headers: &mut HeaderMap) -> Option<Response<Body>> {
    match headers.get(&GRPC_ENCODING).map(HeaderValue::as_bytes) {
        None | Some(b"" | b"identity") => {
            headers.remove(&GRPC_ENCODING);
            headers.remove(&GRPC_ACCEPT_ENCODING);
            None
        }
        Some(b"gzip") => {
            headers.insert(&GRPC_ACCEPT_ENCODING, HeaderValue::from_static("gzip"));
            None
        }
        Some(other) => {
            let other = String::from_utf8_lossy(other);
            Some(unimplemented(&format!(
                "grpc: Decompressor is not installed for grpc-encoding {other:?}"
            )))
        }
    }
}

pub(crate) fn unimplemented(text: &str) -> Response<Body> {
    tonic::Status::unimplemented(text).into_http()
}

/// Returns a peer response body with these bytes.
pub fn peer_body(bytes: Bytes) -> ferrite_peer::Body {
    ferrite_peer::full_body(bytes)
}
