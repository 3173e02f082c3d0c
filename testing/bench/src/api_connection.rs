//! A connection of an API server. It uses HTTP/2 without a gRPC library, which would take as much CPU time as a member.

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use ferrite_http2::ClientExecutor;
use ferrite_proto::etcdserverpb as pb;
use h2::client::{ResponseFuture, SendRequest};
use h2::{RecvStream, SendStream};
use http::uri::PathAndQuery;
use http::{HeaderName, HeaderValue, Request, Uri, header};
use hyper::rt::Executor as _;
use prost::Message;
use tonic::Status;

use crate::client::dial;
use crate::error::{self, Error};

/// The bytes before each message: a flag and the length.
const PREFIX_BYTES: usize = 5;
/// The flow-control window to which grpc-go grows on a busy connection.
const WINDOW_BYTES: u32 = 16 << 20;
/// The deadline of [`crate::fixed_rate`], as a header.
const TIMEOUT: &str = "10S";

/// Clones share the connection.
#[derive(Clone)]
pub(crate) struct ApiConnection {
    sender: SendRequest<Bytes>,
    origin: Uri,
}

fn broken(error: impl ToString) -> Status {
    Status::unavailable(error.to_string())
}

/// Sends one message of a call.
pub(crate) fn send(
    stream: &mut SendStream<Bytes>,
    message: &impl Message,
    is_last: bool,
) -> Result<(), Status> {
    let length = message.encoded_len();
    let mut bytes = Vec::with_capacity(PREFIX_BYTES + length);
    bytes.put_uint(length as u64, PREFIX_BYTES);
    message.encode_raw(&mut bytes);
    stream.send_data(bytes.into(), is_last).map_err(broken)
}

impl ApiConnection {
    pub(crate) async fn open(endpoint: &str) -> error::Result<Self> {
        let (stream, url) = dial(endpoint).await?;
        let (sender, connection) = h2::client::Builder::new()
            .initial_window_size(WINDOW_BYTES)
            .initial_connection_window_size(WINDOW_BYTES)
            .max_local_error_reset_streams(None)
            .handshake(stream.clone())
            .await
            .map_err(Error::msg)?;
        ClientExecutor::new(stream).execute(connection);
        Ok(ApiConnection {
            sender,
            origin: url.parse().map_err(Error::msg)?,
        })
    }

    fn begin(
        &self,
        path: &'static str,
        timeout: Option<&'static str>,
    ) -> Result<(ResponseFuture, SendStream<Bytes>), Status> {
        let mut uri = self.origin.clone().into_parts();
        uri.path_and_query = Some(PathAndQuery::from_static(path));
        let mut request = Request::post(uri)
            .header(
                header::CONTENT_TYPE,
                HeaderValue::from_static("application/grpc"),
            )
            .header(header::TE, HeaderValue::from_static("trailers"));
        if let Some(timeout) = timeout {
            request = request.header(
                HeaderName::from_static("grpc-timeout"),
                HeaderValue::from_static(timeout),
            );
        }
        let request = request.body(()).map_err(broken)?;
        self.sender
            .clone()
            .send_request(request, false)
            .map_err(broken)
    }

    /// Makes a call with one request and one response.
    pub(crate) async fn call<R: Message + Default>(
        &self,
        path: &'static str,
        request: impl Message,
    ) -> Result<R, Status> {
        let (response, mut stream) = self.begin(path, Some(TIMEOUT))?;
        send(&mut stream, &request, true)?;
        drop(request);
        let mut messages = Messages::of(response).await?;
        let message = messages.next().await?;
        // A call that is dropped before its trailers would be cancelled.
        while messages.body.data().await.is_some_and(|it| it.is_ok()) {}
        Ok(message)
    }

    /// Opens a watch stream with its first request.
    pub(crate) async fn watch(
        &self,
        first: &pb::WatchRequest,
    ) -> Result<(SendStream<Bytes>, Messages), Status> {
        let (response, mut stream) = self.begin("/etcdserverpb.Watch/Watch", None)?;
        send(&mut stream, first, false)?;
        Ok((stream, Messages::of(response).await?))
    }
}

/// The responses of a call.
pub(crate) struct Messages {
    body: RecvStream,
    unread: Bytes,
}

impl Messages {
    async fn of(response: ResponseFuture) -> Result<Self, Status> {
        let (head, body) = response.await.map_err(broken)?.into_parts();
        match head.headers.get("grpc-message") {
            Some(text) => Err(broken(String::from_utf8_lossy(text.as_bytes()))),
            None => Ok(Messages {
                body,
                unread: Bytes::new(),
            }),
        }
    }

    /// The end of the call is an error.
    pub(crate) async fn next<M: Message + Default>(&mut self) -> Result<M, Status> {
        let length = self.take(PREFIX_BYTES).await?.get_uint(PREFIX_BYTES);
        M::decode(self.take(length as usize).await?).map_err(broken)
    }

    /// Copies only what spans frames.
    async fn take(&mut self, length: usize) -> Result<Bytes, Status> {
        let mut joined = BytesMut::new();
        while joined.len() < length {
            if self.unread.is_empty() {
                let data = self
                    .body
                    .data()
                    .await
                    .ok_or_else(|| broken("the call has ended"))?;
                self.unread = data.map_err(broken)?;
                self.body
                    .flow_control()
                    .release_capacity(self.unread.len())
                    .map_err(broken)?;
            }
            let part = self
                .unread
                .split_to(self.unread.len().min(length - joined.len()));
            if part.len() == length {
                return Ok(part);
            }
            joined.reserve(length - joined.len());
            joined.put(part);
        }
        Ok(joined.freeze())
    }
}
