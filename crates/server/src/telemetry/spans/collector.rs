//! Sends encoded batches of spans to the collector with OTLP, over gRPC or HTTP, and reports whether a failed batch can
//! be sent again.

use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use ferrite_net::{BoxedIo, http1};
use ferrite_proto::opentelemetry_proto_collector_trace_v1 as otlp;
use ferrite_tls::ClientTls;
use http::header::{CONTENT_TYPE, HOST, RETRY_AFTER, TE};
use http::{HeaderMap, Method, Request, Response, StatusCode, Uri, Version};
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;

use crate::config::collector_address::Route;
use crate::config::spans::{Collector, Protocol};

/// Maximum size of a response in bytes. It contains at most a message for people.
const RESPONSE_BYTES_MAX: usize = 1 << 20;
/// Length of gRPC's message prefix: a compression flag and the message length.
const GRPC_PREFIX_BYTES: usize = 5;
/// gRPC status codes after which an OTLP client sends the batch again: cancelled, deadline exceeded, aborted, out of
/// range, unavailable and data loss.
const GRPC_RETRYABLE: [i32; 6] = [1, 4, 10, 11, 14, 15];
/// gRPC status code for an exhausted resource.
const GRPC_EXHAUSTED: i32 = 8;

/// Why a batch was not accepted.
#[derive(Debug, thiserror::Error)]
pub enum ExportError {
    /// The batch can be sent again.
    #[error("{reason}")]
    Unavailable {
        /// What failed.
        reason: String,
        /// Time to wait before the next attempt, if the collector specifies one.
        retry_after: Option<Duration>,
    },
    /// The collector will never accept this batch.
    #[error("{0}")]
    Refused(String),
}

fn unavailable(reason: impl ToString) -> ExportError {
    ExportError::Unavailable {
        reason: reason.to_string(),
        retry_after: None,
    }
}

/// The collector, and the connection to it.
pub struct CollectorClient {
    collector: Collector,
    connection: Option<Connection>,
}

enum Connection {
    Http1(Box<http1::Client<BoxedIo, Full<Bytes>>>),
    Http2(http2::SendRequest<Full<Bytes>>),
}

impl CollectorClient {
    /// Creates a client, which connects when it sends the first batch.
    pub fn new(collector: Collector) -> Self {
        CollectorClient {
            collector,
            connection: None,
        }
    }

    /// Returns `host:port` or the socket of the collector.
    pub fn address(&self) -> String {
        match &self.collector.route {
            Route::Unix(path) => path.to_string_lossy().replace('\0', "@"),
            Route::Tcp | Route::NameServer(_) => self.authority(),
        }
    }

    fn authority(&self) -> String {
        ferrite_net::join_host_port(&self.collector.host, self.collector.port)
    }

    /// Sends a batch: an encoded `ExportTraceServiceRequest`. Returns the collector's report on rejected spans.
    ///
    /// # Errors
    /// Fails if the collector did not accept the batch.
    pub async fn export(
        &mut self,
        batch: Bytes,
    ) -> Result<otlp::ExportTracePartialSuccess, ExportError> {
        let timeout = self.collector.timeout;
        let outcome = tokio::time::timeout(timeout, self.exchange(batch)).await;
        outcome.unwrap_or_else(|_| Err(unavailable(format!("no answer within {timeout:?}"))))
    }

    async fn exchange(
        &mut self,
        batch: Bytes,
    ) -> Result<otlp::ExportTracePartialSuccess, ExportError> {
        let request = self.request(batch)?;
        // A connection is used again only after a complete response.
        let mut connection = match self.open_connection().await {
            Some(connection) => connection,
            None => self.connect().await.map_err(unavailable)?,
        };
        let (response, trailers) = connection.fetch(request).await?;
        self.connection = Some(connection);
        let (head, body) = response.into_parts();
        check_status(head.status, &head.headers, &body)?;
        let message = match self.collector.protocol {
            Protocol::Http => body,
            Protocol::Grpc => {
                check_grpc_status(&head.headers, &trailers)?;
                body.slice(GRPC_PREFIX_BYTES.min(body.len())..)
            }
        };
        // Some collectors answer with plain text, although they have accepted the batch.
        let response = otlp::ExportTraceServiceResponse::decode(message).unwrap_or_default();
        Ok(response.partial_success.unwrap_or_default())
    }

    fn request(&self, batch: Bytes) -> Result<Request<Full<Bytes>>, ExportError> {
        let address = self.authority();
        let scheme = match self.collector.tls {
            Some(_) => "https",
            None => "http",
        };
        let is_grpc = self.collector.protocol == Protocol::Grpc;
        let uri = match is_grpc {
            true => Uri::builder()
                .scheme(scheme)
                .authority(address.as_str())
                .path_and_query(self.collector.path.as_str())
                .build(),
            false => Uri::builder()
                .path_and_query(self.collector.path.as_str())
                .build(),
        };
        let invalid = |error: http::Error| {
            ExportError::Refused(format!("{address:?} is no address: {error}"))
        };
        let mut request = Request::builder()
            .method(Method::POST)
            .uri(uri.map_err(invalid)?);
        if let Some(headers) = request.headers_mut() {
            headers.clone_from(&self.collector.headers);
        }
        let (request, body) = match is_grpc {
            true => (
                request
                    .version(Version::HTTP_2)
                    .header(CONTENT_TYPE, "application/grpc")
                    .header(TE, "trailers"),
                with_grpc_prefix(&batch),
            ),
            false => (
                request
                    .header(HOST, &address)
                    .header(CONTENT_TYPE, "application/x-protobuf"),
                batch,
            ),
        };
        request.body(Full::new(body)).map_err(invalid)
    }

