//! Reads the response messages of a call, and converts streams and large messages to JSON.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use ::http::Response;
use bytes::{Buf, Bytes, BytesMut};
use ferrite_gateway::{JsonEncoder, JsonTarget, Message, error_line};
use http_body::{Body as _, Frame};
use http_body_util::StreamBody;
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tonic::body::Body;
use tonic::{Code, Status};

use crate::grpc::services::response_stream::{ResponseSender, ResponseStream};
use ferrite_telemetry::call::CountedResponseBody;

/// Length of gRPC's message prefix: a compression flag, which is never set here, and the message length.
const PREFIX: usize = 5;

/// The response messages of a call.
pub struct ResponseMessages {
    /// `None` after the end.
    body: Option<CountedResponseBody>,
    /// The error of a response that consists of headers only.
    refused: Option<Status>,
    pieces: BytesMut,
    /// Notified when the client disconnects in the middle of its request.
    disconnected: Option<oneshot::Receiver<()>>,
    _permit: Option<OwnedSemaphorePermit>,
}

impl ResponseMessages {
    /// Reads the messages of `response`. `permit` is the call's slot, which is released when this value is dropped.
    pub fn new(
        response: Response<CountedResponseBody>,
        gone: Option<oneshot::Receiver<()>>,
        permit: Option<OwnedSemaphorePermit>,
    ) -> Self {
        let (parts, body) = response.into_parts();
        let refused = Status::from_header_map(&parts.headers);
        ResponseMessages {
            body: Some(body),
            refused: refused.filter(|status| status.code() != Code::Ok),
            pieces: BytesMut::new(),
            disconnected: gone,
            _permit: permit,
        }
    }

    /// Returns the next message; `None` after the last.
    ///
    /// # Errors
    /// Fails if the call failed.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        poll_fn(|cx| self.poll_next(cx)).await
    }

    /// Returns the length of the next message; `None` after the last.
    ///
    /// # Errors
    /// Fails if the call failed.
    pub async fn next_length(&mut self) -> Result<Option<usize>, Status> {
        while self.length().is_none() && poll_fn(|cx| self.poll_piece(cx)).await? {}
        Ok(self.length())
    }

    /// Converts the only message, which has this length, to JSON while it arrives. An error ends the body early.
    pub fn into_json_body(mut self, output: &'static Message, length: usize) -> Body {
        let frames = ResponseStream::new(|mut frames| async move {
            (self.send_json(output, length, JsonTarget::Body, &mut frames)).await?;
            self.next().await.map(drop)
        });
        Body::new(StreamBody::new(frames))
    }

    /// Converts each message to a line of JSON while it arrives. An error becomes the last line.
    pub fn into_json_lines(mut self, output: &'static Message) -> Body {
        let frames = ResponseStream::new(|mut frames| async move {
            let (status, mut line) = loop {
                let length = match self.next_length().await {
                    Ok(Some(length)) => length,
                    Ok(None) => return Ok(()),
                    Err(status) => break (status, Vec::new()),
                };
                let sent = self.send_json(output, length, JsonTarget::Line, &mut frames);
                if let Err(status) = sent.await {
                    break (status, b"\n".to_vec());
                }
            };
            line.extend(error_line(status.code().into(), status.message()));
            frames.send(Frame::data(line.into())).await;
            Ok(())
        });
        Body::new(StreamBody::new(frames))
    }

    /// Sends the next message, which has this length, as JSON: one frame for each piece of it.
    async fn send_json(
        &mut self,
        output: &'static Message,
        length: usize,
        target: JsonTarget,
        frames: &mut ResponseSender<Frame<Bytes>>,
    ) -> Result<(), Status> {
        let mut json = Vec::new();
        let mut encoder = JsonEncoder::begin(output, length, target, &mut json);
        self.pieces.advance(PREFIX);
        loop {
            json.reserve(self.pieces.len().min(length) / 2 * 3);
            let used = encoder.write(&self.pieces, &mut json);
            let used = used.map_err(|broken| Status::internal(broken.to_string()))?;
            self.pieces.advance(used);
            if self.pieces.is_empty() {
                // The buffer would stay as large as the largest value was.
                self.pieces = BytesMut::new();
            }
            let frame = Frame::data(Bytes::from(std::mem::take(&mut json)));
            frames.send(frame).await;
            if encoder.is_complete() {
                return Ok(());
            }
            if !poll_fn(|cx| self.poll_piece(cx)).await? {
                return Err(Status::internal("the response ended early"));
            }
        }
    }

    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Status>> {
        loop {
            if let Some(message) = self.next_message() {
                return Poll::Ready(Ok(Some(message)));
            }
            if !ready!(self.poll_piece(cx))? {
                return Poll::Ready(Ok(None));
            }
        }
    }

    /// Reads the next piece of the response. Returns false at its end.
    fn poll_piece(&mut self, cx: &mut Context<'_>) -> Poll<Result<bool, Status>> {
        if let Some(status) = self.refused.take() {
            self.body = None;
            return Poll::Ready(Err(status));
        }
        if let Some(gone) = &mut self.disconnected
            && let Poll::Ready(signal) = Pin::new(gone).poll(cx)
        {
            // A dropped sender only means that nothing reads the request body. A sent signal means that the client
            // disconnected.
            self.disconnected = None;
            if signal.is_ok() {
                self.body = None;
                return Poll::Ready(Err(Status::cancelled("the client disconnected")));
            }
        }
        let Some(body) = &mut self.body else {
            return Poll::Ready(Ok(false));
        };
        let failure = match ready!(Pin::new(body).poll_frame(cx))
            .map(|frame| frame.map(Frame::into_data))
        {
            Some(Ok(Ok(piece))) => {
                self.pieces.extend_from_slice(&piece);
                return Poll::Ready(Ok(true));
            }
            Some(Ok(Err(trailers))) => trailers.trailers_ref().and_then(Status::from_header_map),
            Some(Err(status)) => Some(status),
            None => None,
        };
        self.body = None;
        Poll::Ready(
            failure
                .filter(|status| status.code() != Code::Ok)
                .map_or(Ok(false), Err),
        )
    }

    fn length(&self) -> Option<usize> {
        let [_, length @ ..] = *self.pieces.first_chunk::<PREFIX>()?;
        Some(u32::from_be_bytes(length) as usize)
    }

    fn next_message(&mut self) -> Option<Bytes> {
        let length = self
            .length()
            .filter(|length| self.pieces.len() >= PREFIX + length)?;
        self.pieces.advance(PREFIX);
        Some(self.pieces.split_to(length).freeze())
    }
}
