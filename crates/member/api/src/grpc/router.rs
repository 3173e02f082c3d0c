//! Routes each gRPC call of a serving thread to its service, and begins to observe it.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use ::http::header::{CONTENT_TYPE, USER_AGENT};
use ::http::uri::PathAndQuery;
use ::http::{HeaderMap, Request, Response};
use ferrite_apply::TxnSize;
use ferrite_metrics::grpc::{CallType, Method};
use ferrite_mvcc::RequestError;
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
use tonic::body::Body;
use tonic::codec::CompressionEncoding::Gzip;
use tonic::codegen::BoxFuture;
use tonic::server::NamedService;
use tonic::{Code, Status};
use tower_service::Service;

use crate::grpc::credentials::{Caller, connection_of};
use crate::grpc::headers::{GATEWAY_USER_AGENT, GRPC_ENCODING};
use crate::grpc::own_body::OwnBody;
use crate::grpc::protocol::{MethodPath, negotiate_compression, response_content_type};
use crate::grpc::request_body::RequestBody;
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
use crate::grpc::services::watch::WatchService;
use crate::grpc::services::{CallBudget, HealthStatus, LocalMember};
use crate::grpc::{deadline, status, unary};
use crate::net::connection::TlsConnectInfo;
use crate::net::memory::{
    CALL_BYTES, CallMemory, ClientMemory, ELEMENT_BYTES, Exhausted, Reservation, WAITER_BYTES,
};
use ferrite_telemetry::audit;
use ferrite_telemetry::call::{CountedRequestBody, CountedResponseBody, ObservedCall};
use ferrite_telemetry::call_record::{CallRecord, Observers, Sender};
use ferrite_telemetry::slow_requests::{RemoteAddr, RequestStats};
use ferrite_telemetry::spans::Tracer;

/// A message may exceed the limit for requests by this many bytes before it is rejected unread.
const RECEIVE_OVERHEAD: usize = 512 << 10;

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
    /// Each call that a stop waits for holds a weak reference to this.
    pub unfinished: Arc<()>,
}

/// The gRPC services of one serving thread.
pub struct Services {
    observers: Arc<Observers>,
    tracer: Option<Arc<Tracer>>,
    /// For calls that do not need the gRPC library.
    kv: KvService,
    /// All services, the most frequently called first.
    routes: Vec<Route>,
    receive_max: usize,
    unfinished: Arc<()>,
}

type LibraryCall = BoxFuture<Response<Body>, Infallible>;

/// A service behind the gRPC library.
struct Route {
    name: &'static str,
    call: Box<dyn Fn(CallRequest) -> LibraryCall + Send + Sync>,
}

impl Route {
    fn new<S>(server: S) -> Self
    where
        S: Service<CallRequest, Future = LibraryCall> + NamedService,
        S: Clone + Send + Sync + 'static,
    {
        Route {
            name: S::NAME,
            call: Box::new(move |request| server.clone().call(request)),
        }
    }
}

/// Creates a route with the common settings: the message size limit, and gzip responses to gzip requests.
macro_rules! route {
    ($server:ident, $service:expr, $receive_max:expr) => {
        Route::new(
            $server::new($service)
                .accept_compressed(Gzip)
                .send_compressed(Gzip)
                .max_decoding_message_size($receive_max)
                .max_encoding_message_size(i32::MAX as usize),
        )
    };
}