    /// Takes the connection of the previous batch, unless it has been closed.
    async fn open_connection(&mut self) -> Option<Connection> {
        match self.connection.take()? {
            Connection::Http1(client) => Some(Connection::Http1(Box::new(client.ready().await?))),
            Connection::Http2(sender) => (!sender.is_closed()).then_some(Connection::Http2(sender)),
        }
    }

    async fn connect(&mut self) -> Result<Connection, String> {
        let address = self.address();
        let failed = |error: &dyn std::fmt::Display| format!("dial {address}: {error}");
        let is_grpc = self.collector.protocol == Protocol::Grpc;
        let dialled = dial(&self.collector.route, &address).await;
        let mut stream = dialled.map_err(|e| failed(&e))?;
        if let Some(info) = &self.collector.tls {
            let offered = if is_grpc { "h2" } else { "http/1.1" };
            let tls = ClientTls::new(info, &[offered]).map_err(|e| failed(&e))?;
            let secured = tls.connect(&self.collector.host, stream).await;
            stream = Box::new(secured.map_err(|e| failed(&e))?);
        }
        if !is_grpc {
            let client = http1::Client::new(stream).await.map_err(|e| failed(&e))?;
            return Ok(Connection::Http1(Box::new(client)));
        }
        let opened = http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await;
        let (sender, connection) = opened.map_err(|e| failed(&e))?;
        // If the connection fails, its requests report the error.
        tokio::spawn(connection);
        Ok(Connection::Http2(sender))
    }
}

impl Connection {
    /// Returns the whole response, and the trailers of gRPC.
    async fn fetch(
        &mut self,
        request: Request<Full<Bytes>>,
    ) -> Result<(Response<Bytes>, HeaderMap), ExportError> {
        let sender = match self {
            Connection::Http1(client) => {
                let response = client.fetch(request, RESPONSE_BYTES_MAX).await;
                return Ok((response.map_err(unavailable)?, HeaderMap::new()));
            }
            Connection::Http2(sender) => sender,
        };
        sender.ready().await.map_err(unavailable)?;
        let response = sender.send_request(request).await.map_err(unavailable)?;
        let (head, body) = response.into_parts();
        let body = Limited::new(body, RESPONSE_BYTES_MAX).collect().await;
        let body = body.map_err(unavailable)?;
        let trailers = body.trailers().cloned().unwrap_or_default();
        Ok((Response::from_parts(head, body.to_bytes()), trailers))
    }
}

async fn dial(route: &Route, address: &str) -> std::io::Result<BoxedIo> {
    Ok(match route {
        Route::Tcp => Box::new(ferrite_net::dial(address).await?),
        Route::NameServer(server) => {
            let found = ferrite_net::resolve_at(server, address).await?;
            Box::new(ferrite_net::dial_addresses(&found, None).await?)
        }
        Route::Unix(path) => Box::new(tokio::net::UnixStream::connect(path).await?),
    })
}

fn with_grpc_prefix(message: &[u8]) -> Bytes {
    let mut framed = BytesMut::with_capacity(GRPC_PREFIX_BYTES + message.len());
    framed.put_u8(0);
    // Batches are far smaller than 4 GiB.
    framed.put_u32(u32::try_from(message.len()).unwrap_or(u32::MAX));
    framed.put_slice(message);
    framed.freeze()
}

fn check_status(status: StatusCode, headers: &HeaderMap, body: &[u8]) -> Result<(), ExportError> {
    if status.is_success() {
        return Ok(());
    }
    let text = String::from_utf8_lossy(body.get(..200).unwrap_or(body)).into_owned();
    let reason = format!("HTTP status {status}: {}", text.trim());
    match status.as_u16() {
        429 | 502 | 503 | 504 => Err(ExportError::Unavailable {
            reason,
            retry_after: headers
                .get(RETRY_AFTER)
                .and_then(|value| value.to_str().ok()?.parse().ok())
                .map(Duration::from_secs),
        }),
        _ => Err(ExportError::Refused(reason)),
    }
}

/// Checks the status, which is in the trailers, or in the headers if there is no message.
fn check_grpc_status(headers: &HeaderMap, trailers: &HeaderMap) -> Result<(), ExportError> {
    let status = |name: &str| trailers.get(name).or_else(|| headers.get(name));
    let code: Option<i32> = status("grpc-status").and_then(|code| code.to_str().ok()?.parse().ok());
    let Some(code) = code else {
        return Err(unavailable("the answer has no gRPC status"));
    };
    if code == 0 {
        return Ok(());
    }
    let message = status("grpc-message").map_or_else(String::new, |message| {
        percent_encoding::percent_decode(message.as_bytes())
            .decode_utf8_lossy()
            .into_owned()
    });
    let reason = format!("{:?}: {message}", tonic::Code::from(code));
    // If a resource is exhausted, the status details say when to send again. Without them, the batch must not be sent
    // again.
    let is_throttled = code == GRPC_EXHAUSTED && status("grpc-status-details-bin").is_some();
    match is_throttled || GRPC_RETRYABLE.contains(&code) {
        true => Err(unavailable(reason)),
        false => Err(ExportError::Refused(reason)),
    }
}
