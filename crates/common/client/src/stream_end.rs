//! Ends the HTTP/2 stream of a failed call so that gRPC clients report the right status. For programs that answer calls or pass them on.

use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderMap, Response};
use http_body::Frame;
use http_body_util::{BodyStream, StreamBody};
use tokio_stream::StreamExt as _;
use tonic::Status;
use tonic::body::Body;

use crate::channel::reset;

/// Returns the error with which a response body resets its stream with CANCEL.
#[must_use]
pub fn cancel(mut status: Status) -> Status {
    // The HTTP/2 library takes the code of the reset from the source.
    status.set_source(Arc::new(h2::Error::from(h2::Reason::CANCEL)));
    status
}

/// Prepares the response of a [`crate::Channel`] for another client.
#[must_use]
pub fn relay(response: Response<Body>) -> Response<Body> {
    // Clients accept a status in the headers only if these end the stream.
    if response.headers().contains_key("grpc-status") {
        return response.map(|_| Body::empty());
    }
    response.map(|body| {
        let frames = BodyStream::new(body).map(|frame| frame.or_else(end_of_broken_stream));
        Body::new(StreamBody::new(frames))
    })
}

/// Ends a response that the member has not completed, with the code that a client of that member would get.
fn end_of_broken_stream(cause: Status) -> Result<Frame<Bytes>, Status> {
    // The member has reset the stream, as it does at the deadline. The error passes the reset on.
    if reset::reason(&cause).is_some() {
        return Err(cause);
    }
    let mut trailers = HeaderMap::new();
    Status::unavailable(cause.message()).add_header(&mut trailers)?;
    Ok(Frame::trailers(trailers))
}
