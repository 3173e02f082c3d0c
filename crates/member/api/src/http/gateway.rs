//! The JSON gateway: converts requests below `/v3/` to gRPC calls, and their responses to JSON.
//!
//! The calls are made within the process and handled like those from a client connection: with the same limits,
//! metrics, authentication, deadlines and slow-request log. `ferrite-gateway` converts between JSON and messages;
//! this module moves the bytes. The client's certificate only names it in logs: a token alone authenticates the user.

mod form;
mod grpc_response;
mod json_input;
mod json_messages;
mod websocket;

use std::sync::Arc;
use std::time::Duration;

use ::http::header::{AUTHORIZATION, CONTENT_TYPE, HOST, TE, TRAILER, WWW_AUTHENTICATE};
use ::http::{
    Extensions, HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, Version,
};
use bytes::Bytes;
use ferrite_gateway::{
    JsonError, JsonTarget, Route, RpcStatus, error_body, error_line, find, http_status,
    metadata_of, parse_timeout, to_json, to_message,
};
use http_body::Frame;
use http_body_util::{Full, StreamBody};
use hyper::body::Incoming;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout_at};
use tonic::body::Body;
use tonic::{Code, Status};

use crate::grpc::request_body::RequestBody;
use crate::grpc::services::{CallBudget, WholeValues};
use crate::grpc::status;
use crate::http::Handler;
use crate::net::connection::TlsConnectInfo;
use ferrite_telemetry::slow_requests::RemoteAddr;
use grpc_response::ResponseMessages;
use json_input::{InputError, JsonInput};
use json_messages::JsonMessages;

/// Maximum size of JSON input, as a multiple of the size limit for its message.
const JSON_FACTOR: usize = 8;
/// Responses larger than this many bytes are converted to JSON in pieces.
const INLINE_JSON_MAX: usize = 256 << 10;
/// Upper bound for the number in `grpc-timeout`, which has at most eight digits.
const TIMEOUT_VALUE_LIMIT: i64 = 100_000_000;

/// State that all calls of the gateway share.
#[derive(Debug, Clone)]
pub struct Gateway {
    /// Limits concurrent calls. In etcd they share one connection, and so its stream limit. `None` means unlimited.
    call_slots: Option<Arc<Semaphore>>,
}

impl Gateway {
    /// Creates the gateway with at most `calls_max` concurrent calls.
    pub fn new(calls_max: u64) -> Self {
        let max = usize::try_from(calls_max).unwrap_or(usize::MAX);
        let slots = (1..u32::MAX as usize).contains(&max);
        Gateway {
            call_slots: slots.then(|| Arc::new(Semaphore::new(max.min(Semaphore::MAX_PERMITS)))),
        }
    }

    async fn acquire_slot(&self) -> Option<OwnedSemaphorePermit> {
        let slots = Arc::clone(self.call_slots.as_ref()?);
        slots.acquire_owned().await.ok()
    }
}

/// What a call gets from the connection of its client.
struct Origin {
    remote: RemoteAddr,
    budget: CallBudget,
    tls: Option<TlsConnectInfo>,
}

impl Origin {
    fn of(extensions: &Extensions, remote: &RemoteAddr) -> Self {
        Origin {
            remote: remote.clone(),
            budget: CallBudget::within(extensions),
            tls: extensions.get().cloned(),
        }
    }

    fn insert_into(&self, extensions: &mut Extensions) {
        extensions.insert(self.remote.clone());
        if let Some(memory) = self.budget.memory() {
            extensions.insert(Arc::clone(memory));
            extensions.insert(WholeValues);
        }
        if let Some(tls) = &self.tls {
            extensions.insert(tls.clone());
        }
    }
}

/// Handles a request for a path below `/v3/`.
pub async fn serve(
    handler: &Arc<Handler>,
    path: &str,
    mut request: Request<Incoming>,
    remote: &RemoteAddr,
) -> Response<Body> {
    if websocket::is_upgrade_request(request.headers()) {
        return websocket::handshake(handler, path, &mut request, remote);
    }
    let (mut parts, body) = request.into_parts();
    let mut json = JsonInput::Body(body);
    if let Some(method) = form::method_override(&parts) {
        // A request with this header must have a form as its body.
        if let Err(refused) = form::read(&parts, &mut json).await {
            return error(refused.code, &refused.message, &parts.headers);
        }
        parts.method = method;
    }
    if !parts.headers.contains_key(HOST)
        && let Some(host) = parts.uri.authority()
        && let Ok(host) = HeaderValue::from_str(host.as_str())
    {
        parts.headers.insert(HOST, host);
    }
    let origin = Origin::of(&parts.extensions, remote);
    answer(handler, path, &parts.method, &parts.headers, json, &origin).await
}

