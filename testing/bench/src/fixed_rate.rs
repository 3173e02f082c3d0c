//! An open loop: calls start at a fixed rate, whether or not earlier ones have ended.
//!
//! A call is timed from the moment at which it was due. So a server that stalls cannot hide the stall.

use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout_at};
use tonic::Status;

use crate::closed_loop::{Outcome, mix};

/// A call fails if it has no response this long after it was due.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Starts `per_second` calls a second for `duration`, and waits for their ends. `call` gets the number of each.
pub(crate) async fn run<F>(per_second: f64, duration: Duration, call: impl Fn(u64) -> F) -> Outcome
where
    F: Future<Output = Result<(), Status>> + Send + 'static,
{
    let started = Instant::now();
    let mut calls = JoinSet::new();
    let mut outcome = Outcome::default();
    let mut record = |ended: Result<Result<Duration, Status>, _>| match ended {
        Ok(Ok(took)) => outcome.latencies.push(took.as_nanos() as u64),
        Ok(Err(status)) => outcome.failed(&status),
        Err(_) => outcome.failed(&Status::internal("the call panicked")),
    };
    for number in 0..(per_second * duration.as_secs_f64()) as u64 {
        // Each call has a random place in its interval, so that the calls of two rates do not keep step.
        let place = (mix(number ^ per_second.to_bits()) % 1024) as f64 / 1024.0;
        let due = started + Duration::from_secs_f64((number as f64 + place) / per_second);
        if due > Instant::now() {
            sleep_until(due).await;
        }
        let response = timeout_at(due + CALL_TIMEOUT, call(number));
        calls.spawn(async move {
            let timed_out = |_| Status::deadline_exceeded("no response in time");
            response.await.map_err(timed_out)??;
            Ok(due.elapsed())
        });
        while let Some(ended) = calls.try_join_next() {
            record(ended);
        }
    }
    while let Some(ended) = calls.join_next().await {
        record(ended);
    }
    outcome.ops = outcome.latencies.len() as u64;
    outcome
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn calls_behind_a_stall_are_timed_from_when_they_were_due() {
        const STALL: Duration = Duration::from_millis(100);
        let outcome = run(1000.0, Duration::from_millis(10), |number| {
            if number == 0 {
                std::thread::sleep(STALL);
            }
            async { Ok(()) }
        })
        .await;
        assert_eq!(outcome.ops, 10);
        let shortest = outcome.latencies.iter().min().copied().unwrap_or(0);
        assert!(Duration::from_nanos(shortest) >= STALL - Duration::from_millis(10));
    }
}
