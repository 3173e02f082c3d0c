//! Counts gRPC calls, their messages and bytes, by wrapping the request and response bodies. The services are not
//! involved.
//!
//! This also detects clients that disconnect before the response is complete, because the body is then dropped early.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use ::http::{HeaderMap, HeaderName, Request, Response};
use bytes::Bytes;
use ferrite_metrics::Metrics;
use ferrite_metrics::grpc::{CallType, Method};
use http_body::{Body, Frame, SizeHint};

use crate::telemetry::call_record::CallRecord;

/// The header with the time that the client gives the call.
pub static GRPC_TIMEOUT: HeaderName = HeaderName::from_static("grpc-timeout");
/// The header or trailer with the status code of the response.
pub static GRPC_STATUS: HeaderName = HeaderName::from_static("grpc-status");

/// gRPC status code of a call whose client disconnected before the end.
const CANCELED: usize = 1;
/// gRPC status code of a call that ended after the client's timeout.
const DEADLINE_EXCEEDED: usize = 4;
/// gRPC status code of a call that ended without a valid status.
const UNKNOWN: usize = 2;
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

/// A call that is being counted.
struct Call {
    metrics: Arc<Metrics>,
    method: usize,
    /// Only set if latency is measured or the client has a timeout: reading the clock costs more than all other
    /// counting.
    started: Option<Instant>,
    /// The client's timeout.
    timeout: Option<Duration>,
    open: bool,
    record: CallRecord,
    /// Bytes of a unary response, which the record counts at the end.
    unary_bytes: u64,
}

impl Call {
    fn method(&self) -> Option<&Method> {
        self.metrics.calls.get(self.method)
    }

    fn end(&mut self, code: usize) {
        if !std::mem::replace(&mut self.open, false) {
            return;
        }
        if let Some(method) = self.method() {
            if method.call == CallType::Unary {
                // An error counts as a sent message.
                method.sent();
            }
            let took = self.started.map(|started| started.elapsed());
            method.handled(code, took);
        }
        self.record.end(code, self.unary_bytes);
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        let late = self
            .timeout
            .zip(self.started)
            .is_some_and(|(timeout, started)| started.elapsed() >= timeout);
        self.end(if late { DEADLINE_EXCEEDED } else { CANCELED });
    }
}

/// A call whose response has not started.
pub struct StartedCall(Option<Call>);

/// Starts to count a call. Ignores requests for unknown methods. `record` begins the record of a known one.
pub fn begin<B>(
    metrics: &Arc<Metrics>,
    request: Request<B>,
    record: impl FnOnce(&Method, &Request<B>) -> CallRecord,
) -> (Request<CountedRequestBody<B>>, StartedCall) {
    let method = metrics.calls.find(request.uri().path());
    let timeout = grpc_timeout(request.headers());
    let timed = timeout.is_some() || metrics.calls.timed();
    let known = method.and_then(|method| metrics.calls.get(method));
    let record = known.map_or_else(CallRecord::default, |method| record(method, &request));
    let call = method.map(|method| Call {
        metrics: Arc::clone(metrics),
        method,
        started: timed.then(Instant::now),
        timeout,
        open: true,
        record: record.clone(),
        unary_bytes: 0,
    });
    let counted = method.map(|method| (Arc::clone(metrics), method));
    if let Some(method) = call.as_ref().and_then(Call::method) {
        method.started();
    }
    let request = request.map(|body| CountedRequestBody {
        body,
        counted,
        record,
        messages: MessageScanner::default(),
    });
    (request, StartedCall(call))
}

