//! Observes a gRPC call from its headers to its status, by wrapping the request and response bodies. What it sees goes to the
//! call's record and span. The services are not involved.
//!
//! This also detects clients that disconnect before the response is complete, because the body is then dropped early.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use ::http::{HeaderMap, HeaderName, Request, Response};
use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use tonic::{Code, Status};

use super::call_record::CallRecord;
use super::spans::Span;

/// The header or trailer with the error message of the response.
pub static GRPC_MESSAGE: HeaderName = HeaderName::from_static("grpc-message");
/// The header or trailer with the status code of the response.
pub static GRPC_STATUS: HeaderName = HeaderName::from_static("grpc-status");

/// Length of gRPC's message prefix: a compression flag and the message length.
const PREFIX: usize = 5;

/// Finds the message boundaries in a body.
#[derive(Debug, Default)]
struct MessageScanner {
    prefix: [u8; PREFIX],
    /// Number of prefix bytes read.
    seen: usize,
    /// Number of message bytes still to come.
    left: u64,
}

impl MessageScanner {
    /// Calls `whole` with the length of every message that ends in `piece`.
    fn pass(&mut self, mut piece: &[u8], mut whole: impl FnMut(u64)) {
        while !piece.is_empty() {
            if self.seen < PREFIX {
                let taken = piece.len().min(PREFIX - self.seen);
                let (now, rest) = piece.split_at(taken);
                if let Some(prefix) = self.prefix.get_mut(self.seen..self.seen + taken) {
                    prefix.copy_from_slice(now);
                }
                self.seen += taken;
                piece = rest;
                if self.seen < PREFIX {
                    return;
                }
                self.left = u64::from(self.length());
            }
            let taken = usize::try_from(self.left)
                .unwrap_or(usize::MAX)
                .min(piece.len());
            self.left -= taken as u64;
            piece = piece.get(taken..).unwrap_or_default();
            if self.left == 0 {
                whole(u64::from(self.length()));
                self.seen = 0;
            }
        }
    }

    fn length(&self) -> u32 {
        let [_, a, b, c, d] = self.prefix;
        u32::from_be_bytes([a, b, c, d])
    }
}

/// A call in progress. If it is dropped before its status, the client has left.
#[derive(Default)]
pub struct ObservedCall {
    /// Records nothing after the end.
    record: CallRecord,
    span: Option<Span>,
    /// Bytes of a unary response, which the record counts at the end.
    unary_bytes: u64,
}

impl ObservedCall {
    /// Begins to observe the call of this request.
    pub fn begin<B>(
        record: CallRecord,
        span: Option<Span>,
        mut request: Request<B>,
    ) -> (Self, Request<CountedRequestBody<B>>) {
        if let Some(span) = &span {
            request.extensions_mut().insert(span.context());
        }
        let request = request.map(|body| CountedRequestBody {
            body,
            record: record.clone(),
            messages: MessageScanner::default(),
        });
        let call = ObservedCall {
            record,
            span,
            unary_bytes: 0,
        };
        (call, request)
    }

    /// Returns the record of the call.
    pub fn record(&self) -> &CallRecord {
        &self.record
    }

    /// Wraps the response, so that it is counted while it is sent.
    pub fn wrap_response(
        mut self,
        response: Response<tonic::body::Body>,
    ) -> Response<CountedResponseBody> {
        // A response that consists of headers only has its status there.
        self.end_with_status(response.headers());
        response.map(|body| CountedResponseBody {
            body,
            call: self,
            messages: MessageScanner::default(),
        })
    }

    /// Ends the call if these headers or trailers have a status.
    fn end_with_status(&mut self, headers: &HeaderMap) {
        let Some(code) = headers.get(&GRPC_STATUS) else {
            return;
        };
        let code = Code::from_bytes(code.as_bytes());
        if let Some(mut span) = self.span.take() {
            let message = headers.get(&GRPC_MESSAGE).map(|it| it.as_bytes());
            span.status(
                code as i64,
                &String::from_utf8_lossy(message.unwrap_or_default()),
            );
        }
        self.end(code);
    }

