//! Limits the memory of responses that wait to be sent.
//!
//! Flow control limits what is sent, not what is requested. So large responses are produced in pieces, each piece is counted
//! until it is sent, and a call waits for room in the budget before it produces the next one:
//!
//! - While more than half of the budget is used, connections that hold a large share wait.
//! - While the budget is full, all connections wait.
//! - Connections whose clients have stopped reading are closed if others need their share.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::net::bulk_turns::BulkTurns;
use crate::net::keepalive::Activity;

/// Minimum size of the responses, or parts of them, that are counted, in bytes.
pub const TRACKED_MIN_BYTES: usize = 16 << 10;

/// Fraction of the memory that unsent responses may take.
const MEMORY_DIVISOR: u64 = 8;
/// Minimum budget for unsent responses, in bytes.
const LIMIT_MIN: u64 = 32 << 20;
/// Maximum budget, in bytes.
const LIMIT_MAX: u64 = 1 << 30;
/// Fraction of the budget from which a connection's share is large.
const SHARE_DIVISOR: usize = 16;
/// Time without progress after which a client has stopped reading.
const STALL_TIME: Duration = Duration::from_secs(3);
/// Interval between two searches for clients that have stopped reading.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Minimum time between two log entries about evictions.
const LOG_PAUSE: Duration = Duration::from_secs(10);

/// The memory of all unsent responses.
#[derive(Debug)]
pub struct SendBudget {
    limit: usize,
    /// More than half of the budget is used. Calls read it without the lock.
    is_scarce: AtomicBool,
    inner: Mutex<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    total: usize,
    /// Set above the limit, and cleared at three quarters of it, so that waiting calls are not woken for each piece.
    is_full: bool,
    next: u64,
    /// Connections with unsent responses or waiting calls. The periodic check removes the others.
    connections: BTreeMap<u64, ConnectionUsage>,
    logged: Option<Instant>,
}

#[derive(Debug)]
struct ConnectionUsage {
    bytes: usize,
    /// When the client last read something, or last had nothing to read.
    since: Instant,
    connection: Arc<ConnectionBudget>,
}

/// Returns the budget for all unsent responses in bytes, given the memory that the process may use.
pub fn budget_bytes(memory: Option<u64>) -> usize {
    let bytes = memory.map_or(LIMIT_MAX, |memory| {
        (memory / MEMORY_DIVISOR).clamp(LIMIT_MIN, LIMIT_MAX)
    });
    usize::try_from(bytes).unwrap_or(usize::MAX)
}

impl Inner {
    fn usage(&mut self, connection: &Arc<ConnectionBudget>) -> &mut ConnectionUsage {
        let entry = self.connections.entry(connection.id);
        entry.or_insert_with(|| ConnectionUsage {
            bytes: 0,
            since: Instant::now(),
            connection: Arc::clone(connection),
        })
    }

    fn wake_all(&mut self) {
        self.connections.retain(|_, usage| {
            usage.connection.room.notify_waiters();
            usage.bytes > 0
        });
    }
}

impl SendBudget {
    /// Creates a budget of `limit` bytes.
    pub fn new(limit: usize) -> Arc<Self> {
        Arc::new(SendBudget {
            limit,
            is_scarce: AtomicBool::new(false),
            inner: Mutex::default(),
        })
    }

    /// Adds a connection.
    pub fn connection(
        self: &Arc<Self>,
        activity: &Arc<Activity>,
        remote: Arc<str>,
    ) -> Arc<ConnectionBudget> {
        let mut inner = self.inner.lock();
        inner.next += 1;
        Arc::new(ConnectionBudget {
            id: inner.next,
            activity: Arc::clone(activity),
            remote,
            room: Notify::new(),
            turns: BulkTurns::default(),
            all: Arc::clone(self),
        })
    }

