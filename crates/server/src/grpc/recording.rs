//! Begins the record of a call from its headers, and gives the audit log its result.

use std::sync::Arc;

use ferrite_metrics::grpc::Method;
use http::header::USER_AGENT;
use http::{HeaderMap, HeaderName, Request};
use tonic::{Code, Status};

use crate::grpc::credentials::Caller;
use crate::grpc::services::LocalMember;
use crate::net::connection::TlsConnectInfo;
use crate::telemetry::audit;
use crate::telemetry::call_record::{CallRecord, Sender};
use crate::telemetry::load::ThreadLoad;
use crate::telemetry::slow_requests::RemoteAddr;

/// The user agent of a client of the JSON gateway.
static GATEWAY_USER_AGENT: HeaderName = HeaderName::from_static("grpcgateway-user-agent");

/// Begins the record of a call.
pub fn begin<B>(
    load: &Arc<ThreadLoad>,
    method: &Method,
    request: &Request<B>,
    remote: &RemoteAddr,
) -> CallRecord {
    let headers = request.headers();
    let user_agent = headers
        .get(USER_AGENT)
        .or_else(|| headers.get(&GATEWAY_USER_AGENT));
    // Unlike `CertificateName`, this extension also passes the JSON gateway, and authenticates no user.
    let tls = request.extensions().get::<TlsConnectInfo>();
    let certificate = tls.and_then(|tls| tls.0.as_ref());
    let sender = Sender {
        address: Arc::clone(&remote.0),
        user_agent: user_agent.cloned(),
        certificate: certificate.map(|name| Arc::clone(&name.0)),
    };
    CallRecord::begin(load, method.name, method.call, sender)
}

/// Passes the record to the services. Returns the caller if there is an audit log, because a service consumes the headers.
pub fn attach<B>(record: &CallRecord, request: &mut Request<B>) -> Option<Box<Caller>> {
    request.extensions_mut().insert(record.clone());
    audit::log().map(|_| Box::new(Caller::of_headers(request.headers(), request.extensions())))
}

/// Writes the call to the audit log as soon as its service has answered, however slowly the client reads.
pub fn audit(member: &LocalMember, caller: &Caller, response: &HeaderMap) {
    let error = Status::from_header_map(response).filter(|status| status.code() != Code::Ok);
    if error.is_some() {
        member.identify(caller);
    }
    caller.record().audit_result(error.as_ref());
}
