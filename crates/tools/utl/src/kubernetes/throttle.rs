//! Obeys an API server that asks for a pause, and repeats the requests that it has refused for that reason.

use std::cell::Cell;
use std::time::Duration;

use ferrite_peer::HttpReply;
use http::StatusCode;
use http::header::RETRY_AFTER;
use tokio::time::{Instant, sleep_until};

use super::error::{ChartError, Result};

/// Longest pause that is obeyed, in seconds.
const PAUSE_MAX: u64 = 300;

/// The end of the pause, which holds for all requests.
#[derive(Default)]
pub struct Throttle(Cell<Option<Instant>>);

fn requested_pause(reply: &HttpReply) -> Option<Duration> {
    let stated = reply
        .headers
        .get(RETRY_AFTER)
        .and_then(|it| it.to_str().ok()?.parse::<u64>().ok());
    let seconds = match reply.status {
        StatusCode::TOO_MANY_REQUESTS => stated.unwrap_or(1),
        status => stated.filter(|_| status.is_server_error())?,
    };
    Some(Duration::from_secs(seconds.clamp(1, PAUSE_MAX)))
}

impl Throttle {
    /// Returns the last reply. No attempt begins later than `patience` after this call.
    pub async fn send(
        &self,
        patience: Duration,
        request: impl AsyncFn() -> Result<HttpReply>,
    ) -> Result<HttpReply> {
        let (deadline, mut last) = (Instant::now() + patience, None);
        loop {
            while let Some(end) = self.0.get().filter(|end| *end > Instant::now()) {
                if end > deadline {
                    return last.ok_or(ChartError::Throttled);
                }
                sleep_until(end).await;
            }
            let reply = request().await?;
            let Some(pause) = requested_pause(&reply) else {
                return Ok(reply);
            };
            self.0.set(self.0.get().max(Some(Instant::now() + pause)));
            last = Some(reply);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    /// Calls a server with these statuses and pauses. Returns the last status, and the second of each attempt.
    async fn call(
        throttle: &Throttle,
        patience: u64,
        replies: &[(u16, &str)],
    ) -> (Option<u16>, Vec<u64>) {
        let (began, attempts) = (Instant::now(), RefCell::new(Vec::new()));
        let request = async || {
            let (status, pause) = replies[attempts.borrow().len()];
            attempts.borrow_mut().push(began.elapsed().as_secs());
            Ok(HttpReply {
                status: status.try_into().unwrap(),
                headers: [(RETRY_AFTER, pause.parse().unwrap())]
                    .into_iter()
                    .collect(),
                body: bytes::Bytes::new(),
            })
        };
        let reply = throttle.send(Duration::from_secs(patience), request).await;
        (reply.ok().map(|it| it.status.as_u16()), attempts.take())
    }

    #[tokio::test]
    async fn a_refused_request_is_repeated_after_the_stated_pause() {
        let (status, attempts) = call(
            &Throttle::default(),
            200,
            &[(503, "2"), (429, ""), (500, "")],
        )
        .await;
        assert_eq!(status, Some(500));
        assert!(attempts[1] >= 2 && attempts[2] >= 3, "{attempts:?}");
    }

    #[tokio::test]
    async fn a_pause_holds_for_later_requests_and_fails_those_that_cannot_wait() {
        let throttle = Throttle::default();
        assert_eq!(call(&throttle, 0, &[(429, "300")]).await.0, Some(429));
        assert_eq!(call(&throttle, 10, &[]).await, (None, vec![]));
    }
}
