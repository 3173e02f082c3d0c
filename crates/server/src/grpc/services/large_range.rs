//! Encodes the response to a large range in pieces: while the range is read, or while the client reads the response.
//!
//! The gRPC library encodes a whole message at once. For tens of megabytes, that would block every other connection
//! of the thread, including watches, and keep the data in memory twice. Protobuf fields can be encoded separately: the
//! concatenated pieces are the whole message.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::{Bytes, BytesMut};
use ferrite_proto::etcdserverpb::RangeResponse;
use ferrite_proto::mvccpb::KeyValue;
use http_body::Frame;
use parking_lot::Mutex;
use prost::Message as _;
use tonic::body::Body;
use tonic::{Response, Status};

use super::{COMPRESSED_MAX, sized_response};
use crate::grpc::request_body::{PREFIX_BYTES, put_prefix};
use crate::grpc::unary::{response_length, success_trailers};
use crate::net::send_budget::ResponseSize;

/// Minimum size in bytes of the responses that are encoded in pieces.
const PIECEWISE_FROM_BYTES: usize = 256 << 10;
/// Target size of a piece in bytes. A single larger value makes a larger piece.
const PIECE_BYTES: usize = 64 << 10;

/// Holds the message of a response that is sent in pieces; the response's own message is empty. An extension of the
/// response.
#[derive(Clone)]
pub struct LargeRange(Arc<Mutex<Option<Pieces>>>);

/// The first key-value pairs of a response, encoded. Its message has only the later ones.
#[derive(Default)]
pub struct EncodedPairs {
    pieces: VecDeque<Bytes>,
    count: usize,
    bytes: usize,
}

impl EncodedPairs {
    /// Encodes the pairs and removes them from the list. This releases the database pages that they refer to.
    pub fn append(&mut self, pairs: &mut Vec<KeyValue>) {
        self.count += pairs.len();
        let mut pairs = pairs.drain(..);
        while pairs.len() > 0 {
            let piece = next_part(&mut pairs).encode_to_vec();
            self.bytes += piece.len();
            self.pieces.push_back(piece.into());
        }
    }

    /// Number of pairs.
    pub fn count(&self) -> usize {
        self.count
    }

    /// Their share of the encoded response, in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

/// Takes the pairs for one piece.
fn next_part(pairs: &mut impl Iterator<Item = KeyValue>) -> RangeResponse {
    let mut part = RangeResponse::default();
    let mut bytes = 0;
    while bytes < PIECE_BYTES
        && let Some(kv) = pairs.next()
    {
        bytes += kv.key.len() + kv.value.len();
        part.kvs.push(kv);
    }
    part
}

/// Creates the response whose pairs are those of `first`, and then those of `message`. A large message goes into the extensions, from
/// where [`LargeRange::take_body`] sends it.
///
/// # Errors
/// The response is too large for gRPC.
pub fn response(
    first: EncodedPairs,
    message: RangeResponse,
    compressed: bool,
) -> Result<Response<RangeResponse>, Status> {
    let mut response = sized_response(message, compressed);
    let bytes = match response.extensions().get::<ResponseSize>() {
        Some(ResponseSize::Whole(bytes)) => first.bytes + bytes,
        _ if first.count > 0 => first.bytes + response.get_ref().encoded_len(),
        _ => return Ok(response),
    };
    let is_small = bytes < PIECEWISE_FROM_BYTES || (compressed && bytes <= COMPRESSED_MAX);
    if is_small && first.count == 0 {
        return Ok(response);
    }
    let length = response_length(bytes)?;
    let pieces = Pieces::new(first, std::mem::take(response.get_mut()), length);
    let extensions = response.extensions_mut();
    extensions.insert(ResponseSize::Piecewise(bytes));
    extensions.insert(LargeRange(Arc::new(Mutex::new(Some(pieces)))));
    Ok(response)
}

impl LargeRange {
    /// Returns the body to send in place of the empty message.
    pub fn take_body(&self) -> Option<Body> {
        self.0.lock().take().map(Body::new)
    }
}

/// The part of a message that is not sent yet.
struct Pieces {
    encoded: VecDeque<Bytes>,
    /// The pairs after those in `encoded`.
    kvs: std::vec::IntoIter<KeyValue>,
    more: bool,
    count: i64,
    state: State,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Message,
    Trailers,
    Done,
}

impl Pieces {
    fn new(first: EncodedPairs, message: RangeResponse, length: u32) -> Self {
        let header = RangeResponse {
            header: message.header,
            ..RangeResponse::default()
        };
        let mut start = BytesMut::with_capacity(PREFIX_BYTES + header.encoded_len());
        put_prefix(&mut start, length);
        header.encode_raw(&mut start);
        let mut encoded = first.pieces;
        encoded.push_front(start.freeze());
        Pieces {
            encoded,
            kvs: message.kvs.into_iter(),
            more: message.more,
            count: message.count,
            state: State::Message,
        }
    }

