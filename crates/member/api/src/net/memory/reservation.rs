//! Bytes that are counted for a call until a value is dropped.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use bytes::Bytes;
use ferrite_node::pacing::constants::SLOW_READ_TIME;

use super::{CALL_BYTES, CallMemory, LARGE_BYTES, SMALL_BYTES};

/// What the bytes of a reservation are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Unsent,
    Kept,
    /// Like `Kept`, while the member works and the client has nothing to read.
    Working,
    /// The allocation at this address. The share counts it once, however many calls keep it alive.
    Shared(usize),
    Request,
    /// Marks bytes of a request as still arriving. The share does not count them again.
    Arriving,
    /// A call whose response has not left. It counts as a request, so that a client that reads nothing cannot open calls without end.
    Unread,
}

/// Memory that is held for a call.
#[derive(Debug)]
pub struct Reservation {
    call: Arc<CallMemory>,
    kind: Kind,
    bytes: usize,
    /// When a large part of a response was reserved.
    since: Option<Instant>,
}

/// Changes an account of a connection. Returns the change of the share, which counts each account in whole small pieces. So the threads
/// do not share a counter for small calls.
fn change(account: &AtomicUsize, bytes: isize) -> isize {
    // An addition of the two's complement subtracts.
    let before = account.fetch_add(bytes.cast_unsigned(), Ordering::SeqCst);
    let counted = |bytes: usize| (bytes - bytes % SMALL_BYTES).cast_signed();
    counted(before.wrapping_add_signed(bytes)) - counted(before)
}

impl Reservation {
    pub(super) fn new(call: &Arc<CallMemory>, kind: Kind, bytes: usize) -> Self {
        let is_timed =
            bytes >= LARGE_BYTES && matches!(kind, Kind::Unsent | Kind::Kept | Kind::Shared(_));
        let reservation = Reservation {
            call: Arc::clone(call),
            kind,
            bytes,
            since: is_timed.then(Instant::now),
        };
        reservation.count(bytes.cast_signed());
        reservation
    }

    /// Adds this reservation to its accounts, or subtracts it if `bytes` is negative.
    fn count(&self, bytes: isize) {
        let (call, connection) = (&self.call, &self.call.connection);
        let all = &connection.all;
        let responses = match self.kind {
            Kind::Unsent => {
                call.count(&call.unsent, bytes);
                if (SMALL_BYTES..LARGE_BYTES).contains(&self.bytes) {
                    change(&all.pieces, bytes);
                }
                change(&connection.unsent, bytes)
            }
            Kind::Kept => {
                call.count(&call.kept, bytes);
                change(&connection.kept, bytes)
            }
            Kind::Working => {
                call.count(&call.kept, bytes);
                change(&connection.working, bytes)
            }
            Kind::Shared(address) => {
                call.count(&call.kept, bytes);
                change(&connection.shared, bytes);
                let mut shared = all.shared.lock();
                let holders = shared.remove(&address).unwrap_or(0);
                let after = holders.saturating_add_signed(bytes.signum());
                shared.extend((after > 0).then_some((address, after)));
                if holders == 0 || after == 0 { bytes } else { 0 }
            }
            Kind::Request | Kind::Unread => {
                if self.kind == Kind::Unread {
                    change(&connection.awaited, bytes);
                }
                let counted = change(&connection.requests, bytes);
                if counted != 0 {
                    all.usage.requests.add(counted);
                }
                0
            }
            Kind::Arriving => {
                change(&connection.awaited, bytes);
                0
            }
        };
        if responses != 0 {
            all.count_responses(responses);
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let connection = &self.call.connection;
        if let Some(since) = self.since {
            (connection.is_slow).store(since.elapsed() > SLOW_READ_TIME, Ordering::Relaxed);
        }
        if self.kind == Kind::Unsent {
            self.call.record_progress(self.bytes);
        }
        self.count(-self.bytes.cast_signed());
        connection.wake();
    }
}

struct Tracked {
    bytes: Bytes,
    _reservation: Reservation,
    _call: Option<Reservation>,
}

impl AsRef<[u8]> for Tracked {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl CallMemory {
    /// Changes an account of the call.
    fn count(&self, account: &AtomicUsize, bytes: isize) {
        change(account, bytes);
        let before = self.held.fetch_add(bytes.cast_unsigned(), Ordering::SeqCst);
        let holds = |bytes: usize| isize::from(bytes >= SMALL_BYTES);
        let calls = holds(before.wrapping_add_signed(bytes)) - holds(before);
        if calls != 0 {
            (self.connection.holding_calls).fetch_add(calls.cast_unsigned(), Ordering::SeqCst);
        }
    }

    /// Counts encoded bytes of the response that wait to be sent.
    pub fn reserve_unsent(self: &Arc<Self>, bytes: usize) -> Reservation {
        Reservation::new(self, Kind::Unsent, bytes)
    }

    /// Returns the same bytes, which count as unsent until they are dropped. The first ones of a response count for its call too.
    pub fn track(self: &Arc<Self>, bytes: Bytes, is_first: bool) -> Bytes {
        let _reservation = self.reserve_unsent(bytes.len());
        Bytes::from_owner(Tracked {
            bytes,
            _reservation,
            _call: is_first.then(|| Reservation::new(self, Kind::Unread, CALL_BYTES)),
        })
    }

    /// Counts what the call keeps to produce its response.
    pub fn keep(self: &Arc<Self>, bytes: usize) -> Reservation {
        Reservation::new(self, Kind::Kept, bytes)
    }

    /// Like [`CallMemory::keep`], while the member computes the response. That time does not count against the client.
    pub fn keep_for_work(self: &Arc<Self>, bytes: usize) -> Reservation {
        Reservation::new(self, Kind::Working, bytes)
    }

    /// Whether a call keeps this value already, so that keeping it too takes no memory.
    pub fn is_shared<T>(&self, value: &Arc<T>) -> bool {
        (self.connection.all.shared.lock()).contains_key(&Arc::as_ptr(value).addr())
    }

    /// Like [`CallMemory::keep`], for a value that other calls may keep too. The caller must hold it for as long as the reservation,
    /// and all callers must pass the same `bytes`.
    pub fn keep_shared<T>(self: &Arc<Self>, value: &Arc<T>, bytes: usize) -> Reservation {
        Reservation::new(self, Kind::Shared(Arc::as_ptr(value).addr()), bytes)
    }
}
