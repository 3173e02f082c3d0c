//! Counts the memory that a member holds for its clients, and keeps it within the shares of responses and of requests.
//!
//! What holds bytes for a client holds a [`Reservation`] for them. `responses.rs` decides when a call may produce more, and
//! `requests.rs` when a request is refused. In both, a connection that holds little is served although others have used the share up.
//! Only closing a connection frees what its client does not read. This file does that when other clients need the memory.

mod requests;
mod reservation;
mod responses;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use ferrite_node::memory::{Budget, Share, Usage};
use ferrite_node::pacing::constants::{STALL_CHECK_INTERVAL, STALL_TIME, STALL_TIME_LONG};
use parking_lot::Mutex;
use tokio::sync::Notify;

pub use self::requests::{CALL_BYTES, ELEMENT_BYTES, Exhausted, WAITER_BYTES};
pub use self::reservation::Reservation;
pub use self::responses::{LARGE_BYTES, Need, SMALL_BYTES};
use crate::net::bulk_turns::BulkTurns;
use crate::net::keepalive::Activity;

/// Minimum time between two log entries about closed connections.
const LOG_PAUSE: Duration = Duration::from_secs(10);

/// The memory of all client connections.
#[derive(Debug)]
pub struct ClientMemory {
    /// The send budget: the size of the share of responses.
    responses_max: usize,
    requests_max: usize,
    usage: Arc<Usage>,
    /// Bytes of the large requests that arrive slowly.
    slow_requests: AtomicUsize,
    /// Bytes of the calls that wait for a lock or in an election.
    waiters: AtomicUsize,
    /// The part of the responses that is in small pieces. Each connection may always have one.
    pieces: AtomicUsize,
    /// Wakes the calls that wait for room for something large.
    large_room: Notify,
    /// Whether a client that reads quickly has waited for that room since the last check.
    is_wanted: AtomicBool,
    /// The number of reservations of each allocation that several calls keep alive, by its address.
    shared: Mutex<BTreeMap<usize, usize>>,
    connections: Mutex<Connections>,
}

#[derive(Debug, Default)]
struct Connections {
    list: Vec<Observed>,
    logged: Option<Instant>,
}

/// What the checks know about a connection.
#[derive(Debug)]
struct Observed {
    connection: Weak<ConnectionMemory>,
    /// Its progress at `since`.
    progress: usize,
    /// When it last made progress, or held nothing.
    since: Instant,
}

/// The memory that the member holds for one connection, in bytes.
#[derive(Debug)]
pub struct ConnectionMemory {
    all: Arc<ClientMemory>,
    activity: Arc<Activity>,
    remote: Arc<str>,
    /// Encoded responses that the system has not taken.
    unsent: AtomicUsize,
    /// What its calls keep to produce their responses.
    kept: AtomicUsize,
    /// The same, for allocations that other connections may keep too.
    shared: AtomicUsize,
    /// What the member takes while it prepares a response. The client cannot free it by reading.
    working: AtomicUsize,
    /// Number of its calls that hold a small piece or more for their responses.
    holding_calls: AtomicUsize,
    /// Requests that are not answered.
    requests: AtomicUsize,
    /// The part of `requests` that waits for the client to send or to read.
    awaited: AtomicUsize,
    /// Bytes that the client has read or sent so far.
    progress: AtomicUsize,
    /// Whether the client took long for the last large thing that was held for it.
    is_slow: AtomicBool,
    /// Whether its last large request took long to arrive.
    sends_slowly: AtomicBool,
    /// Wakes its calls that wait for room, if `has_waiters` is set.
    room: Notify,
    has_waiters: AtomicBool,
    turns: BulkTurns,
}

/// The memory of one call. It is an extension of the call's request.
#[derive(Debug)]
pub struct CallMemory {
    connection: Arc<ConnectionMemory>,
    unsent: AtomicUsize,
    /// Includes shared allocations.
    kept: AtomicUsize,
    /// The sum of both.
    held: AtomicUsize,
}

impl ClientMemory {
    /// Creates the accounts for the shares of `budget`. Their sums are published in `usage`.
    pub fn new(budget: Budget, usage: Arc<Usage>) -> Arc<Self> {
        Arc::new(ClientMemory {
            responses_max: budget.bytes(Share::Responses),
            requests_max: budget.bytes(Share::Requests),
            usage,
            slow_requests: AtomicUsize::new(0),
            waiters: AtomicUsize::new(0),
            pieces: AtomicUsize::new(0),
            large_room: Notify::new(),
            is_wanted: AtomicBool::new(false),
            shared: Mutex::default(),
            connections: Mutex::default(),
        })
    }

    /// Adds a connection.
    pub fn connection(
        self: &Arc<Self>,
        activity: &Arc<Activity>,
        remote: Arc<str>,
    ) -> Arc<ConnectionMemory> {
        let connection = Arc::new(ConnectionMemory {
            all: Arc::clone(self),
            activity: Arc::clone(activity),
            remote,
            unsent: AtomicUsize::new(0),
            kept: AtomicUsize::new(0),
            shared: AtomicUsize::new(0),
            working: AtomicUsize::new(0),
            holding_calls: AtomicUsize::new(0),
            requests: AtomicUsize::new(0),
            awaited: AtomicUsize::new(0),
            progress: AtomicUsize::new(0),
            is_slow: AtomicBool::new(false),
            sends_slowly: AtomicBool::new(false),
            room: Notify::new(),
            has_waiters: AtomicBool::new(false),
            turns: BulkTurns::default(),
        });
        self.connections.lock().list.push(Observed {
            connection: Arc::downgrade(&connection),
            progress: 0,
            since: Instant::now(),
        });
        connection
    }

