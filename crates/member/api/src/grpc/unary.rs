//! Decodes requests and encodes responses of unary calls without the gRPC library.
//!
//! The library treats every call as a pair of streams, with buffers and states for both. Nearly all requests for keys are
//! one valid message, which this module decodes directly. The library handles all other
//! requests, including those that it rejects.

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{Bytes, BytesMut};
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Request, Response};
use http_body::{Body as HttpBody, Frame};
use prost::Message;
use tonic::Status;
use tonic::body::Body;
use tonic::metadata::MetadataMap;

use crate::grpc::headers;
use crate::grpc::request_body::{PREFIX_BYTES, put_prefix};
use crate::grpc::request_message::Resumed;

/// Maximum size in bytes of an encoded response; the gRPC library's type for it.
const RESPONSE_MAX: usize = i32::MAX as usize;

/// Returns the trailers of a successful response.
pub fn success_trailers() -> HeaderMap {
    let mut trailers = HeaderMap::with_capacity(1);
    trailers.insert(&headers::GRPC_STATUS, HeaderValue::from_static("0"));
    trailers
}

/// Decodes the message of a request, and takes the request's headers and extensions. If the message is invalid, returns `None` and
/// leaves the request unchanged for the gRPC library.
pub fn decode<M: Message + Default, B>(
    request: &mut Request<Resumed<B>>,
    message: Bytes,
) -> Option<tonic::Request<M>> {
    Some(with_message(request, M::decode(message).ok()?))
}

/// Takes the headers and extensions of a request for its decoded message.
pub fn with_message<M, B>(request: &mut Request<Resumed<B>>, message: M) -> tonic::Request<M> {
    request.body_mut().forget();
    let metadata = MetadataMap::from_headers(std::mem::take(request.headers_mut()));
    let extensions = std::mem::take(request.extensions_mut());
    tonic::Request::from_parts(metadata, extensions, message)
}

/// Returns the length of a response's message for its prefix.
///
/// # Errors
/// The message is too large for gRPC.
pub fn response_length(length: usize) -> Result<u32, Status> {
    match u32::try_from(length) {
        Ok(prefix) if length <= RESPONSE_MAX => Ok(prefix),
        _ => Err(Status::out_of_range(format!(
            "Error, encoded message length too large: found {length} bytes, the limit is: {RESPONSE_MAX} bytes"
        ))),
    }
}

/// Encodes the response to a unary call.
pub fn encode<M: Message>(answer: Result<tonic::Response<M>, Status>) -> Response<Body> {
    let (metadata, message, extensions) = match answer {
        Ok(answer) => answer.into_parts(),
        Err(status) => return status.into_http(),
    };
    let length = message.encoded_len();
    let prefix = match response_length(length) {
        Ok(prefix) => prefix,
        Err(status) => return status.into_http(),
    };
    let mut encoded = BytesMut::with_capacity(PREFIX_BYTES + length);
    put_prefix(&mut encoded, prefix);
    message.encode_raw(&mut encoded);
    let mut response = Response::new(Body::new(EncodedMessage::Message(encoded.freeze())));
    *response.headers_mut() = metadata.into_headers();
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    *response.extensions_mut() = extensions;
    response
}

/// The body of a successful response: one message and the status.
enum EncodedMessage {
    Message(Bytes),
    Trailers,
    Done,
}

impl HttpBody for EncodedMessage {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = self.get_mut();
        let (frame, next) = match std::mem::replace(this, EncodedMessage::Done) {
            EncodedMessage::Message(message) => (Frame::data(message), EncodedMessage::Trailers),
            EncodedMessage::Trailers => (Frame::trailers(success_trailers()), EncodedMessage::Done),
            EncodedMessage::Done => return Poll::Ready(None),
        };
        *this = next;
        Poll::Ready(Some(Ok(frame)))
    }

    fn is_end_stream(&self) -> bool {
        matches!(self, EncodedMessage::Done)
    }
}

#[cfg(test)]
mod tests {
    use ferrite_proto::etcdserverpb::{PutRequest, PutResponse};

    use http_body_util::BodyExt as _;

    use super::*;
    use crate::grpc::request_body::RequestBody;
    use crate::grpc::request_message::only_message;

    const MAX: usize = 100;

    fn put(bytes: usize) -> PutRequest {
        PutRequest {
            key: vec![b'k'; bytes].into(),
            ..PutRequest::default()
        }
    }

    async fn read(body: impl HttpBody<Data = Bytes, Error = hyper::Error> + Unpin) -> Vec<u8> {
        let collected = body.collect().await.expect("no error");
        collected.to_bytes().to_vec()
    }

    /// Returns the decoded request, or the body for the library.
    async fn decode_put(body: RequestBody) -> Result<PutRequest, Resumed<RequestBody>> {
        let mut request = Request::new(Resumed::unread(body));
        request
            .body_mut()
            .receive(MAX, false, None)
            .await
            .expect("no limit");
        let message = request.body_mut().peek_message(MAX).await;
        match message.and_then(|message| decode(&mut request, message)) {
            Some(decoded) => Ok(decoded.into_inner()),
            None => Err(request.into_body()),
        }
    }

    #[tokio::test]
    async fn one_message_is_decoded_and_everything_else_is_left_unread() {
        let message = put(10).encode_to_vec();
        let decoded = decode_put(RequestBody::message(&message)).await;
        assert_eq!(decoded.ok(), Some(put(10)));

        // Too large, not a message of this type, and a stream of messages.
        let stream = tokio_stream::iter([Bytes::from(message.clone()), Bytes::from(message)]);
        for body in [
            || RequestBody::message(&put(MAX).encode_to_vec()),
            || RequestBody::message(b"\xff"),
            || RequestBody::Message(Some(Bytes::from_static(b"\x01\0\0\0\0"))),
            || RequestBody::Message(Some(Bytes::from_static(b"\0\0\0\0\x01"))),
            || RequestBody::Message(Some(Bytes::from_static(b"\0\0"))),
            || RequestBody::Message(None),
        ] {
            let refused = decode_put(body()).await;
            let resumed = refused.expect_err("the library's part");
            assert_eq!(read(resumed).await, read(body()).await);
        }
        let body = RequestBody::Messages(Some(Box::pin(stream)));
        let refused = decode_put(body).await;
        let resumed = refused.expect_err("the library's part");
        assert_eq!(read(resumed).await.len(), 2 * (PREFIX_BYTES + 12));
    }

    #[tokio::test]
    async fn a_response_is_one_message_and_a_status() {
        let message = PutResponse {
            prev_kv: Some(ferrite_proto::mvccpb::KeyValue::default()),
            ..PutResponse::default()
        };
        let response = encode(Ok(tonic::Response::new(message.clone())));
        assert_eq!(response.headers()[CONTENT_TYPE], "application/grpc");
        let collected = response.into_body().collect().await.expect("no error");
        let trailers = collected.trailers().expect("trailers").clone();
        assert_eq!(trailers[&headers::GRPC_STATUS], "0");
        let bytes = collected.to_bytes();
        let encoded = only_message(&bytes, MAX).expect("one message");
        assert_eq!(PutResponse::decode(encoded).ok(), Some(message));

        let refused = encode::<PutResponse>(Err(Status::not_found("no such key")));
        assert_eq!(refused.headers()[&headers::GRPC_STATUS], "5");
        assert!(refused.into_body().is_end_stream());
    }
}
