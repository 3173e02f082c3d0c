//! Bounds the memory of requests, from their first byte until they are answered.
//!
//! A request that is still arriving cannot be made to wait. Its unread bytes would fill the flow-control window that it shares with the
//! requests that are being read, and none of them would complete. So a request beyond the bound is refused.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ferrite_node::pacing::constants::SLOW_READ_TIME;

use super::reservation::Kind;
use super::{CallMemory, ClientMemory, ConnectionMemory, LARGE_BYTES, Reservation};

/// Memory of a call besides its messages: the state of its stream, its headers and its futures.
pub const CALL_BYTES: usize = 6 << 10;
/// Memory of a comparison or an operation of a transaction: its decoded copies, its change and its response.
pub const ELEMENT_BYTES: usize = 1 << 10;
/// Memory of a call that waits for a lock or in an election.
pub const WAITER_BYTES: usize = 24 << 10;
/// A connection that holds more than this part of the share is refused first.
const HEAVY_DIVISOR: usize = 32;

/// The requests in progress take all the memory that this one may use.
#[derive(Debug)]
pub struct Exhausted;

/// A request that is arriving.
pub struct Arrival<'a> {
    connection: &'a ConnectionMemory,
    /// The bytes with which it is admitted as a slow request.
    slow_bytes: usize,
}

impl Arrival<'_> {
    /// Checks a request of this size that has been arriving for `elapsed`. Bytes that were admitted once are never refused.
    ///
    /// # Errors
    /// [`Exhausted`]: the request must fail.
    pub fn check(
        &mut self,
        bytes: usize,
        elapsed: Duration,
        is_complete: bool,
    ) -> Result<(), Exhausted> {
        let (all, is_slow) = (&self.connection.all, elapsed > SLOW_READ_TIME);
        if bytes < LARGE_BYTES || !(is_slow || is_complete) {
            return Ok(());
        }
        self.connection
            .sends_slowly
            .store(is_slow, Ordering::Relaxed);
        let more = bytes.saturating_sub(self.slow_bytes);
        if is_complete || more == 0 {
            return Ok(());
        }
        if !all.has_slow_room(more) {
            return Err(Exhausted);
        }
        all.slow_requests.fetch_add(more, Ordering::Relaxed);
        self.slow_bytes = bytes;
        Ok(())
    }
}

impl Drop for Arrival<'_> {
    fn drop(&mut self) {
        if self.slow_bytes > 0 {
            let slow_requests = &self.connection.all.slow_requests;
            slow_requests.fetch_sub(self.slow_bytes, Ordering::Relaxed);
        }
    }
}

/// The place of a call among those that wait for a lock or in an election.
pub struct Waiter<'a> {
    all: &'a ClientMemory,
    bytes: usize,
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        self.all.waiters.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

impl ClientMemory {
    /// Slow requests may take half of the share.
    fn has_slow_room(&self, bytes: usize) -> bool {
        self.slow_requests.load(Ordering::Relaxed) + bytes <= self.requests_max / 2
    }
}

impl CallMemory {
    /// Counts a request of this many bytes. The last quarter of the share is kept for connections that hold little, and half of that for
    /// their small requests. A connection that holds next to nothing may always make a small request.
    ///
    /// # Errors
    /// [`Exhausted`].
    pub fn reserve_request(self: &Arc<Self>, bytes: usize) -> Result<Reservation, Exhausted> {
        let all = &self.connection.all;
        let (held, max) = (
            self.connection.requests.load(Ordering::Relaxed),
            all.requests_max,
        );
        let ceiling = match bytes {
            _ if held + bytes <= LARGE_BYTES => usize::MAX,
            LARGE_BYTES..
                if self.connection.sends_slowly.load(Ordering::Relaxed)
                    && !all.has_slow_room(bytes) =>
            {
                0
            }
            _ if held > max / HEAVY_DIVISOR => max - max / 4,
            LARGE_BYTES.. => max - max / 8,
            _ => max,
        };
        match all.usage.requests.get() < ceiling {
            true => Ok(self.count_request(bytes)),
            false => Err(Exhausted),
        }
    }

    /// Like [`CallMemory::reserve_request`], for memory that the client keeps as long as it likes. That may take a quarter of the share.
    ///
    /// # Errors
    /// [`Exhausted`].
    pub fn reserve_lasting(self: &Arc<Self>, bytes: usize) -> Result<Reservation, Exhausted> {
        let all = &self.connection.all;
        let held = self.connection.requests.load(Ordering::Relaxed);
        match held + bytes <= LARGE_BYTES || all.usage.requests.get() < all.requests_max / 4 {
            true => Ok(self.count_request(bytes)),
            false => Err(Exhausted),
        }
    }

    /// Whether one more call may wait for another client. Such calls may take half of the share, so that the requests that end
    /// their wait find room.
    pub fn may_wait(&self) -> bool {
        let all = &self.connection.all;
        all.waiters.load(Ordering::Relaxed) < all.requests_max / 2
    }

    /// Whether the member takes a new `Lock` or `Campaign`. Refused clients repeat these calls. The repetitions must stay below three
    /// quarters of the share, where the member would refuse an `Unlock` on the same connection.
    pub fn admits_contender(&self) -> bool {
        let all = &self.connection.all;
        self.may_wait() || all.usage.requests.get() < all.requests_max / 8 * 5
    }

    /// Counts a call with a message of this size among those that wait.
    ///
    /// # Errors
    /// [`Exhausted`].
    pub fn begin_wait(&self, message_bytes: usize) -> Result<Waiter<'_>, Exhausted> {
        if !self.may_wait() {
            return Err(Exhausted);
        }
        let (all, bytes) = (&*self.connection.all, WAITER_BYTES + message_bytes);
        all.waiters.fetch_add(bytes, Ordering::Relaxed);
        Ok(Waiter { all, bytes })
    }

    /// Begins to follow the arrival of a request.
    pub fn arrival(&self) -> Arrival<'_> {
        Arrival {
            connection: &self.connection,
            slow_bytes: 0,
        }
    }

    /// Counts memory that a request has taken already.
    pub fn count_request(self: &Arc<Self>, bytes: usize) -> Reservation {
        Reservation::new(self, Kind::Request, bytes)
    }

    /// Marks counted bytes of a request as still arriving. If the client stops sending, its connection may be closed.
    pub fn await_request(self: &Arc<Self>, bytes: usize) -> Reservation {
        Reservation::new(self, Kind::Arriving, bytes)
    }
}
