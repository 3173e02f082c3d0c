//! Failpoints over HTTP, as in etcd's test builds: `GET /` lists all, `GET`, `PUT` and `DELETE /NAME` show, set and
//! remove one.
//!
//! It runs on a thread of its own, so that it answers while a failpoint blocks another thread.

use std::convert::Infallible;
use std::fmt::Write as _;

use bytes::Bytes;
use ferrite_failpoints::{NAMES, remove, set, set_all, terms_of};
use ferrite_net::http1;
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::service::service_fn;

/// Variable with the failpoints to set at start: `NAME=TERMS;NAME=TERMS`.
const FAILPOINTS: &str = "GOFAIL_FAILPOINTS";
/// Variable with the address to listen on.
const ADDRESS: &str = "GOFAIL_HTTP";
/// Maximum size of the terms of a failpoint in bytes.
const TERMS_BYTES_MAX: usize = 4_096;

/// Sets the failpoints of `GOFAIL_FAILPOINTS`, and serves `GOFAIL_HTTP` if it is set.
///
/// # Errors
/// A variable is invalid, or the address cannot be bound.
pub fn start() -> Result<(), String> {
    let points = std::env::var(FAILPOINTS).unwrap_or_default();
    set_all(&points).map_err(|why| format!("{FAILPOINTS}: {why}"))?;
    let address = std::env::var(ADDRESS).unwrap_or_default();
    if address.is_empty() {
        return Ok(());
    }
    let failed = |error: std::io::Error| format!("{ADDRESS}={address}: {error}");
    let listener = ferrite_net::listen(&address, ferrite_net::ListenOptions::default())
        .map_err(|error| format!("{ADDRESS}={address}: {error}"))?;
    let address = listener.local_addr().map_err(failed)?;
    tracing::warn!(address = %address, "failpoints can be set over HTTP");
    let http = http1::Server {
        header_timeout: None,
        title_case_headers: false,
    };
    http.spawn("failpoints", listener, usize::MAX, service_fn(answer))
        .map_err(failed)
}

async fn answer(request: Request<Incoming>) -> Result<Response<Full<Bytes>>, Infallible> {
    let (head, body) = request.into_parts();
    let name = head.uri.path().trim_start_matches('/');
    let outcome = match (head.method, name) {
        (Method::GET, "") => Ok(list()),
        (Method::GET, name) => terms_of(name).map(|terms| terms + "\n"),
        (Method::DELETE, name) => remove(name).map(|()| String::new()),
        (Method::PUT, name) => match Limited::new(body, TERMS_BYTES_MAX).collect().await {
            Ok(body) => {
                set(name, &String::from_utf8_lossy(&body.to_bytes())).map(|()| String::new())
            }
            Err(error) => Err(error.to_string()),
        },
        (method, _) => Err(format!("{method} is not supported")),
    };
    let (status, text) = match outcome {
        Ok(text) if text.is_empty() => (StatusCode::NO_CONTENT, text),
        Ok(text) => (StatusCode::OK, text),
        Err(error) => (StatusCode::BAD_REQUEST, error + "\n"),
    };
    let mut response = Response::new(Full::from(text));
    *response.status_mut() = status;
    Ok(response)
}

/// Returns a line `NAME=TERMS` for each failpoint.
fn list() -> String {
    let mut text = String::new();
    for name in NAMES {
        let terms = terms_of(name).unwrap_or_default();
        let _infallible = writeln!(text, "{name}={terms}");
    }
    text
}
