//! Handles every request on the client listeners: gRPC calls go to the services, all others to the HTTP endpoints.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use ::http::{Method, Request, Response, Version};
use http_body_util::Full;
use hyper::body::Incoming;
use tonic::body::Body;

use crate::grpc::protocol::{content_type, reject_non_grpc};
use crate::http::router::{self, Routed};
use crate::http::{Handler, endpoints, gateway};
use crate::net::client_listener::RequestHandler;
use crate::net::connection::TlsConnectInfo;
use crate::net::listeners::Traffic;
use ferrite_telemetry::call::CountedResponseBody;
use ferrite_telemetry::slow_requests::RemoteAddr;

impl RequestHandler for Handler {
    async fn handle(
        self: &Arc<Self>,
        request: Request<Incoming>,
        traffic: Traffic,
        remote: &RemoteAddr,
    ) -> Response<CountedResponseBody> {
        if traffic == Traffic::Http
            && names_grpc(content_type(&request))
            && !router::is_gateway_path(request.uri().path())
        {
            let why =
                "this port serves only HTTP; gRPC clients need a port of --listen-client-urls";
            let refused = tonic::Status::unimplemented(why).into_http();
            return refused.map(CountedResponseBody::uncounted);
        }
        if is_plain_http(&request, traffic, self.http.gateway.is_some()) {
            let response = handle_http(self, request, traffic, remote).await;
            return response.map(CountedResponseBody::uncounted);
        }
        if let Some(refused) = reject_non_grpc(&request) {
            return refused.map(CountedResponseBody::uncounted);
        }
        self.services.answer(request.map(Into::into), remote).await
    }

    fn refuses_grpc(&self) -> bool {
        crate::net::refusal::reason(&self.http.node).is_some()
    }

    fn background(&self) -> impl Future<Output = ()> + Send + 'static {
        self.http.node.clone().serve_mailbox()
    }
}

/// Handles a request for the HTTP endpoints. Its future takes several kilobytes. It is boxed, so that gRPC calls do not allocate
/// this memory too.
fn handle_http<'a>(
    handler: &'a Arc<Handler>,
    mut request: Request<Incoming>,
    traffic: Traffic,
    remote: &'a RemoteAddr,
) -> Pin<Box<dyn Future<Output = Response<Body>> + Send + 'a>> {
    Box::pin(async move {
        match router::route(&handler.http, &request, traffic).await {
            Routed::Answered(response) => {
                endpoints::drain_body(request.body_mut()).await;
                response.map(|bytes| Body::new(Full::new(bytes)))
            }
            Routed::Gateway(path, sharing) => {
                sharing.apply(gateway::serve(handler, &path, request, remote).await)
            }
        }
    })
}

/// Whether a request is for the HTTP endpoints and not for gRPC. With TLS, browsers use HTTP/2 too; without it, only
/// gRPC does. With TLS, a path of the gateway takes precedence over the content type.
fn is_plain_http(request: &Request<Incoming>, traffic: Traffic, gateway: bool) -> bool {
    match traffic {
        Traffic::Http | Traffic::Metrics => true,
        Traffic::Grpc => request.version() != Version::HTTP_2 || !names_grpc(content_type(request)),
        Traffic::GrpcAndHttp => {
            let encrypted = request.extensions().get::<TlsConnectInfo>().is_some();
            request.version() != Version::HTTP_2
                || (encrypted
                    && (!names_grpc(content_type(request))
                        || request.method() == Method::OPTIONS
                        || (gateway && router::is_gateway_path(request.uri().path()))))
        }
    }
}

/// Whether a content type contains gRPC's anywhere, which is all that etcd checks.
fn names_grpc(kind: &[u8]) -> bool {
    const NAME: &[u8] = b"application/grpc";
    kind.windows(NAME.len()).any(|part| part == NAME)
}