/// Makes the call for a request that came over HTTP or a WebSocket.
async fn answer(
    handler: &Handler,
    path: &str,
    method: &Method,
    headers: &HeaderMap,
    mut json: JsonInput,
    origin: &Origin,
) -> Response<Body> {
    let Some(route) = find(path) else {
        json.drain_limited().await;
        return error(Code::NotFound.into(), "Not Found", headers);
    };
    if method != Method::POST {
        json.drain_limited().await;
        return error(Code::Unimplemented.into(), "Method Not Allowed", headers);
    }
    match call_method(handler, route, headers, json, origin).await {
        Ok(response) => response,
        Err(refused) => error(refused.code, &refused.message, headers),
    }
}

async fn call_method(
    handler: &Handler,
    route: Route,
    headers: &HeaderMap,
    mut json: JsonInput,
    origin: &Origin,
) -> Result<Response<Body>, RpcStatus> {
    let (inner, deadline) = inner_headers(headers)?;
    let limit = handler.services.receive_max().saturating_mul(JSON_FACTOR);
    let (source, gone) = if route.method.client_streaming {
        let (messages, gone) = JsonMessages::new(json, route.method.input, limit);
        let source = RequestBody::Messages(Some(Box::pin(messages)));
        (source, Some(gone))
    } else {
        let value = json.first_value(limit, &origin.budget).await;
        let message = value.and_then(|value| match value {
            Some(value) => Ok(to_message(&value, route.method.input)?),
            // An empty body is the default message.
            None => Ok(Vec::new()),
        });
        let message = match message {
            Ok(message) => message,
            Err(broken) => {
                json.drain_limited().await;
                return Err(unreadable(broken, handler.services.receive_max()));
            }
        };
        json.drain().await;
        (RequestBody::message(&message), None)
    };
    let slot = acquire_slot(handler, deadline).await?;
    let mut request = Request::new(source);
    *request.method_mut() = Method::POST;
    *request.version_mut() = Version::HTTP_2;
    *request.uri_mut() = ::http::Uri::from_static(route.method.path);
    *request.headers_mut() = inner;
    origin.insert_into(request.extensions_mut());
    let response = handler.services.answer(request, &origin.remote).await;
    let mut answers = ResponseMessages::new(response, gone, slot);
    if route.method.server_streaming {
        return Ok(stream(answers, route, headers).await);
    }
    let refused = |status: Status| RpcStatus {
        code: status.code().into(),
        message: status.message().to_owned(),
    };
    let output = route.method.output;
    let length = answers.next_length().await.map_err(refused)?;
    if let Some(length) = length.filter(|length| *length > INLINE_JSON_MAX) {
        return Ok(json_response(answers.into_json_body(output, length)));
    }
    let message = answers
        .next()
        .await
        .map_err(refused)?
        .ok_or_else(|| RpcStatus {
            code: Code::Internal.into(),
            message: "the call ended without an answer".to_owned(),
        })?;
    // The trailers may still contain an error.
    answers.next().await.map_err(refused)?;
    // A gRPC client would report the expired deadline itself.
    if deadline.is_some_and(|deadline| Instant::now() >= deadline) {
        return Err(deadline_exceeded());
    }
    drop(answers);
    let body = to_json(&message, output, JsonTarget::Body).map_err(|broken| RpcStatus {
        code: Code::Internal.into(),
        message: broken.to_string(),
    })?;
    Ok(json_response(Body::new(Full::new(Bytes::from(body)))))
}

/// Waits until the gateway may make another call. Returns `None` if it has no limit.
async fn acquire_slot(
    handler: &Handler,
    deadline: Option<Instant>,
) -> Result<Option<OwnedSemaphorePermit>, RpcStatus> {
    let gateway = handler.http.gateway.as_ref();
    let slot = async {
        match gateway {
            Some(gateway) => gateway.acquire_slot().await,
            None => None,
        }
    };
    match deadline {
        Some(deadline) => timeout_at(deadline, slot)
            .await
            .map_err(|_| deadline_exceeded()),
        None => Ok(slot.await),
    }
}

fn json_response(body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, JSON_TYPE);
    headers.insert(INNER_TYPE, GRPC_TYPE);
    response
}

const JSON_TYPE: HeaderValue = HeaderValue::from_static("application/json");
const GRPC_TYPE: HeaderValue = HeaderValue::from_static("application/grpc");
/// Header with the content type of the gRPC response.
const INNER_TYPE: HeaderName = HeaderName::from_static("grpc-metadata-content-type");
/// Trailer with the same content type, for errors.
const INNER_TRAILER: HeaderName = HeaderName::from_static("grpc-trailer-content-type");
const TIMEOUT: HeaderName = HeaderName::from_static("grpc-timeout");

/// Sends the messages of a stream. The first one, or its error, determines the HTTP status.
async fn stream(
    mut answers: ResponseMessages,
    route: Route,
    headers: &HeaderMap,
) -> Response<Body> {
    let output = route.method.output;
    match answers.next_length().await {
        Ok(Some(_)) => json_response(answers.into_json_lines(output)),
        Ok(None) => Response::new(Body::empty()),
        Err(status) => {
            let line = error_line(status.code().into(), status.message());
            refusing(status.code().into(), line, headers, false)
        }
    }
}

