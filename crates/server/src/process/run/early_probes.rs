//! Answers probes on the metrics addresses while the member has no data to serve from.
//!
//! A start can wait for other members, or fetch a large database. A supervisor that gets no answer from `/livez` would
//! restart the member in the middle of that.

use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use ferrite_net::http1::Server;
use http::{HeaderValue, Request, Response, StatusCode, header};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::service::service_fn;
use tokio::task::JoinSet;

use crate::net::listeners::BoundListener;

/// For this long, requests wait in the accept queue. After an ordinary start they get their real answers.
const QUIET_TIME: Duration = Duration::from_secs(2);
/// Time limit for a connection.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(2);
/// Connections at the same time on one address. A few probes and scrapers need less.
const CONNECTIONS_MAX: usize = 16;

/// Answers on the addresses without TLS, until the future is dropped.
pub(super) async fn answer(ports: &[BoundListener]) -> Infallible {
    tokio::time::sleep(QUIET_TIME).await;
    let mut listening = JoinSet::new();
    let plain = ports.iter().filter(|port| port.security.tls.is_none());
    // If a listener cannot be cloned, its requests wait for the end of the start.
    for listener in plain.flat_map(|port| port.listener.clone_for_runtime()) {
        listening.spawn(async move {
            let mut answering = JoinSet::new();
            while let Ok((socket, _)) = listener.accept().await {
                let connection = Server::default().serve(socket, service_fn(respond));
                answering.spawn(tokio::time::timeout(CONNECTION_TIMEOUT, connection));
                if answering.len() >= CONNECTIONS_MAX {
                    answering.join_next().await;
                }
            }
        });
    }
    std::future::pending().await
}

async fn respond(request: Request<Incoming>) -> Result<Response<Full<Bytes>>, Infallible> {
    let (status, text) = match request.uri().path() {
        "/livez" => (StatusCode::OK, "ok\n"),
        _ => (StatusCode::SERVICE_UNAVAILABLE, "the member is starting\n"),
    };
    let mut response = Response::new(Full::from(text));
    *response.status_mut() = status;
    let close = HeaderValue::from_static("close");
    response.headers_mut().insert(header::CONNECTION, close);
    Ok(response)
}
