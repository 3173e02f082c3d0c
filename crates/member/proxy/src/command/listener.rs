//! Accepts the proxy's connections, and serves gRPC and HTTP on them.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use crate::services::{RECEIVE_MAX, Services};
use ::http::{Request, Response};
use bytes::Bytes;
use ferrite_net::web_pages::WebPages;
use ferrite_net::{Socket, http1};
use ferrite_tls::ServerTls;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tonic::body::Body;

use super::http_endpoints::HttpEndpoints;
use ferrite_api::grpc::deadline;
use ferrite_api::grpc::protocol::{
    MethodPath, negotiate_compression, reject_non_grpc, response_content_type,
};
use ferrite_api::http::router::refused_page;
use ferrite_api::net::authority_rewrite::AuthorityRewrite;
use ferrite_api::net::client_listener::{CountGuard, HEADER_TIMEOUT, ThreadLoad};
use ferrite_api::net::connection::{Established, Protocol, establish};
use ferrite_api::net::http2;
use ferrite_api::net::keepalive::KeepaliveStream;
use ferrite_api::net::listeners::{Traffic, TransportSecurity};
use ferrite_api::net::small_frames::SmallFrames;
use ferrite_settings::listeners::GrpcLimits;
use ferrite_settings::processors;
use ferrite_telemetry::call::{CountedRequestBody, CountedResponseBody, ObservedCall};
use ferrite_telemetry::call_record::{CallRecord, Observers, Sender};

/// Delay after a failed accept. The process is probably out of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(10);

/// The threads that serve connections, each with its own runtime. Many calls are answered from a cache, in less time
/// than it takes to wake another thread.
pub(super) struct RuntimePool {
    runtimes: Vec<Handle>,
    next: AtomicUsize,
}

impl RuntimePool {
    /// Starts one thread per processor. They run until the process ends.
    pub fn start() -> std::io::Result<Arc<Self>> {
        let count = processors::used();
        let mut runtimes = Vec::with_capacity(count);
        for number in 0..count {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()?;
            runtimes.push(runtime.handle().clone());
            std::thread::Builder::new()
                .name(format!("clients-{number}"))
                .spawn(move || runtime.block_on(std::future::pending::<()>()))?;
        }
        Ok(Arc::new(RuntimePool {
            runtimes,
            next: AtomicUsize::new(0),
        }))
    }

    /// Returns the next thread in turn.
    fn next(&self) -> Option<&Handle> {
        let turn = self.next.fetch_add(1, Ordering::Relaxed);
        self.runtimes.get(turn % self.runtimes.len().max(1))
    }
}

/// State for serving connections.
pub(super) struct Server {
    pub services: Services,
    pub pages: HttpEndpoints,
    pub web_pages: WebPages,
    pub calls: GrpcLimits,
    pub observers: Arc<Observers>,
    /// Logs every call.
    pub log_calls: bool,
    pub load: Arc<ThreadLoad>,
}

