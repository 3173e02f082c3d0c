//! Enforces the deadline that a client sets for its call, so that the server stops working on a call that the client
//! no longer waits for.

use std::pin::{Pin, pin};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use ferrite_client::stream_end;
use http::{HeaderMap, Response};
use http_body::{Body as _, Frame, SizeHint};
use tokio::time::{Instant, Sleep};
use tonic::Status;
use tonic::body::Body;

use crate::grpc::headers::GRPC_TIMEOUT;
use crate::grpc::status;

/// Maximum number of digits in the `grpc-timeout` header, as gRPC specifies.
const DIGITS_MAX: usize = 8;

/// Returns the time that the client gives a call; `None` if it sets no limit.
pub fn timeout(headers: &HeaderMap) -> Option<Duration> {
    parse(headers.get(&GRPC_TIMEOUT)?.to_str().ok()?)
}

fn parse(text: &str) -> Option<Duration> {
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    if digits.len() > DIGITS_MAX || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let count: u64 = digits.parse().ok()?;
    Some(match unit {
        "n" => Duration::from_nanos(count),
        "u" => Duration::from_micros(count),
        "m" => Duration::from_millis(count),
        "S" => Duration::from_secs(count),
        "M" => Duration::from_secs(count * 60),
        "H" => Duration::from_secs(count * 3600),
        _ => return None,
    })
}

/// Ends a call at its deadline, including its response stream. The caller pins the call, because this function would hold two
/// copies of a future that it takes by value.
pub async fn enforce(
    deadline: Option<std::time::Instant>,
    call: Pin<&mut impl Future<Output = Response<Body>>>,
) -> Response<Body> {
    let Some(deadline) = deadline.map(Instant::from_std) else {
        return call.await;
    };
    match tokio::time::timeout_at(deadline, call).await {
        Ok(answer) => answer.map(|body| {
            if body.is_end_stream() {
                return body;
            }
            Body::new(DeadlineBody {
                body: Some(body),
                deadline,
                timer: None,
            })
        }),
        Err(_) => status::deadline_exceeded().into_http(),
    }
}

/// A response body that fails at the deadline, so that its stream is reset with CANCEL. gRPC clients report that as
/// `DeadlineExceeded`. Trailers could arrive in the middle of a message, which clients report as an internal error.
struct DeadlineBody {
    /// `None` after the deadline.
    body: Option<Body>,
    deadline: Instant,
    /// Most bodies never wait, and need none.
    timer: Option<Pin<Box<Sleep>>>,
}

impl http_body::Body for DeadlineBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = &mut *self;
        let Some(body) = &mut this.body else {
            return Poll::Ready(None);
        };
        if let Poll::Ready(frame) = pin!(body).poll_frame(cx) {
            return Poll::Ready(frame);
        }
        let timer = this
            .timer
            .get_or_insert_with(|| Box::pin(tokio::time::sleep_until(this.deadline)));
        if timer.as_mut().poll(cx).is_pending() {
            return Poll::Pending;
        }
        // Drop the rest of the response.
        this.body = None;
        Poll::Ready(Some(Err(stream_end::cancel(status::deadline_exceeded()))))
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(|body| body.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::default()
    }
}

#[cfg(test)]
mod tests {
    use super::parse;
    use std::time::Duration;

    #[test]
    fn timeouts_are_read_as_grpc_writes_them() {
        for (text, time) in [
            ("1S", Some(Duration::from_secs(1))),
            ("250m", Some(Duration::from_millis(250))),
            ("7u", Some(Duration::from_micros(7))),
            ("99999999n", Some(Duration::from_nanos(99_999_999))),
            ("2M", Some(Duration::from_secs(120))),
            ("99999999H", Some(Duration::from_secs(99_999_999 * 3600))),
            ("0S", Some(Duration::ZERO)),
            ("", None),
            ("S", None),
            ("1", None),
            ("+1S", None),
            ("-1S", None),
            ("123456789S", None),
            ("1x", None),
            ("1é", None),
        ] {
            assert_eq!(parse(text), time, "{text}");
        }
    }
}