impl Services {
    /// Creates the services for one thread. Each gets the parts that it uses.
    pub fn new(parts: &ServiceParts) -> Self {
        let member = || parts.member.clone();
        let leader_lost = || parts.leader_lost.clone();
        let kv = KvService {
            member: member(),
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
        let max = (parts.member.node.config().max_request_bytes).saturating_add(RECEIVE_OVERHEAD);
        Services {
            routes: vec![
                route!(KvServer, kv.clone(), max),
                route!(LeaseServer, lease, max),
                route!(WatchServer, watch, max),
                route!(ClusterServer, ClusterService { member: member() }, max),
                route!(MaintenanceServer, maintenance, max),
                route!(AuthServer, AuthService { member: member() }, max),
                route!(HealthServer, health, max),
                route!(LockServer, lock, max),
                route!(ElectionServer, election, max),
                route!(InsightServer, insight, max),
                route!(LifecycleServer, LifecycleService { member: member() }, max),
            ],
            kv,
            observers: Arc::new(Observers {
                metrics: Arc::clone(parts.member.node.metrics()),
                load: Some(parts.activity.load.add_thread()),
                warn_unary: parts.warn_unary,
            }),
            tracer: parts.tracer.clone(),
            receive_max: max,
            unfinished: Arc::clone(&parts.unfinished),
        }
    }

    /// Returns the maximum size of a request message in bytes.
    pub fn receive_max(&self) -> usize {
        self.receive_max
    }

    /// Handles a call from a client connection or the gateway.
    pub fn answer<'a>(
        &'a self,
        mut request: Request<RequestBody>,
        remote: &'a RemoteAddr,
    ) -> impl Future<Output = Response<CountedResponseBody>> + 'a {
        let (path, headers) = (request.uri().path(), request.headers());
        let timeout = deadline::timeout(headers);
        let record = CallRecord::begin(&self.observers, path, timeout, sender(&request, remote));
        let tracer = self.tracer.as_ref();
        let span = tracer.and_then(|tracer| tracer.start_request(headers, path));
        request.extensions_mut().insert(record.clone());
        // The audit log needs the caller after a service has consumed the headers.
        let audited = (audit::log().and(record.method()))
            .map(|_| Box::new(Caller::of_headers(request.headers(), request.extensions())));
        let (call, request) = ObservedCall::begin(record, span, request);
        // The other futures of the call borrow the request. An `async fn` that took it by value would hold two copies.
        let mut request = request.map(Resumed::unread);
        async move {
            let path = request.uri().path_and_query().cloned();
            let path = path.as_ref().map_or("", PathAndQuery::path);
            let (record, kind) = (call.record(), response_content_type(&request));
            let mut response = {
                let answer = pin!(self.call(path, record, &mut request));
                deadline::enforce(record.deadline(), answer).await
            };
            // The time until the first message of a stream says nothing about how slow it is.
            if !record.is_streaming() && !record.method().is_some_and(is_for_keys) {
                record.log_stats(path, || RequestStats::UNCOUNTED);
            }
            if let Some(kind) = kind {
                response.headers_mut().insert(CONTENT_TYPE, kind);
            }
            if let Some(caller) = audited {
                self.audit(&caller, response.headers());
            }
            call.wrap_response(response)
        }
    }

    async fn call(
        &self,
        path: &str,
        record: &CallRecord,
        request: &mut CallRequest,
    ) -> Response<Body> {
        let path = match MethodPath::parse(path) {
            Ok(path) => path,
            Err(status) => return status.into_http(),
        };
        let Some(route) = self.routes.iter().find(|it| it.name == path.service) else {
            return path.unknown_service();
        };
        if let Some(refused) = negotiate_compression(request.headers_mut()) {
            return refused;
        }
        let _open = record
            .method()
            .filter(|it| delays_stop(it))
            .map(|_| Arc::downgrade(&self.unfinished));
        let received = self.receive(record, request).await;
        if received.is_err() || self.is_excess(record, request) {
            return self.too_many_requests().into_http();
        }
        let _work = match self.reserve_work(record, request) {
            Ok(reservation) => reservation,
            Err(status) => return status.into_http(),
        };
        let Ok(mut response) = if let Some(response) = self.call_kv(record, request).await {
            Ok(response)
        } else {
            (route.call)(std::mem::take(request)).await
        };
        if let Some(body) = response.extensions_mut().remove::<OwnBody>() {
            *response.body_mut() = body.take();
        }
        path.use_grpc_go_errors(response, self.receive_max)
    }

    /// Receives the message of a call that has only one. Returns its reservation.
    async fn receive(
        &self,
        record: &CallRecord,
        request: &mut CallRequest,
    ) -> Result<Option<Reservation>, Exhausted> {
        if record
            .method()
            .is_none_or(|it| it.call == CallType::BidiStream)
        {
            return Ok(None);
        }
        let memory = request.extensions().get::<Arc<CallMemory>>().cloned();
        let is_compressed = request.headers().contains_key(&GRPC_ENCODING);
        (request.body_mut())
            .receive(self.receive_max, is_compressed, memory.as_ref())
            .await
    }

    /// Counts what a call takes beyond its message, before that is decoded.
    fn reserve_work(
        &self,
        record: &CallRecord,
        request: &CallRequest,
    ) -> Result<Option<Reservation>, Status> {
        let memory = || request.extensions().get::<Arc<CallMemory>>();
        let bytes = match record.method().map(|method| method.name) {
            Some("Lock" | "Campaign") if memory().is_some_and(|it| !it.admits_contender()) => {
                return Err(self.too_many_requests());
            }
            Some("Lock" | "Campaign") => WAITER_BYTES - CALL_BYTES,
            // The URLs of a member have the same field numbers as the lists of a transaction.
            Some(name @ ("Txn" | "MemberAdd" | "MemberUpdate")) => {
                let size = TxnSize::of(request.body().received().unwrap_or_default());
                let config = self.kv.member.node.config();
                match size.elements * ELEMENT_BYTES {
                    bytes if bytes <= config.request_memory_max() => bytes,
                    _ if name == "Txn" && size.widest > config.max_txn_ops => {
                        return Err(status::request(&RequestError::TooManyOps));
                    }
                    _ => return Err(status::status(&ferrite_node::Error::TooLarge)),
                }
            }
            _ => return Ok(None),
        };
        let reserved = CallBudget::within(request.extensions()).reserve_request(bytes);
        reserved.map_err(|_| self.too_many_requests())
    }

    fn too_many_requests(&self) -> Status {
        self.observers.metrics.pacing_refusals.inc();
        status::status(&ferrite_node::Error::TooManyRequests)
    }

    /// Whether this is a write that admission would refuse. Decoding it would take time from those that are served.
    fn is_excess(&self, record: &CallRecord, request: &CallRequest) -> bool {
        record.method().is_some_and(can_change_keys)
            && record.deadline().is_some_and(|deadline| {
                (self.kv.member.node)
                    .is_overloaded_by(connection_of(request.extensions()), deadline)
            })
    }

    /// Decodes and encodes the frequent calls for keys without the gRPC library. Returns `None` if the library has to do that.
    async fn call_kv(
        &self,
        record: &CallRecord,
        request: &mut CallRequest,
    ) -> Option<Response<Body>> {
        let method = record.method().filter(|method| is_for_keys(method))?;
        if request.headers().contains_key(&GRPC_ENCODING) {
            return None;
        }
        let message = request.body_mut().peek_message(self.receive_max).await?;
        Some(match method.name {
            "Range" => unary::encode(self.kv.range(unary::decode(request, message)?).await),
            "Put" => unary::encode(self.kv.put(unary::decode(request, message)?).await),
            "Txn" => {
                let request = unary::with_message(request, ferrite_apply::decode_txn(message)?);
                unary::encode(self.kv.txn(request).await)
            }
            _ => unary::encode(self.kv.delete_range(unary::decode(request, message)?).await),
        })
    }

    /// Writes the call to the audit log as soon as its service has answered, however slowly the client reads.
    fn audit(&self, caller: &Caller, response: &HeaderMap) {
        let error = Status::from_header_map(response).filter(|status| status.code() != Code::Ok);
        if error.is_some() {
            self.kv.member.identify(caller);
        }
        caller.record().audit_result(error.as_ref());
    }
}

/// Clients repeat ranges and resume streams by themselves, and the other calls here can last for ever.
fn delays_stop(method: &Method) -> bool {
    method.call == CallType::Unary
        && !matches!(
            method.name,
            "Range" | "Lock" | "Campaign" | "Defragment" | "MoveLeader"
        )
}

fn can_change_keys(method: &Method) -> bool {
    matches!(method.name, "Put" | "Txn" | "DeleteRange")
}

/// Whether this is a unary call for keys. Its service logs its statistics.
fn is_for_keys(method: &Method) -> bool {
    method.name == "Range" || can_change_keys(method)
}

fn sender<B>(request: &Request<B>, remote: &RemoteAddr) -> Sender {
    let headers = request.headers();
    let user_agent = headers
        .get(USER_AGENT)
        .or_else(|| headers.get(&GATEWAY_USER_AGENT));
    // Unlike `CertificateName`, this extension also passes the JSON gateway, and authenticates no user.
    let tls = request.extensions().get::<TlsConnectInfo>();
    let certificate = tls.and_then(|tls| tls.0.as_ref());
    Sender {
        address: Arc::clone(&remote.0),
        user_agent: user_agent.cloned(),
        certificate: certificate.map(|name| Arc::clone(&name.0)),
    }
}
