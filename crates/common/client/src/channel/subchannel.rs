//! An endpoint and its connection: opens it when a call needs it, and not again too soon after a failure.

use std::sync::Arc;
use std::time::Duration;

use hyper::client::conn::http2::SendRequest;
use parking_lot::Mutex;
use tokio::time::Instant;
use tonic::body::Body;

use crate::config::Config;
use crate::connect_error::ConnectError;
use crate::dial;
use crate::endpoint::Endpoint;
use crate::observer::ClientEvent;

/// Delay before an endpoint is dialed again after its first connection attempt failed. The delay grows with each
/// failure. (etcd's clients begin with one second and go up to two minutes.)
const REFUSED_PAUSE_MIN: Duration = Duration::from_millis(100);
/// Growth factor of this delay.
const REFUSED_PAUSE_GROWTH: f64 = 1.6;
/// Longest of these delays.
const REFUSED_PAUSE_MAX: Duration = Duration::from_secs(3);
/// An endpoint that was connected before is redialed this many times without a delay, so that clients reconnect
/// within seconds after a member restarts.
const FAST_REDIALS: u32 = 20;
/// Minimum time between background connection attempts to a failed endpoint.
const REDIAL_AFTER: Duration = Duration::from_secs(1);

/// An endpoint and its connection.
pub(super) struct Subchannel {
    pub(super) endpoint: Endpoint,
    state: Mutex<SubchannelState>,
    pub(super) dialing: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct SubchannelState {
    sender: Option<SendRequest<Body>>,
    failed_at: Option<Instant>,
    /// Failed connection attempts since the last connection.
    failures: u32,
    /// Whether the endpoint was ever connected.
    established: bool,
    /// The error of the last connection attempt.
    error: Option<ConnectError>,
}

impl SubchannelState {
    /// Returns the last error if it is too early for another attempt.
    fn backoff_error(&self) -> Option<ConnectError> {
        let failed = self.failed_at?.elapsed();
        // Adds up to 50 ms of jitter, taken from the elapsed time, so that clients do not reconnect at the same
        // moment.
        let spread = Duration::from_nanos(u64::from(failed.subsec_nanos() % 1_000) * 50_000);
        let pause = refused_pause(self.failures, self.established);
        if pause.is_zero() || failed >= pause + spread {
            return None;
        }
        self.error.clone()
    }
}

/// Returns the delay before the next connection attempt after this number of failures.
fn refused_pause(failures: u32, established: bool) -> Duration {
    let free = if established { FAST_REDIALS } else { 0 };
    match failures.saturating_sub(free) {
        0 => Duration::ZERO,
        // From the 20th failure on, the delay is at its maximum.
        counted => REFUSED_PAUSE_MIN
            .mul_f64(REFUSED_PAUSE_GROWTH.powi(counted.min(20).cast_signed() - 1))
            .min(REFUSED_PAUSE_MAX),
    }
}

impl Subchannel {
    pub(super) fn new(endpoint: Endpoint) -> Arc<Self> {
        Arc::new(Subchannel {
            endpoint,
            state: Mutex::default(),
            dialing: tokio::sync::Mutex::default(),
        })
    }

    /// Returns the error of the last connection attempt; `None` if the endpoint is connected or has not been tried.
    pub(super) fn error(&self) -> Option<ConnectError> {
        let state = self.state.lock();
        state.failed_at.and_then(|_| state.error.clone())
    }

    pub(super) fn connected(&self) -> Option<SendRequest<Body>> {
        let state = self.state.lock();
        state.sender.as_ref().filter(|s| !s.is_closed()).cloned()
    }

    pub(super) fn drop_connection(&self) {
        self.state.lock().sender = None;
    }

    pub(super) fn may_redial(&self) -> bool {
        self.state
            .lock()
            .failed_at
            .is_none_or(|at| at.elapsed() >= REDIAL_AFTER)
    }

    /// Returns the connection and opens it if necessary. Concurrent callers share one attempt.
    pub(super) async fn connect(&self, config: &Config) -> Result<SendRequest<Body>, ConnectError> {
        let _dialing = self.dialing.lock().await;
        if let Some(sender) = self.connected() {
            return Ok(sender);
        }
        if let Some(error) = self.state.lock().backoff_error() {
            return Err(error);
        }
        let result = dial::dial(&self.endpoint, config).await;
        if let Err(error) = &result {
            let error = error.clone();
            config.observer.notify(|| ClientEvent::Dial { error });
        }
        let mut state = self.state.lock();
        match &result {
            Ok(sender) => {
                state.sender = Some(sender.clone());
                state.failed_at = None;
                state.failures = 0;
                state.established = true;
            }
            Err(error) => {
                state.sender = None;
                state.failures = state.failures.saturating_add(1);
                state.error = Some(error.clone());
                state.failed_at = Some(Instant::now());
            }
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_backoff_grows_with_refused_dials_and_ends_with_a_connection() {
        let pauses: Vec<u128> = (0..10)
            .map(|failures| refused_pause(failures, false).as_millis())
            .collect();
        assert_eq!(pauses, [0, 100, 160, 256, 409, 655, 1048, 1677, 2684, 3000]);
        assert_eq!(refused_pause(u32::MAX, false), REFUSED_PAUSE_MAX);
        assert_eq!(refused_pause(FAST_REDIALS, true), Duration::ZERO);
        assert_eq!(refused_pause(FAST_REDIALS + 1, true), REFUSED_PAUSE_MIN);
    }
}
