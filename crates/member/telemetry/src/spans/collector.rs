//! Sends batches of spans to the collector with OTLP, over gRPC or HTTP, and reports whether a failed batch can be sent again.
//!
//! `opentelemetry-otlp` hides what the exporter needs to know. It returns success although the collector has rejected spans, and
//! its error does not say whether the batch should wait or be dropped.

use std::error::Error as _;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use ferrite_net::{BoxedIo, http1};
use ferrite_tls::ClientTls;
use futures_util::future::BoxFuture;
use http::header::{CONTENT_TYPE, HOST, RETRY_AFTER};
use http::{Extensions, Request, Response};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTracePartialSuccess, ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use prost::Message;
use tonic::body::Body;
use tonic::client::Grpc;
use tonic::metadata::MetadataMap;
use tonic::{Code, Status};
use tonic_prost::ProstCodec;

use ferrite_settings::collector_address::Route;
use ferrite_settings::spans::{Collector, Protocol};

/// Maximum size of a response in bytes. It contains at most a message for people.
const RESPONSE_BYTES_MAX: usize = 1 << 20;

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

fn invalid_address(error: impl std::fmt::Display) -> ExportError {
    ExportError::Refused(format!("invalid address: {error}"))
}

/// The collector, and the connection to it. A connection is used again only after a complete response.
pub struct CollectorClient {
    collector: Collector,
    http1: Option<http1::Client<BoxedIo, Full<Bytes>>>,
    http2: Option<http2::SendRequest<Body>>,
}

impl CollectorClient {
    /// Creates a client, which connects when it sends the first batch.
    pub fn new(collector: Collector) -> Self {
        CollectorClient {
            collector,
            http1: None,
            http2: None,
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

    /// Sends a batch. Returns the collector's report on rejected spans.
    ///
    /// # Errors
    /// Fails if the collector did not accept the batch.
    pub async fn export(
        &mut self,
        batch: &ExportTraceServiceRequest,
    ) -> Result<ExportTracePartialSuccess, ExportError> {
        let timeout = self.collector.timeout;
        let exchange = async {
            match self.collector.protocol {
                Protocol::Grpc => self.call(batch).await,
                Protocol::Http => self.post(batch).await,
            }
        };
        let Ok(response) = tokio::time::timeout(timeout, exchange).await else {
            return Err(unavailable(format!("no answer within {timeout:?}")));
        };
        Ok(response?.partial_success.unwrap_or_default())
    }

    async fn call(
        &mut self,
        batch: &ExportTraceServiceRequest,
    ) -> Result<ExportTraceServiceResponse, ExportError> {
        let scheme = self.collector.tls.as_ref().map_or("http", |_| "https");
        let origin = format!("{scheme}://{}", self.authority()).parse();
        let origin = origin.map_err(invalid_address)?;
        let path = self.collector.path.parse().map_err(invalid_address)?;
        let sender = match self.http2.take() {
            Some(sender) if !sender.is_closed() => sender,
            _ => {
                let stream = TokioIo::new(self.connect("h2").await?);
                let opened = http2::handshake(TokioExecutor::new(), stream).await;
                let (sender, connection) = opened.map_err(unavailable)?;
                // If the connection fails, its requests report the error.
                tokio::spawn(connection);
                sender
            }
        };
        let mut client = Grpc::with_origin(Http2(sender.clone()), origin)
            .max_decoding_message_size(RESPONSE_BYTES_MAX);
        client.ready().await.map_err(unavailable)?;
        let metadata = MetadataMap::from_headers(self.collector.headers.clone());
        let request = tonic::Request::from_parts(metadata, Extensions::new(), batch.clone());
        let response = client.unary(request, path, ProstCodec::default()).await;
        let response = response.map_err(|status| grpc_error(&status))?;
        self.http2 = Some(sender);
        Ok(response.into_inner())
    }

    async fn post(
        &mut self,
        batch: &ExportTraceServiceRequest,
    ) -> Result<ExportTraceServiceResponse, ExportError> {
        let mut request = Request::post(&self.collector.path);
        if let Some(headers) = request.headers_mut() {
            headers.clone_from(&self.collector.headers);
        }
        let request = request
            .header(HOST, self.authority())
            .header(CONTENT_TYPE, "application/x-protobuf")
            .body(Full::from(batch.encode_to_vec()))
            .map_err(invalid_address)?;
        let open = match self.http1.take() {
            Some(client) => client.ready().await,
            None => None,
        };
        let mut client = match open {
            Some(client) => client,
            None => {
                let stream = self.connect("http/1.1").await?;
                http1::Client::new(stream).await.map_err(unavailable)?
            }
        };
        let response = client.fetch(request, RESPONSE_BYTES_MAX).await;
        let response = response.map_err(unavailable)?;
        self.http1 = Some(client);
        if !response.status().is_success() {
            return Err(http_error(&response));
        }
        // Some collectors answer with plain text, although they have accepted the batch.
        Ok(ExportTraceServiceResponse::decode(response.into_body()).unwrap_or_default())
    }

    /// Opens a stream. With TLS, it offers `protocol` to the collector.
    async fn connect(&self, protocol: &str) -> Result<BoxedIo, ExportError> {
        let address = self.address();
        let failed =
            |error: &dyn std::fmt::Display| unavailable(format!("dial {address}: {error}"));
        let dialled = dial(&self.collector.route, &address).await;
        let stream = dialled.map_err(|e| failed(&e))?;
        let Some(info) = &self.collector.tls else {
            return Ok(stream);
        };
        let tls = ClientTls::new(info, &[protocol]).map_err(|e| failed(&e))?;
        let secured = tls.connect(&self.collector.host, stream).await;
        Ok(Box::new(secured.map_err(|e| failed(&e))?))
    }
}

/// A connection in the form that the gRPC client uses.
struct Http2(http2::SendRequest<Body>);

impl tower_service::Service<Request<Body>> for Http2 {
    type Response = Response<Incoming>;
    type Error = hyper::Error;
    type Future = BoxFuture<'static, hyper::Result<Self::Response>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<hyper::Result<()>> {
        self.0.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        Box::pin(self.0.send_request(request))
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

fn http_error(response: &Response<Bytes>) -> ExportError {
    let (status, body) = (response.status(), response.body());
    let text = String::from_utf8_lossy(body.get(..200).unwrap_or(body));
    let reason = format!("HTTP status {status}: {}", text.trim());
    let seconds = response.headers().get(RETRY_AFTER);
    let seconds = seconds.and_then(|value| value.to_str().ok()?.parse().ok());
    match status.as_u16() {
        429 | 502 | 503 | 504 => ExportError::Unavailable {
            reason,
            retry_after: seconds.map(Duration::from_secs),
        },
        _ => ExportError::Refused(reason),
    }
}

fn grpc_error(status: &Status) -> ExportError {
    use Code::{Aborted, Cancelled, DataLoss, DeadlineExceeded, OutOfRange, Unavailable};
    let reason = format!("{:?}: {}", status.code(), status.message());
    match status.code() {
        // The connection failed, and the collector has sent no status.
        _ if status.source().is_some() => unavailable(reason),
        Aborted | Cancelled | DataLoss | DeadlineExceeded | OutOfRange | Unavailable => {
            unavailable(reason)
        }
        // The details say when to send again. Without them, OTLP forbids another attempt.
        Code::ResourceExhausted if !status.details().is_empty() => unavailable(reason),
        _ => ExportError::Refused(reason),
    }
}