    /// Closes the connections of clients that have stopped reading, for as long as the server runs.
    pub async fn supervise(self: Arc<Self>) {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            self.check(Instant::now());
        }
    }

    /// If the budget is scarce, closes stalled connections, the largest first, until they hold at most a quarter of it.
    fn check(&self, now: Instant) {
        let inner = &mut *self.inner.lock();
        // A call can wait behind a stream of its own connection that the client does not read.
        inner.wake_all();
        if inner.total <= self.limit / 2 {
            return;
        }
        let is_stalled = |usage: &&ConnectionUsage| {
            now >= usage.since + STALL_TIME && !usage.connection.activity.evicted()
        };
        let mut stalled: Vec<_> = inner.connections.values().filter(is_stalled).collect();
        stalled.sort_by_key(|usage| usage.bytes);
        let mut held: usize = stalled.iter().map(|usage| usage.bytes).sum();
        while held > self.limit / 4
            && let Some(usage) = stalled.pop()
        {
            held -= usage.bytes;
            usage.connection.activity.evict();
            if inner.logged.is_none_or(|logged| now >= logged + LOG_PAUSE) {
                inner.logged = Some(now);
                tracing::warn!(
                    "remote-addr" = &*usage.connection.remote,
                    bytes = usage.bytes,
                    limit = self.limit,
                    "closing a client connection that does not take what it asked for; answers would need too much memory"
                );
            }
        }
    }

    fn set_total(&self, inner: &mut Inner, total: usize) {
        inner.total = total;
        if total > self.limit {
            inner.is_full = true;
        } else if inner.is_full && total <= self.limit / 4 * 3 {
            inner.is_full = false;
            inner.wake_all();
        }
        self.is_scarce
            .store(total > self.limit / 2, Ordering::Relaxed);
    }
}

/// One connection's share of the budget. It is an extension of the connection's requests.
#[derive(Debug)]
pub struct ConnectionBudget {
    id: u64,
    activity: Arc<Activity>,
    remote: Arc<str>,
    /// Wakes the calls that wait for room.
    room: Notify,
    turns: BulkTurns,
    all: Arc<SendBudget>,
}

impl ConnectionBudget {
    /// Whether a call may produce more data. If not, the connection is woken when that may have changed.
    pub fn has_room(self: &Arc<Self>) -> bool {
        if !self.all.is_scarce.load(Ordering::Relaxed) {
            return true;
        }
        let mut inner = self.all.inner.lock();
        let bytes = inner.usage(self).bytes;
        !inner.is_full && bytes <= self.all.limit / SHARE_DIVISOR
    }

    /// Waits until a call may produce more data. A waiting call holds nothing that others wait for, because it is not polled
    /// while its client does not read.
    pub async fn wait_for_room(self: &Arc<Self>) {
        loop {
            let woken = self.room.notified();
            if self.has_room() {
                return;
            }
            woken.await;
        }
    }

    /// Waits for the connection's next turn on the thread, whatever the state of the budget.
    pub async fn wait_for_thread(&self) {
        self.turns.next().await;
    }

    /// Waits until a call may produce the next piece of a large response: for its turn on the thread, and for room.
    pub async fn wait_for_turn(self: &Arc<Self>) {
        loop {
            self.wait_for_thread().await;
            if self.has_room() {
                return;
            }
            self.wait_for_room().await;
        }
    }

    /// Counts `bytes` as unsent until the reservation is dropped.
    pub fn reserve(self: &Arc<Self>, bytes: usize) -> Reservation {
        let inner = &mut *self.all.inner.lock();
        let usage = inner.usage(self);
        if usage.bytes == 0 {
            usage.since = Instant::now();
        }
        usage.bytes += bytes;
        self.all.set_total(inner, inner.total + bytes);
        Reservation {
            bytes,
            connection: Arc::clone(self),
        }
    }

    /// Returns the same bytes. If there are at least [`TRACKED_MIN_BYTES`], they are counted until dropped.
    pub fn track(self: &Arc<Self>, bytes: Bytes) -> Bytes {
        if bytes.len() < TRACKED_MIN_BYTES {
            return bytes;
        }
        let _claim = self.reserve(bytes.len());
        Bytes::from_owner(Owned { bytes, _claim })
    }

