//! The request body of a call: an HTTP/2 body, or messages that the JSON gateway created.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{BufMut, Bytes, BytesMut};
use http_body::{Body, Frame, SizeHint};
use hyper::body::Incoming;
use tokio_stream::Stream;

/// Length of gRPC's message prefix: a compression flag and the message length.
pub const PREFIX_BYTES: usize = 5;

/// The request body of a call.
pub enum RequestBody {
    /// The body of an HTTP/2 request.
    Http(Incoming),
    /// One encoded message; `None` after it was read.
    Message(Option<Bytes>),
    /// A stream of encoded messages; `None` after the last.
    Messages(Option<Messages>),
}

/// Encoded messages without their gRPC prefix.
pub type Messages = Pin<Box<dyn Stream<Item = Bytes> + Send>>;

impl Default for RequestBody {
    /// An empty body.
    fn default() -> Self {
        RequestBody::Message(None)
    }
}

impl From<Incoming> for RequestBody {
    fn from(body: Incoming) -> Self {
        RequestBody::Http(body)
    }
}

impl RequestBody {
    /// Creates a body with one encoded message.
    pub fn message(message: &[u8]) -> Self {
        RequestBody::Message(Some(framed(message)))
    }
}

/// Writes the prefix of an uncompressed message.
pub fn put_prefix(buffer: &mut impl BufMut, length: u32) {
    buffer.put_u8(0);
    buffer.put_u32(length);
}

/// Adds the gRPC prefix to a message.
fn framed(message: &[u8]) -> Bytes {
    let mut frame = BytesMut::with_capacity(PREFIX_BYTES + message.len());
    // Messages created here are far shorter than 4 GiB.
    put_prefix(&mut frame, u32::try_from(message.len()).unwrap_or(u32::MAX));
    frame.extend_from_slice(message);
    frame.freeze()
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        match self.get_mut() {
            RequestBody::Http(body) => Pin::new(body).poll_frame(cx),
            RequestBody::Message(message) => {
                Poll::Ready(message.take().map(|message| Ok(Frame::data(message))))
            }
            RequestBody::Messages(messages) => {
                let message = match messages {
                    Some(messages) => ready!(messages.as_mut().poll_next(cx)),
                    None => None,
                };
                if message.is_none() {
                    *messages = None;
                }
                Poll::Ready(message.map(|message| Ok(Frame::data(framed(&message)))))
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            RequestBody::Http(body) => body.is_end_stream(),
            RequestBody::Message(message) => message.is_none(),
            RequestBody::Messages(messages) => messages.is_none(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            RequestBody::Http(body) => body.size_hint(),
            RequestBody::Message(_) | RequestBody::Messages(_) => SizeHint::default(),
        }
    }
}
