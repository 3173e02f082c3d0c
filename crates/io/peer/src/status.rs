//! Whether a peer is reachable, for the log and the membership checks.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use ferrite_proto::MemberId;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::format::hex;
use crate::stats::Counters;

/// Connection state of one member. Each change is logged once and wakes the probers and the stream readers. So a lost
/// peer is logged, and a recovered one used, without waiting for a timer.
pub(crate) struct PeerStatus {
    id: MemberId,
    since: Mutex<Option<Instant>>,
    /// The last error, while the member is unreachable.
    error: Mutex<Option<String>>,
    changes: watch::Sender<u64>,
    counters: Arc<Counters>,
    pokes: AtomicU64,
}

impl PeerStatus {
    pub(crate) fn new(id: MemberId, counters: Arc<Counters>) -> PeerStatus {
        PeerStatus {
            id,
            since: Mutex::new(None),
            error: Mutex::new(None),
            changes: watch::Sender::new(0),
            counters,
            pokes: AtomicU64::new(0),
        }
    }

    pub(crate) fn activate(&self) {
        let mut since = self.since.lock();
        if since.is_none() {
            *since = Some(Instant::now());
            *self.error.lock() = None;
            tracing::info!("peer-id" = hex(self.id), "peer became active");
            drop(since);
            self.poke();
        }
    }

    /// Marks the member unreachable. `source` and `action` name the failed operation in etcd's terms.
    pub(crate) fn deactivate(&self, source: &str, action: &str, reason: &str) {
        let error = || format!("failed to {action} {} on {source} ({reason})", hex(self.id));
        let mut since = self.since.lock();
        *self.error.lock() = Some(reason.to_owned());
        if since.take().is_some() {
            tracing::warn!(
                "peer-id" = hex(self.id),
                error = error(),
                "peer became inactive (message send to peer failed)"
            );
            drop(since);
            self.counters.disconnected.fetch_add(1, Ordering::Relaxed);
            self.poke();
        } else {
            tracing::debug!(
                "peer-id" = hex(self.id),
                error = error(),
                "peer deactivated again"
            );
        }
    }

    /// Wakes all tasks that wait for a change, so that they check the peer again.
    pub(crate) fn poke(&self) {
        let n = self.pokes.fetch_add(1, Ordering::Relaxed);
        self.changes.send_replace(n + 1);
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    pub(crate) fn is_active(&self) -> bool {
        self.since.lock().is_some()
    }

    pub(crate) fn last_error(&self) -> Option<String> {
        self.error.lock().clone()
    }

    pub(crate) fn active_since(&self) -> Option<Instant> {
        *self.since.lock()
    }
}

/// Smoothed round-trip time.
#[derive(Default)]
pub(crate) struct RttCell {
    value: Mutex<Option<Duration>>,
}

impl RttCell {
    pub(crate) fn get(&self) -> Option<Duration> {
        *self.value.lock()
    }

    pub(crate) fn observe(&self, rtt: Duration) {
        let mut value = self.value.lock();
        *value = Some(match *value {
            Some(old) => old.mul_f64(0.875) + rtt.mul_f64(0.125),
            None => rtt,
        });
    }
}
