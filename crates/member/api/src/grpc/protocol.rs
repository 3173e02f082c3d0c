//! The rules of gRPC as grpc-go applies them, for a member and for the proxy: which requests are calls, when responses are compressed,
//! and the wording of errors.

use ::http::header::CONTENT_TYPE;
use ::http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use hyper::body::Incoming;
use tonic::Status;
use tonic::body::Body;

use crate::grpc::headers::{GRPC_ACCEPT_ENCODING, GRPC_ENCODING, GRPC_MESSAGE, GRPC_STATUS};
use crate::net::authority_rewrite::malformed_path;

/// The path of a call.
pub struct MethodPath<'a> {
    /// The service, with its package.
    pub service: &'a str,
    /// The method.
    pub method: &'a str,
}

impl<'a> MethodPath<'a> {
    /// Splits the path of a call.
    ///
    /// # Errors
    /// The path names no service and method.
    pub fn parse(path: &'a str) -> Result<Self, Status> {
        let names = path.strip_prefix('/').unwrap_or(path).rsplit_once('/');
        let (service, method) = names.ok_or_else(|| malformed(path))?;
        Ok(MethodPath { service, method })
    }

    /// The response for a service that does not exist.
    pub fn unknown_service(&self) -> Response<Body> {
        unimplemented(&format!("unknown service {}", self.service))
    }

    /// Replaces the library's errors for unknown methods and for oversized or badly compressed messages with those of grpc-go,
    /// which clients recognize.
    pub fn use_grpc_go_errors(
        &self,
        mut response: Response<Body>,
        receive_max: usize,
    ) -> Response<Body> {
        let headers = response.headers_mut();
        let worded = match headers.get(&GRPC_STATUS).map(HeaderValue::as_bytes) {
            // For an unknown method, the library returns this code without a message.
            Some(b"12") if !headers.contains_key(&GRPC_MESSAGE) => {
                let MethodPath { service, method } = self;
                return unimplemented(&format!("unknown method {method} for service {service}"));
            }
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
}

fn malformed(path: &str) -> Status {
    Status::unimplemented(format!("malformed method name: {path:?}"))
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

/// The content type of a request; empty if it has none.
pub fn content_type(request: &Request<Incoming>) -> &[u8] {
    request
        .headers()
        .get(CONTENT_TYPE)
        .map_or(b"", HeaderValue::as_bytes)
}

/// Returns the response's content type if the request names a subtype (`application/grpc+…`): the same one. All
/// subtypes are decoded alike.
pub fn response_content_type<B>(request: &Request<B>) -> Option<HeaderValue> {
    let kind = request.headers().get(CONTENT_TYPE)?.as_bytes();
    let kind = kind.strip_prefix(b"application/grpc")?;
    let (_, kind) = kind
        .split_first()
        .filter(|(first, rest)| b"+;".contains(first) && !rest.is_empty())?;
    let answer = [&b"application/grpc+"[..], kind].concat();
    HeaderValue::from_bytes(&answer.to_ascii_lowercase()).ok()
}

/// Rejects requests that are not gRPC calls, with the same responses as grpc-go.
pub fn reject_non_grpc(request: &Request<Incoming>) -> Option<Response<Body>> {
    const KIND: &[u8] = b"application/grpc";
    let rest = content_type(request)
        .split_at_checked(KIND.len())
        .filter(|(kind, _)| kind.eq_ignore_ascii_case(KIND))
        .map(|(_, rest)| rest);
    let refused = |status, error: Status| {
        let mut response = error.into_http();
        *response.status_mut() = status;
        Some(response)
    };
    if !rest.is_some_and(|rest| matches!(rest.first(), None | Some(b'+' | b';'))) {
        let kind = String::from_utf8_lossy(content_type(request)).into_owned();
        return refused(
            StatusCode::UNSUPPORTED_MEDIA_TYPE,
            Status::invalid_argument(format!("invalid gRPC request content-type {kind:?}")),
        );
    }
    if request.method() != Method::POST {
        let method = request.method().as_str();
        return refused(
            StatusCode::METHOD_NOT_ALLOWED,
            Status::internal(format!(
                "Received a HEADERS frame with :method {method:?} which should be POST"
            )),
        );
    }
    malformed_path(request.uri()).map(|path| malformed(path).into_http())
}

/// Compresses the response only if the request was compressed, whatever the client accepts. grpc-go does the same,
/// and within a cluster compression costs more than it saves.
pub fn negotiate_compression(headers: &mut HeaderMap) -> Option<Response<Body>> {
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

fn unimplemented(text: &str) -> Response<Body> {
    Status::unimplemented(text).into_http()
}