    /// Ends a call whose stream is reset.
    fn fail(&mut self, status: &Status) {
        if let Some(mut span) = self.span.take() {
            span.status(status.code() as i64, status.message());
        }
        self.end(status.code());
    }

    /// Only the first end of a call counts.
    fn end(&mut self, code: Code) {
        std::mem::take(&mut self.record).end(code, self.unary_bytes);
    }
}

impl Drop for ObservedCall {
    fn drop(&mut self) {
        self.end(match self.record.deadline() {
            Some(deadline) if deadline <= Instant::now() => Code::DeadlineExceeded,
            _ => Code::Cancelled,
        });
    }
}

/// A request body that counts its messages.
#[derive(Default)]
pub struct CountedRequestBody<B> {
    body: B,
    /// Records nothing after the end of the body.
    record: CallRecord,
    messages: MessageScanner,
}

impl<B: Body<Data = Bytes> + Unpin> Body for CountedRequestBody<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        let Self {
            body,
            record,
            messages,
        } = self.get_mut();
        let frame = ready!(Pin::new(body).poll_frame(cx));
        match frame.as_ref().map(|it| it.as_ref().map(Frame::data_ref)) {
            Some(Ok(Some(piece))) => messages.pass(piece, |bytes| record.received(bytes)),
            Some(Ok(None)) => {}
            Some(Err(_)) | None => std::mem::take(record).received_all(),
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl<B> Drop for CountedRequestBody<B> {
    fn drop(&mut self) {
        self.record.received_all();
    }
}

/// A response body that counts its messages, and ends its call.
pub struct CountedResponseBody {
    body: tonic::body::Body,
    call: ObservedCall,
    messages: MessageScanner,
}

impl CountedResponseBody {
    /// Wraps a response that is not a gRPC call, and is not counted.
    pub fn uncounted(body: tonic::body::Body) -> Self {
        CountedResponseBody {
            body,
            call: ObservedCall::default(),
            messages: MessageScanner::default(),
        }
    }
}

impl Body for CountedResponseBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = self.get_mut();
        let polled = ready!(Pin::new(&mut this.body).poll_frame(cx));
        let frame = polled.as_ref().and_then(|it| it.as_ref().ok());
        let call = &mut this.call;
        match frame.and_then(Frame::data_ref) {
            Some(_) if call.record.method().is_none() => {}
            Some(piece) => {
                this.messages.pass(piece, |bytes| call.record.sent(bytes));
                match call.record.is_streaming() {
                    true => call.record.streamed(piece.len() as u64),
                    false => call.unary_bytes += piece.len() as u64,
                }
            }
            None => {
                if let Some(trailers) = frame.and_then(Frame::trailers_ref) {
                    call.end_with_status(trailers);
                }
                if let Some(Err(status)) = &polled {
                    call.fail(status);
                }
                call.end(Code::Unknown);
            }
        }
        Poll::Ready(polled)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for CountedResponseBody {
    fn drop(&mut self) {
        if let Some(span) = &mut self.call.span {
            span.status(Code::Cancelled as i64, "");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grpc_messages_are_counted_at_any_chunk_boundary() {
        let mut bytes = Vec::new();
        let lengths = [3u64, 0, 300];
        for length in lengths {
            bytes.push(0);
            bytes.extend(u32::try_from(length).expect("it is small").to_be_bytes());
            bytes.extend(std::iter::repeat_n(
                7,
                usize::try_from(length).expect("it is small"),
            ));
        }
        for size in [1, 2, 4, 5, 6, 7, 100, bytes.len()] {
            let (mut messages, mut found) = (MessageScanner::default(), Vec::new());
            for piece in bytes.chunks(size) {
                messages.pass(piece, |length| found.push(length));
            }
            assert_eq!(found, lengths, "in pieces of {size}");
        }
    }
}