    /// Records that the client has read a part of what is counted.
    pub fn record_progress(&self) {
        if let Some(usage) = self.all.inner.lock().connections.get_mut(&self.id) {
            usage.since = Instant::now();
        }
    }
}

/// Bytes that are counted as unsent.
#[derive(Debug)]
pub struct Reservation {
    bytes: usize,
    connection: Arc<ConnectionBudget>,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let all = &self.connection.all;
        let inner = &mut *all.inner.lock();
        let usage = inner.usage(&self.connection);
        usage.bytes -= self.bytes;
        usage.since = Instant::now();
        if usage.bytes <= all.limit / SHARE_DIVISOR / 2 && !inner.is_full {
            self.connection.room.notify_waiters();
        }
        all.set_total(inner, inner.total - self.bytes);
    }
}

struct Owned {
    bytes: Bytes,
    _claim: Reservation,
}

impl AsRef<[u8]> for Owned {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt as _;

    use super::*;

    const LIMIT: usize = 1_600;

    fn connection(all: &Arc<SendBudget>) -> Arc<ConnectionBudget> {
        all.connection(&Arc::new(Activity::new(Instant::now())), "client".into())
    }

    #[test]
    fn the_send_budget_is_a_fraction_of_the_memory_limit() {
        assert_eq!(budget_bytes(None), 1 << 30);
        assert_eq!(budget_bytes(Some(512 << 20)), 64 << 20);
        assert_eq!(budget_bytes(Some(1)), 32 << 20);
        assert_eq!(budget_bytes(Some(u64::MAX)), 1 << 30);
    }

    #[test]
    fn connections_with_large_reservations_wait_first() {
        let all = SendBudget::new(LIMIT);
        let (large, small) = (connection(&all), connection(&all));
        let first = large.reserve(LIMIT / 2);
        assert!(large.has_room());
        let _little = small.reserve(10);
        assert!(!large.has_room() && small.has_room());
        let second = large.reserve(LIMIT / 2);
        let mut large_waits = pin!(large.wait_for_room());
        let mut small_waits = pin!(small.wait_for_room());
        assert!(large_waits.as_mut().now_or_never().is_none());
        assert!(small_waits.as_mut().now_or_never().is_none());
        drop(second);
        assert!(small_waits.now_or_never().is_some());
        assert!(large_waits.as_mut().now_or_never().is_none());
        drop(first);
        assert!(large_waits.now_or_never().is_some());
    }

    #[test]
    fn only_stalled_connections_are_closed_and_only_when_others_need_their_share() {
        let all = SendBudget::new(LIMIT);
        let [large, small, reading] = [(); 3].map(|()| connection(&all));
        let _held = [large.reserve(LIMIT / 2 - 10), small.reserve(10)];
        let evicted = || [&large, &small, &reading].map(|one| one.activity.evicted());
        let later = Instant::now() + STALL_TIME;
        all.check(later);
        assert_eq!(evicted(), [false; 3]);
        let _unsent = reading.reserve(50 * LIMIT);
        all.check(Instant::now());
        assert_eq!(evicted(), [false; 3]);
        all.inner.lock().usage(&reading).since = later;
        all.check(later);
        assert_eq!(evicted(), [true, false, false]);
    }

    #[test]
    fn the_send_budget_keeps_bytes_unchanged_and_ignores_small_ones() {
        let all = SendBudget::new(usize::MAX);
        let one = connection(&all);
        let small = one.track(Bytes::from_static(b"abc"));
        assert_eq!(&small[..], b"abc");
        assert_eq!(all.inner.lock().total, 0);
        let part = one
            .track(Bytes::from(vec![3; TRACKED_MIN_BYTES]))
            .slice(10..20);
        assert_eq!(all.inner.lock().total, TRACKED_MIN_BYTES);
        assert_eq!(&part[..], [3; 10]);
        drop(part);
        assert_eq!(all.inner.lock().total, 0);
        all.check(Instant::now());
        assert!(all.inner.lock().connections.is_empty());
    }
}