/// Parses `grpc-timeout`: up to eight digits and a unit.
fn grpc_timeout(headers: &HeaderMap) -> Option<Duration> {
    let text = headers.get(&GRPC_TIMEOUT)?.to_str().ok()?;
    let (number, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let number: u64 = number.parse().ok()?;
    Some(match unit {
        "H" => Duration::from_secs(number.saturating_mul(3_600)),
        "M" => Duration::from_secs(number.saturating_mul(60)),
        "S" => Duration::from_secs(number),
        "m" => Duration::from_millis(number),
        "u" => Duration::from_micros(number),
        "n" => Duration::from_nanos(number),
        _ => return None,
    })
}

impl StartedCall {
    /// Returns the record of the call, unless its method is unknown.
    pub fn record(&self) -> Option<&CallRecord> {
        self.0.as_ref().map(|call| &call.record)
    }

    /// Wraps the response, so that it is counted while it is sent.
    pub fn wrap_response<B>(mut self, response: Response<B>) -> Response<CountedResponseBody<B>> {
        let mut call = self.0.take();
        // A response that consists of headers only has its status code there.
        if let (Some(call), Some(code)) = (&mut call, code(response.headers())) {
            call.end(code);
        }
        response.map(|body| CountedResponseBody {
            body,
            call,
            messages: MessageScanner::default(),
        })
    }
}

fn code(headers: &HeaderMap) -> Option<usize> {
    let text = headers.get(&GRPC_STATUS)?.to_str();
    Some(
        text.ok()
            .and_then(|text| text.parse().ok())
            .unwrap_or(UNKNOWN),
    )
}

/// A request body that counts its messages.
#[derive(Default)]
pub struct CountedRequestBody<B> {
    body: B,
    /// The metrics, and the index of the method.
    counted: Option<(Arc<Metrics>, usize)>,
    record: CallRecord,
    messages: MessageScanner,
}

impl<B> CountedRequestBody<B> {
    /// Whether this unread body belongs to a method that the server has.
    pub fn is_of_known_method(&self) -> bool {
        self.counted.is_some()
    }

    /// Counts the end of a bidirectional stream as a received message too.
    fn end(&mut self) {
        if let Some((metrics, method)) = self.counted.take()
            && let Some(method) = metrics.calls.get(method)
            && method.call == CallType::BidiStream
        {
            method.received();
        }
    }
}

impl<B: Body<Data = Bytes> + Unpin> Body for CountedRequestBody<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        let this = &mut *self;
        let polled = Pin::new(&mut this.body).poll_frame(cx);
        match &polled {
            Poll::Ready(Some(Ok(frame))) => {
                if let (Some(piece), Some((metrics, method))) = (frame.data_ref(), &this.counted) {
                    let method = metrics.calls.get(*method);
                    this.messages.pass(piece, |bytes| {
                        metrics.received_bytes.add(bytes);
                        this.record.received(bytes);
                        if let Some(method) = method {
                            method.received();
                        }
                    });
                }
            }
            Poll::Ready(Some(Err(_)) | None) => this.end(),
            Poll::Pending => {}
        }
        polled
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
        self.end();
    }
}

/// A response body that counts its messages.
pub struct CountedResponseBody<B> {
    body: B,
    call: Option<Call>,
    messages: MessageScanner,
}

impl<B> CountedResponseBody<B> {
    /// Wraps a response that is not a gRPC call, and is not counted.
    pub fn uncounted(body: B) -> Self {
        CountedResponseBody {
            body,
            call: None,
            messages: MessageScanner::default(),
        }
    }
}

impl<B: Body<Data = Bytes> + Unpin> Body for CountedResponseBody<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        let this = &mut *self;
        let polled = Pin::new(&mut this.body).poll_frame(cx);
        let Some(call) = &mut this.call else {
            return polled;
        };
        match &polled {
            Poll::Ready(Some(Ok(frame))) => {
                if let Some(piece) = frame.data_ref() {
                    let method = call.method();
                    this.messages.pass(piece, |bytes| {
                        call.metrics.sent_bytes.add(bytes);
                        if let Some(method) = method
                            && method.call != CallType::Unary
                        {
                            method.sent();
                        }
                    });
                    if method.is_some_and(|method| method.call == CallType::Unary) {
                        call.unary_bytes += piece.len() as u64;
                    } else {
                        call.record.streamed(piece.len() as u64);
                    }
                } else if let Some(trailers) = frame.trailers_ref() {
                    call.end(code(trailers).unwrap_or(UNKNOWN));
                }
            }
            Poll::Ready(Some(Err(_)) | None) => call.end(UNKNOWN),
            Poll::Pending => {}
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ::http::HeaderValue;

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

    #[test]
    fn the_client_timeout_is_read_from_its_header() {
        let patience_of = |text: &'static str| {
            let value = HeaderValue::from_static(text);
            grpc_timeout(&HeaderMap::from_iter([(
                ::http::HeaderName::from_static("grpc-timeout"),
                value,
            )]))
        };
        assert_eq!(patience_of("100m"), Some(Duration::from_millis(100)));
        assert_eq!(patience_of("2H"), Some(Duration::from_secs(7_200)));
        for wrong in ["", "m", "5", "5x", "-1S"] {
            assert_eq!(patience_of(wrong), None, "{wrong}");
        }
    }
}