    /// Returns the next piece.
    fn next(&mut self) -> Bytes {
        if let Some(piece) = self.encoded.pop_front() {
            return piece;
        }
        let mut part = next_part(&mut self.kvs);
        if self.kvs.len() == 0 {
            part.more = self.more;
            part.count = self.count;
            self.state = State::Trailers;
        }
        part.encode_to_vec().into()
    }
}

impl http_body::Body for Pieces {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = self.get_mut();
        Poll::Ready(match this.state {
            State::Message => Some(Ok(Frame::data(this.next()))),
            State::Trailers => {
                this.state = State::Done;
                Some(Ok(Frame::trailers(success_trailers())))
            }
            State::Done => None,
        })
    }

    fn is_end_stream(&self) -> bool {
        self.state == State::Done
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::BufMut as _;
    use ferrite_proto::etcdserverpb::ResponseHeader;
    use http_body_util::BodyExt as _;

    fn range(keys: usize, value: usize) -> RangeResponse {
        let kvs = (0..keys).map(|key| KeyValue {
            key: format!("key{key:06}").into(),
            value: vec![b'v'; value].into(),
            version: 1,
            ..KeyValue::default()
        });
        RangeResponse {
            header: Some(ResponseHeader {
                revision: 7,
                ..ResponseHeader::default()
            }),
            kvs: kvs.collect(),
            more: true,
            count: 1 << 40,
        }
    }

    #[tokio::test]
    async fn the_pieces_are_the_message() {
        for (keys, value, encoded_keys) in [
            (10_000, 100, 0),
            (10_000, 100, 9_999),
            (1_001, 0, 1_000),
            (3, 1 << 20, 0),
            (3, 1 << 20, 3),
            (1, 256 << 10, 0),
        ] {
            let message = range(keys, value);
            let (mut first, mut rest) = (EncodedPairs::default(), message.clone());
            first.append(&mut rest.kvs.drain(..encoded_keys).collect());
            let response = response(first, rest, false).expect("it is not too large");
            assert_eq!(*response.get_ref(), RangeResponse::default());
            let large = response
                .extensions()
                .get::<LargeRange>()
                .expect("it is large");
            let mut body = large.take_body().expect("it was not taken");
            let mut bytes = BytesMut::new();
            let trailers = loop {
                let frame = body.frame().await.expect("trailers").expect("no error");
                match frame.into_data() {
                    Ok(piece) => {
                        assert!(piece.len() < 2 * PIECE_BYTES + value);
                        bytes.extend_from_slice(&piece);
                    }
                    Err(frame) => break frame.into_trailers().expect("trailers"),
                }
            };
            assert_eq!(trailers["grpc-status"], "0");
            assert!(body.frame().await.is_none());
            let mut whole = BytesMut::new();
            whole.put_u8(0);
            whole.put_u32(u32::try_from(message.encoded_len()).expect("it is short"));
            message.encode(&mut whole).expect("there is room");
            assert!(bytes == whole, "{keys} keys of {value} bytes");
        }
    }

    #[test]
    fn what_is_small_or_compressed_stays_a_message() {
        for (value, compressed) in [(100 << 10, false), (300 << 10, true)] {
            let response = response(EncodedPairs::default(), range(1, value), compressed);
            let response = response.expect("it is not too large");
            assert_eq!(response.get_ref().kvs.len(), 1);
            assert!(response.extensions().get::<LargeRange>().is_none());
        }
    }
}
