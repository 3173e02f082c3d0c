//! Requests to peers: their time limits and errors.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ferrite_net::http1::{Client, ClientError};
use http::{HeaderMap, Method, Request, Response, StatusCode};
use hyper::body::Incoming;
use serde::de::DeserializeOwned;

use crate::body::{Body, full_body};
use crate::conn::{ConnState, Connector, DeadlineIo, Dialed, Dialer, dial};
use crate::url::PeerUrl;

/// Why a request to a peer failed.
#[derive(Debug, thiserror::Error)]
pub enum FetchError {
    /// No URL was given, or the URL is unusable.
    #[error("{0}")]
    Url(String),
    /// The connection failed.
    #[error("{0}")]
    Dial(std::io::Error),
    /// The connection broke during the request or the response.
    #[error("{}", chain(.0))]
    Http(#[from] hyper::Error),
    /// The request is not valid in HTTP.
    #[error("failed to make http request: {0}")]
    Request(#[from] http::Error),
    /// No response in time.
    #[error("no answer from {url} within {limit:?}")]
    Timeout {
        /// The URL of the request.
        url: String,
        /// The time limit.
        limit: Duration,
    },
    /// The response is longer than the limit.
    #[error("the answer is longer than {0} bytes")]
    TooLarge(usize),
    /// The response does not answer the request.
    #[error("unexpected http status {status} from {url}: {text}")]
    Status {
        /// The URL of the request.
        url: String,
        /// The status.
        status: StatusCode,
        /// The first part of the body.
        text: String,
    },
    /// The response body is not the expected JSON.
    #[error("cannot parse the answer of {url}: {error}")]
    Json {
        /// The URL of the request.
        url: String,
        /// The parse error.
        error: serde_json::Error,
    },
}

/// Formats an error with its causes. hyper's message only names the kind of error; the cause has the details.
pub(crate) fn chain(error: &(dyn std::error::Error + 'static)) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(e) = cause {
        let more = e.to_string();
        if !text.ends_with(&more) {
            text.push_str(": ");
            text.push_str(&more);
        }
        cause = e.source();
    }
    text
}

impl From<ClientError> for FetchError {
    fn from(error: ClientError) -> Self {
        match error {
            ClientError::Http(error) => FetchError::Http(error),
            ClientError::TooLarge(limit) => FetchError::TooLarge(limit),
            ClientError::Closed => {
                FetchError::Dial(std::io::Error::new(ErrorKind::UnexpectedEof, error))
            }
        }
    }
}

/// A connection to a peer, with limits on the time of each read and write.
pub(crate) struct Conn {
    client: Client<DeadlineIo, Body>,
    /// The address of the peer; `None` for a Unix socket.
    pub(crate) address: Option<SocketAddr>,
}

/// The time limits of an outgoing connection.
#[derive(Clone, Copy)]
pub(crate) struct Timeouts {
    pub(crate) dial: Duration,
    pub(crate) read: Option<Duration>,
    pub(crate) write: Option<Duration>,
}

impl Conn {
    pub(crate) async fn open(
        connector: &dyn Connector,
        url: &PeerUrl,
        limits: Timeouts,
    ) -> Result<Conn, FetchError> {
        let Dialed { io, address } = dial(connector, url, limits.dial)
            .await
            .map_err(FetchError::Dial)?;
        let io = DeadlineIo::new(
            io,
            Arc::new(ConnState::default()),
            limits.read,
            limits.write,
        );
        let client = Client::new(io).await?;
        Ok(Conn { client, address })
    }

    pub(crate) async fn send(
        &mut self,
        request: Request<Body>,
    ) -> Result<Response<Incoming>, FetchError> {
        Ok(self.client.send(request).await?)
    }

    pub(crate) async fn chunk(&mut self, body: &mut Incoming) -> Result<Option<Bytes>, FetchError> {
        Ok(self.client.chunk(body).await?)
    }

    pub(crate) async fn collect(
        &mut self,
        body: &mut Incoming,
        limit: usize,
    ) -> Result<Bytes, FetchError> {
        Ok(self.client.collect(body, limit).await?)
    }

    /// Sends a request, and reads a response of at most `limit` bytes.
    pub(crate) async fn fetch(
        &mut self,
        request: Request<Body>,
        limit: usize,
    ) -> Result<HttpReply, FetchError> {
        let (parts, body) = self.client.fetch(request, limit).await?.into_parts();
        Ok(HttpReply {
            status: parts.status,
            headers: parts.headers,
            body,
        })
    }

    pub(crate) async fn ready(self) -> Option<Conn> {
        let client = self.client.ready().await?;
        Some(Conn { client, ..self })
    }
}

/// A completely read response.
#[derive(Clone, Debug)]
pub struct HttpReply {
    /// Status code.
    pub status: StatusCode,
    /// Headers.
    pub headers: HeaderMap,
    /// Body.
    pub body: Bytes,
}

/// A client for small requests between servers, such as `/members` and `/version`. Every request opens its own
/// connection. Requests on behalf of clients use [`Transport::forward`](crate::Transport::forward).
#[derive(Clone)]
pub struct HttpClient {
    connector: Arc<dyn Connector>,
    timeout: Duration,
    body_limit: usize,
    address: Option<std::net::SocketAddr>,
}

impl HttpClient {
    /// Creates a client. `timeout` limits each request, including the connection. `body_limit` limits the response
    /// body in bytes.
    pub fn new(dialer: &Dialer, timeout: Duration, body_limit: usize) -> HttpClient {
        HttpClient {
            connector: Arc::clone(&dialer.0),
            timeout,
            body_limit,
            address: None,
        }
    }

    /// The same client for one address of a host that has several.
    #[must_use]
    pub fn at(self, address: std::net::SocketAddr) -> HttpClient {
        HttpClient {
            address: Some(address),
            ..self
        }
    }

    /// Sends one request to a member and reads the response, whatever its status.
    ///
    /// # Errors
    /// The URL is unusable, the member is unreachable or does not respond in time, or the response is too long.
    pub async fn request(
        &self,
        base_url: &str,
        method: Method,
        path: &str,
        headers: &[(&str, &str)],
        body: Bytes,
    ) -> Result<HttpReply, FetchError> {
        let mut url = PeerUrl::parse(base_url).map_err(FetchError::Url)?;
        url.address = self.address;
        let mut builder = Request::builder()
            .method(method)
            .uri(path)
            .header(http::header::HOST, url.authority());
        for (name, value) in headers {
            builder = builder.header(*name, value.as_bytes());
        }
        let request = builder.body(full_body(body))?;
        let work = async {
            let limits = Timeouts {
                dial: self.timeout,
                read: None,
                write: None,
            };
            let mut conn = Conn::open(&*self.connector, &url, limits).await?;
            conn.fetch(request, self.body_limit).await
        };
        match tokio::time::timeout(self.timeout, work).await {
            Ok(result) => result,
            Err(_) => Err(FetchError::Timeout {
                url: base_url.to_owned(),
                limit: self.timeout,
            }),
        }
    }

    /// Requests JSON from the URLs in turn until one responds with status 200. Also returns the response headers.
    ///
    /// # Errors
    /// The error of the last URL.
    pub async fn get_json<T: DeserializeOwned>(
        &self,
        urls: &[String],
        path: &str,
        headers: &[(&str, &str)],
    ) -> Result<(T, HeaderMap), FetchError> {
        let mut last = FetchError::Url("no peer URL to ask".to_owned());
        for url in urls {
            match self
                .request(url, Method::GET, path, headers, Bytes::new())
                .await
            {
                Ok(reply) if reply.status == StatusCode::OK => {
                    match serde_json::from_slice(&reply.body) {
                        Ok(value) => return Ok((value, reply.headers)),
                        Err(error) => {
                            last = FetchError::Json {
                                url: url.clone(),
                                error,
                            }
                        }
                    }
                }
                Ok(reply) => {
                    let text = String::from_utf8_lossy(&reply.body);
                    last = FetchError::Status {
                        url: url.clone(),
                        status: reply.status,
                        text: text.trim_end().chars().take(200).collect(),
                    };
                }
                Err(error) => last = error,
            }
        }
        Err(last)
    }
}

/// Like [`HttpClient::get_json`], with a body limit of 16 MiB.
///
/// # Errors
/// The error of the last URL.
pub async fn get_json<T: DeserializeOwned>(
    dialer: &Dialer,
    urls: &[String],
    path: &str,
    headers: &[(&str, &str)],
    timeout: Duration,
) -> Result<(T, HeaderMap), FetchError> {
    HttpClient::new(dialer, timeout, 16 << 20)
        .get_json(urls, path, headers)
        .await
}