    /// Returns the address of each connection that holds more than one small piece, with its bytes.
    pub fn holders(&self) -> Vec<(Arc<str>, usize)> {
        let connections = self.connections.lock();
        let open = connections
            .list
            .iter()
            .filter_map(|it| it.connection.upgrade());
        let bytes =
            |it: &ConnectionMemory| it.for_responses() + it.requests.load(Ordering::Relaxed);
        let holders = open.map(|it| (Arc::clone(&it.remote), bytes(&it)));
        holders.filter(|(_, bytes)| *bytes > SMALL_BYTES).collect()
    }

    /// Closes the connections of stalled clients whose memory others need, for as long as the server runs.
    pub async fn supervise(self: Arc<Self>) {
        loop {
            tokio::time::sleep(STALL_CHECK_INTERVAL).await;
            self.check(Instant::now());
        }
    }

    fn check(&self, now: Instant) {
        let connections = &mut *self.connections.lock();
        let mut holding = Vec::new();
        connections.list.retain_mut(|observed| {
            let Some(connection) = observed.connection.upgrade() else {
                return false;
            };
            let holds = connection.for_unread() + connection.for_awaited() > 0;
            if !holds && !connection.has_waiters.load(Ordering::SeqCst) {
                // The client has caught up.
                connection.is_slow.store(false, Ordering::Relaxed);
            }
            // Whether a call may go on also depends on the other connections.
            connection.wake();
            let progress = connection.progress.load(Ordering::Relaxed);
            if !holds || progress.wrapping_sub(observed.progress) >= SMALL_BYTES {
                (observed.progress, observed.since) = (progress, now);
            } else if !connection.activity.evicted() {
                holding.push((connection, now.saturating_duration_since(observed.since)));
            }
            true
        });
        let (responses, max) = (self.usage.responses.get(), self.responses_max);
        let is_needed = self.is_wanted.swap(false, Ordering::Relaxed) || responses > max - max / 8;
        if responses > max / 2 {
            let patience = if is_needed {
                STALL_TIME
            } else {
                STALL_TIME_LONG
            };
            connections.close(&holding, patience, ConnectionMemory::for_unread, max, now);
        }
        if self.usage.requests.get() > self.requests_max / 2 {
            connections.close(
                &holding,
                STALL_TIME,
                ConnectionMemory::for_awaited,
                self.requests_max,
                now,
            );
        }
    }
}

impl Connections {
    /// Closes connections that are stalled for `patience`, the largest first, until the others hold at most a quarter of the share.
    fn close(
        &mut self,
        holding: &[(Arc<ConnectionMemory>, Duration)],
        patience: Duration,
        bytes: fn(&ConnectionMemory) -> usize,
        share_bytes: usize,
        now: Instant,
    ) {
        let stalled = holding.iter().filter(|(_, stalled)| *stalled >= patience);
        let mut stalled: Vec<_> = stalled.map(|(it, _)| (bytes(it), it)).collect();
        stalled.sort_by_key(|(bytes, _)| *bytes);
        let mut held: usize = stalled.iter().map(|(bytes, _)| bytes).sum();
        while held > share_bytes / 4
            && let Some((bytes, connection)) = stalled.pop()
        {
            held -= bytes;
            connection.activity.evict();
            if self.logged.is_none_or(|logged| now >= logged + LOG_PAUSE) {
                self.logged = Some(now);
                tracing::warn!(
                    "remote-addr" = &*connection.remote,
                    bytes,
                    limit = share_bytes,
                    "closing a client connection that does not take what it asked for; answers would need too much memory"
                );
            }
        }
    }
}

impl ConnectionMemory {
    /// Adds a call.
    pub fn call(self: &Arc<Self>) -> Arc<CallMemory> {
        Arc::new(CallMemory {
            connection: Arc::clone(self),
            unsent: AtomicUsize::new(0),
            kept: AtomicUsize::new(0),
            held: AtomicUsize::new(0),
        })
    }

    fn for_responses(&self) -> usize {
        self.for_unread() + self.working.load(Ordering::SeqCst)
    }

    /// The part of the responses that is freed when the client reads.
    fn for_unread(&self) -> usize {
        let accounts = [&self.unsent, &self.kept, &self.shared];
        accounts.iter().map(|it| it.load(Ordering::SeqCst)).sum()
    }

    fn for_awaited(&self) -> usize {
        self.awaited.load(Ordering::Relaxed)
    }

    fn wake(&self) {
        if self.has_waiters.load(Ordering::SeqCst) && self.has_waiters.swap(false, Ordering::SeqCst)
        {
            self.room.notify_waiters();
        }
    }
}

impl CallMemory {
    /// Records that the client has read or sent a part of what is counted.
    pub fn record_progress(&self, bytes: usize) {
        self.connection.progress.fetch_add(bytes, Ordering::Relaxed);
    }
}
