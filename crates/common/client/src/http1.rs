//! Single HTTP/1 requests to a client URL. A member that waits answers these, but no gRPC call.

use std::time::Duration;

use bytes::Bytes;
use ferrite_net::{BoxedIo, http1};
use ferrite_tls::{ClientTls, TlsInfo};
use http::header::{CONTENT_LENGTH, HOST};
use http::{Request, Response};
use http_body_util::Empty;

use crate::connect_error::{ConnectCause, ConnectError};
use crate::dial::innermost;
use crate::endpoint::{Endpoint, Security};
use crate::observer::Observer;
use crate::probe;
use crate::socket::{self, Failure};

/// Maximum size of a response in bytes. A typical page of metrics has a few hundred kilobytes.
const PAGE_BYTES_MAX: usize = 64 << 20;

/// Sends each request on a connection of its own, and returns the response whatever its status.
#[derive(Clone, Copy, Debug)]
pub struct Http1<'a> {
    /// The TLS configuration for the protocol `http/1.1`. Without it, `https://` uses the system's CAs.
    pub tls: Option<&'a ClientTls>,
    /// Time limit for a request, including the connection.
    pub timeout: Duration,
}

impl Http1<'_> {
    /// Fetches a page.
    ///
    /// # Errors
    /// No whole response arrived in time.
    pub async fn get(self, endpoint: &str, path: &str) -> Result<Response<Bytes>, ConnectError> {
        self.send(endpoint, Request::get(path)).await
    }

    /// Posts an empty body.
    ///
    /// # Errors
    /// No whole response arrived in time. The server may have received the request.
    pub async fn post(self, endpoint: &str, path: &str) -> Result<Response<Bytes>, ConnectError> {
        self.send(endpoint, Request::post(path).header(CONTENT_LENGTH, 0))
            .await
    }

    async fn send(
        self,
        endpoint: &str,
        request: http::request::Builder,
    ) -> Result<Response<Bytes>, ConnectError> {
        let endpoint = Endpoint::parse(endpoint);
        let is_encrypted = match endpoint.security {
            Security::Plain => false,
            Security::Tls => true,
            Security::IfConfigured => self.tls.is_some(),
        };
        let exchange = async {
            let stream = self.connect(&endpoint, is_encrypted).await?;
            let request = request.header(HOST, endpoint.authority().as_str());
            let request = request.body(Empty::<Bytes>::new()).map_err(failure)?;
            let mut client = http1::Client::new(stream).await.map_err(failure)?;
            client.fetch(request, PAGE_BYTES_MAX).await.map_err(failure)
        };
        let (cause, reason) = match tokio::time::timeout(self.timeout, exchange).await {
            Ok(Ok(response)) => return Ok(response),
            Ok(Err(failure)) => failure,
            Err(_) => (
                ConnectCause::Timeout,
                format!("no answer within {:?}", self.timeout),
            ),
        };
        let cause = match (cause, is_encrypted) {
            (ConnectCause::Other, false) if probe::speaks_tls(&endpoint).await => {
                ConnectCause::ServerSpeaksTls
            }
            (ConnectCause::Other, true) if probe::speaks_plaintext(&endpoint).await => {
                ConnectCause::ServerSpeaksPlaintext
            }
            _ => cause,
        };
        Err(ConnectError::new(&endpoint, cause, reason))
    }

    async fn connect(self, endpoint: &Endpoint, is_encrypted: bool) -> Result<BoxedIo, Failure> {
        let socket = socket::open(endpoint, &Observer::default()).await?;
        if !is_encrypted {
            return Ok(socket);
        }
        let tls = match self.tls {
            Some(tls) => tls,
            None => &ClientTls::new(&TlsInfo::default(), &["http/1.1"]).map_err(failure)?,
        };
        let stream = tls.connect(&endpoint.server_name(), socket).await;
        Ok(Box::new(stream.map_err(failure)?))
    }
}

/// In TLS 1.3 the rejection of a certificate arrives after the handshake, so any step can fail with it.
fn failure(error: impl std::error::Error + 'static) -> Failure {
    (ConnectCause::of_tls(&error), innermost(&error))
}