/// Returns the response for a call that failed or could not be made.
fn error(code: i32, message: &str, headers: &HeaderMap) -> Response<Body> {
    let mut response = refusing(code, error_body(code, message), headers, true);
    if code == i32::from(Code::Unauthenticated)
        && let Ok(message) = HeaderValue::from_bytes(message.as_bytes())
    {
        response.headers_mut().insert(WWW_AUTHENTICATE, message);
    }
    response
}

fn refusing(code: i32, body: Vec<u8>, headers: &HeaderMap, may_trail: bool) -> Response<Body> {
    let trails = may_trail
        && headers.get(TE).is_some_and(|accepted| {
            let accepted = accepted.as_bytes().to_ascii_lowercase();
            accepted.windows(8).any(|word| word == b"trailers")
        });
    let body = Bytes::from(body);
    let mut response = if trails {
        let trailers = HeaderMap::from_iter([(INNER_TRAILER, GRPC_TYPE)]);
        let frames = [Frame::data(body), Frame::trailers(trailers)];
        let frames = tokio_stream::iter(frames.map(Ok::<_, Status>));
        Response::new(Body::new(StreamBody::new(frames)))
    } else {
        Response::new(Body::new(Full::new(body)))
    };
    *response.status_mut() =
        StatusCode::from_u16(http_status(code)).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, JSON_TYPE);
    if trails {
        let name = HeaderValue::from_static("Grpc-Trailer-Content-Type");
        headers.insert(TRAILER, name);
    }
    response
}

fn unreadable(broken: InputError, max: usize) -> RpcStatus {
    match broken {
        InputError::Exhausted => {
            let status = status::status(&ferrite_node::Error::TooManyRequests);
            RpcStatus {
                code: status.code().into(),
                message: status.message().to_owned(),
            }
        }
        InputError::Json(JsonError::Invalid(message)) => RpcStatus {
            code: Code::InvalidArgument.into(),
            message,
        },
        InputError::Json(JsonError::TooLarge(size)) => RpcStatus {
            code: Code::ResourceExhausted.into(),
            message: format!("grpc: received message larger than max ({size} vs. {max})"),
        },
    }
}

fn deadline_exceeded() -> RpcStatus {
    RpcStatus {
        code: Code::DeadlineExceeded.into(),
        message: status::deadline_exceeded().message().to_owned(),
    }
}

/// Returns the headers of the gRPC call, and its deadline.
fn inner_headers(headers: &HeaderMap) -> Result<(HeaderMap, Option<Instant>), RpcStatus> {
    let all = headers.iter();
    let metadata = metadata_of(all.map(|(name, value)| (name.as_str(), value.as_bytes())))?;
    let mut inner = HeaderMap::with_capacity(metadata.len() + 3);
    for (name, value) in metadata {
        if let (Ok(name), Ok(value)) = (HeaderName::try_from(name), HeaderValue::from_bytes(&value))
        {
            inner.append(name, value);
        }
    }
    inner.insert(CONTENT_TYPE, GRPC_TYPE);
    inner.insert(TE, HeaderValue::from_static("trailers"));
    let limit = headers.get(TIMEOUT).filter(|limit| !limit.is_empty());
    let limit = limit.map_or(Ok(0), |limit| parse_timeout(limit.as_bytes()))?;
    if limit < 0 {
        return Err(deadline_exceeded());
    }
    if limit == 0 {
        return Ok((inner, None));
    }
    if let Ok(limit) = HeaderValue::try_from(encode_timeout(limit)) {
        inner.insert(TIMEOUT, limit);
    }
    let limit = Duration::from_nanos(limit.unsigned_abs());
    Ok((inner, Instant::now().checked_add(limit)))
}

/// Formats a timeout as in the `grpc-timeout` header, rounded up.
fn encode_timeout(nanoseconds: i64) -> String {
    let mut number = nanoseconds;
    for (unit, next) in [("n", 1000), ("u", 1000), ("m", 1000), ("S", 60), ("M", 60)] {
        if number < TIMEOUT_VALUE_LIMIT {
            return format!("{number}{unit}");
        }
        number = number / next + i64::from(number % next != 0);
    }
    format!("{number}H")
}

/// Sets the authorization that a WebSocket's headers contain.
fn with_authorization(headers: &mut HeaderMap, text: &[u8]) {
    if let Ok(value) = HeaderValue::from_bytes(text) {
        headers.insert(AUTHORIZATION, value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grpc_timeouts_have_at_most_eight_digits() {
        for (nanoseconds, wanted) in [
            (1, "1n"),
            (99_999_999, "99999999n"),
            (100_000_000, "100000u"),
            (1_500_000_001, "1500001u"),
            (3_600_000_000_000, "3600000m"),
            (i64::MAX, "2562048H"),
        ] {
            assert_eq!(encode_timeout(nanoseconds), wanted);
        }
    }

    #[test]
    fn concurrent_gateway_calls_respect_the_stream_limit() {
        for (max, limited) in [(0, false), (1, true), (u64::from(u32::MAX), false)] {
            assert_eq!(Gateway::new(max).call_slots.is_some(), limited, "{max}");
        }
    }
}
