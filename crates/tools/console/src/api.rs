//! The JSON API of etcd: converts requests to gRPC calls through the client, and their responses to JSON.
//!
//! Only the methods in [`READS`] are allowed, and those in [`WRITES`] if the user allows changes.

use std::convert::Infallible;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use ferrite_client::{Client, Code, Status, describe, last_failure};
use ferrite_gateway::{
    JsonTarget, Message, Route, ValueDecoder, error_body, error_line, find, http_status, to_json,
    to_message,
};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::StatusCode;
use hyper::body::Frame;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;

use crate::codec::RawCodec;

/// A response to the browser.
pub type Response = hyper::Response<UnsyncBoxBody<Bytes, Infallible>>;

/// Methods that change nothing, as paths below `/v3/`.
const READS: &[&str] = &[
    "kv/range",
    "watch",
    "lease/leases",
    "lease/timetolive",
    "cluster/member/list",
    "maintenance/status",
    "auth/status",
    "auth/user/get",
    "auth/user/list",
    "auth/role/get",
    "auth/role/list",
];
/// Methods that change keys. Only transactions are allowed, because they can compare the revision that the user has
/// seen.
const WRITES: &[&str] = &["kv/txn"];

/// Finds the method for a path below `/v3/`, if the user allows it.
pub fn route(path: &str, write: bool) -> Result<Route, Status> {
    if WRITES.contains(&path) && !write {
        return Err(Status::permission_denied(
            "this console is read-only; start it with --write to change keys",
        ));
    }
    let served = READS.contains(&path) || WRITES.contains(&path);
    find(path)
        .filter(|_| served)
        .ok_or_else(|| Status::not_found("the console has no such method"))
}

/// Makes a call and returns its response, whose `Server-Timing` header holds the duration in milliseconds.
pub async fn call(client: &Client, route: Route, json: &[u8], limit: Option<Duration>) -> Response {
    let begun = Instant::now();
    let result = if route.method.server_streaming {
        stream(client, route, json).await
    } else {
        unary(client, route, json, limit).await
    };
    let mut response = result.unwrap_or_else(|status| failure(&status));
    let duration = format!("etcd;dur={:.3}", begun.elapsed().as_secs_f64() * 1000.0);
    if let Ok(duration) = HeaderValue::try_from(duration) {
        response.headers_mut().insert("server-timing", duration);
    }
    response
}

/// Returns the response for a failed call, as etcd's gateway does.
pub fn failure(status: &Status) -> Response {
    let code = i32::from(status.code());
    let mut response = json_body(error_body(code, &explain(status)));
    *response.status_mut() =
        StatusCode::from_u16(http_status(code)).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    response
}

/// Returns a response with a JSON body.
pub fn json_body(json: Vec<u8>) -> Response {
    let mut response = Response::new(Full::new(Bytes::from(json)).boxed_unsync());
    let json = HeaderValue::from_static("application/json");
    response.headers_mut().insert(CONTENT_TYPE, json);
    response
}

/// Decodes bytes that the page has sent in base64.
pub fn bytes_of(value: &serde_json::Value) -> Result<Vec<u8>, Status> {
    let bytes = value.as_str().and_then(|text| STANDARD.decode(text).ok());
    bytes.ok_or_else(|| Status::invalid_argument("bytes must be in base64"))
}

/// Describes an error. If a deadline has expired, the error of the last attempt says more than the deadline.
pub fn explain(status: &Status) -> String {
    last_failure(status).unwrap_or_else(|| match status.message() {
        "" => describe(status),
        message => message.to_owned(),
    })
}

async fn unary(
    client: &Client,
    route: Route,
    json: &[u8],
    limit: Option<Duration>,
) -> Result<Response, Status> {
    let mut request = tonic::Request::new(encode(json, route.method.input)?);
    if let Some(limit) = limit {
        request.set_timeout(limit);
    }
    let path = PathAndQuery::from_static(route.method.path);
    let response = grpc(client).unary(request, path, RawCodec).await?;
    let json = to_json(
        &response.into_inner(),
        route.method.output,
        JsonTarget::Body,
    );
    Ok(json_body(
        json.map_err(|e| Status::internal(e.to_string()))?,
    ))
}

/// Sends one message and returns the responses, each as a line of JSON. The call ends when the browser disconnects.
async fn stream(client: &Client, route: Route, json: &[u8]) -> Result<Response, Status> {
    let request = encode(json, route.method.input)?;
    // The stream of requests keeps the call open, also after its responses are dropped. So it ends with them.
    let (sender, queued) = tokio::sync::mpsc::channel(1);
    let requests = tokio_stream::once(request).chain(ReceiverStream::new(queued));
    let path = PathAndQuery::from_static(route.method.path);
    let responses = grpc(client)
        .streaming(tonic::Request::new(requests), path, RawCodec)
        .await?
        .into_inner();
    let output = route.method.output;
    let lines = responses.map(move |message| {
        let _open = &sender;
        let line = match message {
            Ok(message) => to_json(&message, output, JsonTarget::Line)
                .unwrap_or_else(|e| error_line(Code::Internal.into(), &e.to_string())),
            Err(status) => error_line(status.code().into(), &explain(&status)),
        };
        Ok::<_, Infallible>(Frame::data(Bytes::from(line)))
    });
    let mut response = Response::new(StreamBody::new(lines).boxed_unsync());
    let json = HeaderValue::from_static("application/json");
    response.headers_mut().insert(CONTENT_TYPE, json);
    Ok(response)
}

/// Converts a JSON request to protobuf. An empty body is the default message.
fn encode(json: &[u8], message: &'static Message) -> Result<Bytes, Status> {
    let mut values = ValueDecoder::new(json.len());
    values.push(json);
    let value = match values.end() {
        Ok(Some(value)) => to_message(&value, message),
        Ok(None) => Ok(Vec::new()),
        Err(error) => Err(error),
    };
    value
        .map(Bytes::from)
        .map_err(|e| Status::invalid_argument(e.to_string()))
}

fn grpc(client: &Client) -> Grpc<ferrite_client::Channel> {
    // The limits for the size of messages are set in the channel.
    Grpc::new(client.channel().clone())
        .max_decoding_message_size(usize::MAX)
        .max_encoding_message_size(usize::MAX)
}