/// Accepts connections until the future is dropped.
pub(super) async fn serve(
    listener: TcpListener,
    tls: Option<Arc<ServerTls>>,
    traffic: Traffic,
    server: Arc<Server>,
    threads: Arc<RuntimePool>,
) {
    let security = Arc::new(TransportSecurity {
        plain: tls.is_none(),
        tls,
    });
    loop {
        match ferrite_net::accept(&listener).await {
            Ok((stream, remote)) => {
                let (security, server) = (Arc::clone(&security), Arc::clone(&server));
                // A socket is registered with one runtime, so register it with that of the chosen thread.
                let (Ok(stream), Some(thread)) = (stream.into_std(), threads.next()) else {
                    continue;
                };
                thread.spawn(async move {
                    if let Ok(stream) = TcpStream::from_std(stream) {
                        connection(stream, remote, security, traffic, server).await;
                    }
                });
            }
            Err(error) => {
                tracing::warn!(error = %error, "cannot accept a connection");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

async fn connection(
    stream: TcpStream,
    remote: SocketAddr,
    security: Arc<TransportSecurity>,
    traffic: Traffic,
    server: Arc<Server>,
) {
    let _counted = CountGuard::new(&server.load, |load| &load.connections);
    let socket = Socket::Tcp(stream);
    let remote: Arc<str> = remote.to_string().into();
    let established = establish(socket, &security, traffic, &remote, HEADER_TIMEOUT).await;
    let Some(Established {
        stream,
        protocol,
        tls_info: caller,
        ..
    }) = established
    else {
        return;
    };
    let encrypted = caller.is_some();
    let _ended = match protocol {
        Protocol::Http1 => {
            let service = service_fn(move |request: Request<Incoming>| {
                let server = Arc::clone(&server);
                async move { Ok::<_, Infallible>(server.page(&request, encrypted).await) }
            });
            let http = http1::Server {
                header_timeout: Some(HEADER_TIMEOUT),
                title_case_headers: true,
            };
            http.serve_client(stream, service).await
        }
        Protocol::Http2 => {
            let min = Some(server.calls.keepalive_min_time);
            let stream = AuthorityRewrite::new(KeepaliveStream::new(stream, min));
            let stream = SmallFrames::new(stream);
            let builder = http2::builder(server.calls, TokioExecutor::new());
            let service = service_fn(move |request: Request<Incoming>| {
                let (server, remote) = (Arc::clone(&server), Arc::clone(&remote));
                async move {
                    let answer = server.call(request, traffic, encrypted, &remote).await;
                    Ok::<_, Infallible>(answer)
                }
            });
            builder
                .serve_connection(TokioIo::new(stream), service)
                .await
        }
    };
}

impl Server {
    async fn page<B>(&self, request: &Request<B>, encrypted: bool) -> Response<Full<Bytes>> {
        if let Some(refused) = refused_page(&self.web_pages, request) {
            return refused.map(Full::new);
        }
        let (method, path) = (request.method(), request.uri().path());
        let answer = self.pages.serve(method, path, request.headers(), encrypted);
        answer.await.map(Full::new)
    }

    /// Handles an HTTP/2 request. It must be a gRPC call, unless the listener only serves metrics.
    async fn call(
        &self,
        request: Request<Incoming>,
        traffic: Traffic,
        encrypted: bool,
        remote: &Arc<str>,
    ) -> Response<CountedResponseBody> {
        if traffic == Traffic::Metrics {
            let answer = self.page(&request, encrypted).await;
            return answer.map(|body| CountedResponseBody::uncounted(Body::new(body)));
        }
        if let Some(refused) = reject_non_grpc(&request) {
            return refused.map(CountedResponseBody::uncounted);
        }
        let _counted = CountGuard::new(&self.load, |load| &load.calls);
        let sender = Sender {
            address: Arc::clone(remote),
            user_agent: None,
            certificate: None,
        };
        let timeout = deadline::timeout(request.headers());
        let record = CallRecord::begin(&self.observers, request.uri().path(), timeout, sender);
        let deadline = record.deadline();
        let (call, request) = ObservedCall::begin(record, None, request);
        call.wrap_response(self.handle_call(request, deadline, remote).await)
    }

    async fn handle_call(
        &self,
        mut request: Request<CountedRequestBody<Incoming>>,
        deadline: Option<Instant>,
        remote: &str,
    ) -> Response<Body> {
        let started = self.log_calls.then(Instant::now);
        let path = request.uri().path().to_owned();
        let kind = response_content_type(&request);
        let path @ MethodPath { service, method } = match MethodPath::parse(&path) {
            Ok(path) => path,
            Err(status) => return status.into_http(),
        };
        if let Some(refused) = negotiate_compression(request.headers_mut()) {
            return refused;
        }
        let request = request.map(Body::new);
        let call = pin!(async {
            let Ok(answer) = self.services.call(service, method, request).await;
            answer.unwrap_or_else(|| path.unknown_service())
        });
        let answer = deadline::enforce(deadline, call).await;
        let mut answer = path.use_grpc_go_errors(answer, RECEIVE_MAX);
        if let Some(kind) = kind {
            answer
                .headers_mut()
                .insert(::http::header::CONTENT_TYPE, kind);
        }
        if let Some(started) = started {
            let code = answer.headers().get("grpc-status");
            let code = code.and_then(|code| code.to_str().ok()).unwrap_or("0");
            tracing::info!(
                "grpc.service" = service,
                "grpc.method" = method,
                "peer.address" = remote,
                "grpc.code" = code,
                took = ?started.elapsed(),
                "answered a call"
            );
        }
        answer
    }
}
