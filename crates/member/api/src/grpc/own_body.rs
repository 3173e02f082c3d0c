//! Response bodies that a service encodes without the gRPC library.
//!
//! The library keeps one buffer for each stream, which stays as large as the largest message. For thousands of watch streams that
//! would be gigabytes. Here each frame has its own buffer, which is freed when the frame is sent.

use std::io::Write as _;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use http::HeaderMap;
use http_body::Frame;
use parking_lot::Mutex;
use prost::Message;
use tokio_stream::Stream;
use tonic::body::Body;
use tonic::{Response, Status};

use crate::grpc::request_body::{PREFIX_BYTES, put_prefix};
use crate::grpc::unary::{response_length, success_trailers};

/// Size in bytes at which a frame takes no further messages; the same as in the gRPC library.
const FRAME_BYTES: usize = 32 << 10;

/// The body that the router sends in place of a response's own message. It is an extension of the response.
#[derive(Clone)]
pub struct OwnBody(Arc<Mutex<Body>>);

impl OwnBody {
    /// Creates a response with this body. `placeholder` is not sent.
    pub fn response<T>(body: Body, placeholder: T) -> Response<T> {
        let mut response = Response::new(placeholder);
        response
            .extensions_mut()
            .insert(OwnBody(Arc::new(Mutex::new(body))));
        response
    }

    /// Returns the body.
    pub fn take(self) -> Body {
        std::mem::take(&mut self.0.lock())
    }
}

/// Returns the trailers of a call that has ended with this outcome.
///
/// # Errors
/// The status is not a valid header.
pub fn trailers(outcome: Result<(), Status>) -> Result<Frame<Bytes>, Status> {
    let Err(status) = outcome else {
        return Ok(Frame::trailers(success_trailers()));
    };
    let mut headers = HeaderMap::new();
    status.add_header(&mut headers)?;
    Ok(Frame::trailers(headers))
}

/// What a stream sends next.
pub enum Outgoing<M> {
    /// A whole message.
    Message(M),
    /// A part of an encoded message. The first part begins with the gRPC prefix.
    Piece(Vec<u8>),
}

/// The stream that the gRPC library gets for a call with its own body.
pub type NoMessages<M> = tokio_stream::Empty<Result<M, Status>>;

/// Creates the response of a streaming call. If `compressed` is set, whole messages are compressed.
pub fn stream_response<M: Message>(
    messages: impl Stream<Item = Result<Outgoing<M>, Status>> + Unpin + Send + 'static,
    compressed: bool,
) -> Response<NoMessages<M>> {
    let body = Body::new(EncodedStream {
        messages: Some(messages),
        compressed,
        outcome: None,
    });
    OwnBody::response(body, tokio_stream::empty())
}

/// Compresses an encoded message, and adds the gRPC prefix.
///
/// # Errors
/// The message is too long for gRPC.
pub fn compress(message: &[u8]) -> Result<Vec<u8>, Status> {
    let mut encoder = GzEncoder::new(vec![1; PREFIX_BYTES], Compression::default());
    encoder.write_all(message)?;
    let mut framed = encoder.finish()?;
    let length = response_length(framed.len() - PREFIX_BYTES)?;
    framed[1..PREFIX_BYTES].copy_from_slice(&length.to_be_bytes());
    Ok(framed)
}

struct EncodedStream<S> {
    /// `None` after its end.
    messages: Option<S>,
    compressed: bool,
    /// Set from the end of the stream until the trailers are sent.
    outcome: Option<Result<(), Status>>,
}

/// The parts of a frame with their sizes in bytes. They are encoded at the end, so that the buffer need not grow.
struct Parts<M> {
    list: Vec<(Outgoing<M>, usize)>,
    bytes: usize,
}

impl<M: Message> Parts<M> {
    fn push(&mut self, outgoing: Outgoing<M>, compressed: bool) -> Result<(), Status> {
        let outgoing = match outgoing {
            Outgoing::Message(message) if compressed => {
                Outgoing::Piece(compress(&message.encode_to_vec())?)
            }
            other => other,
        };
        let bytes = match &outgoing {
            Outgoing::Piece(piece) => piece.len(),
            Outgoing::Message(message) => {
                PREFIX_BYTES + response_length(message.encoded_len())? as usize
            }
        };
        self.bytes += bytes;
        self.list.push((outgoing, bytes));
        Ok(())
    }

    fn encode(mut self) -> Bytes {
        if let [(Outgoing::Piece(piece), _)] = &mut self.list[..] {
            return std::mem::take(piece).into();
        }
        let mut frame = Vec::with_capacity(self.bytes);
        for (outgoing, bytes) in self.list {
            match outgoing {
                Outgoing::Piece(piece) => frame.extend_from_slice(&piece),
                Outgoing::Message(message) => {
                    put_prefix(&mut frame, (bytes - PREFIX_BYTES) as u32);
                    message.encode_raw(&mut frame);
                }
            }
        }
        frame.into()
    }
}

impl<M: Message, S> http_body::Body for EncodedStream<S>
where
    S: Stream<Item = Result<Outgoing<M>, Status>> + Unpin,
{
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let mut parts = Parts {
            list: Vec::new(),
            bytes: 0,
        };
        while parts.bytes < FRAME_BYTES
            && let Some(messages) = &mut self.messages
            && let Poll::Ready(next) = Pin::new(messages).poll_next(cx)
        {
            let appended = next.map(|message| parts.push(message?, self.compressed));
            if !matches!(appended, Some(Ok(()))) {
                self.messages = None;
                self.outcome = appended.or(Some(Ok(())));
            }
        }
        match (parts.bytes == 0, &self.messages) {
            (false, _) => Poll::Ready(Some(Ok(Frame::data(parts.encode())))),
            (true, Some(_)) => Poll::Pending,
            (true, None) => Poll::Ready(self.outcome.take().map(trailers)),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.messages.is_none() && self.outcome.is_none()
    }
}
