//! Serves `/metrics` and `/health` on a thread of its own: the thread of a run pauses while changes gather.

use std::convert::Infallible;
use std::io;
use std::net::TcpListener;
use std::sync::Arc;

use bytes::Bytes;
use ferrite_net::http1;
use http::{Request, Response, StatusCode, header};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::service::service_fn;

use super::status::Status;

/// Maximum number of open connections.
const CONNECTIONS_MAX: usize = 64;

/// Serves until the process ends.
///
/// # Errors
/// The system has no resources for the thread.
pub fn serve(listener: TcpListener, status: Arc<Status>) -> io::Result<()> {
    let service = service_fn(move |request| answer(request, Arc::clone(&status)));
    http1::Server::default().spawn("metrics", listener, CONNECTIONS_MAX, service)
}

async fn answer(
    request: Request<Incoming>,
    status: Arc<Status>,
) -> Result<Response<Full<Bytes>>, Infallible> {
    let (code, kind, text) = match request.uri().path() {
        "/metrics" => (
            StatusCode::OK,
            "text/plain; version=0.0.4; charset=utf-8",
            status.metrics(),
        ),
        "/health" | "/" => {
            let (healthy, text) = status.health();
            let code = match healthy {
                true => StatusCode::OK,
                false => StatusCode::SERVICE_UNAVAILABLE,
            };
            (code, "text/plain; charset=utf-8", format!("{text}\n"))
        }
        _ => (
            StatusCode::NOT_FOUND,
            "text/plain; charset=utf-8",
            "there are /metrics and /health\n".to_owned(),
        ),
    };
    let mut response = Response::new(Full::new(Bytes::from(text)));
    *response.status_mut() = code;
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, header::HeaderValue::from_static(kind));
    Ok(response)
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::TcpStream;
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn http_is_served_while_the_backup_thread_is_blocked() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("its address");
        let status = Status::new(Duration::from_secs(10), Box::new(|_, _| {}));
        serve(listener, Arc::new(status)).expect("a thread");
        // This client blocks the only thread of this runtime.
        let mut stream = TcpStream::connect(address).expect("a connection");
        let limit = Some(Duration::from_secs(10));
        stream.set_read_timeout(limit).expect("a time limit");
        let request = "GET /health HTTP/1.1\r\nhost: h\r\nconnection: close\r\n\r\n";
        stream.write_all(request.as_bytes()).expect("a request");
        let mut answer = String::new();
        stream.read_to_string(&mut answer).expect("an answer");
        // There is no snapshot.
        assert!(answer.starts_with("HTTP/1.1 503 "), "{answer}");
    }
}
