//! The send budget: when a call may produce more of its response.
//!
//! Flow control limits what is sent, not what is requested. So a large response is produced in pieces, and a call waits before each:
//!
//! - While less than half of the budget is used, no call waits.
//! - Beyond that, pieces are small, and a call waits until its client has read the previous one. It never waits for another client.
//! - What cannot be divided, such as a revision with many keys, needs room. Slow clients get less of it than others, so some stays free.

use std::sync::atomic::Ordering;

use super::{CallMemory, ClientMemory};

/// Size in bytes of a piece while the budget is scarce.
pub const SMALL_BYTES: usize = 16 << 10;
/// Usual size in bytes of a piece. A call needs room for anything larger.
pub const LARGE_BYTES: usize = 64 << 10;
/// A connection that holds more than this part of the budget is heavy.
const HEAVY_DIVISOR: usize = 16;
/// A read of at most this part of the budget is [`Need::Modest`].
const MODEST_DIVISOR: usize = 64;

/// What a call needs room for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Need {
    /// Something that it can do without, such as a value that it can read again for each piece. No call waits for it.
    Optional,
    /// Something that it reads from the store.
    Read,
    /// The same, of at most [`CallMemory::modest_bytes`]. It need not wait behind larger things.
    Modest,
    /// Events that are in memory already. They go first, so that watchers that keep up stay synced.
    Live,
}

impl ClientMemory {
    /// The use of the budget up to which there is room: for slow and heavy connections, for what is optional, for reads, and for the rest.
    fn ceilings(&self) -> [usize; 4] {
        [8, 11, 14, 16].map(|sixteenths| self.responses_max / 16 * sixteenths)
    }

    /// The small pieces of many slow clients can fill the budget. They do not count against what a quick client would wait for.
    fn pieces(&self) -> usize {
        self.pieces.load(Ordering::Relaxed)
    }

    pub(super) fn count_responses(&self, bytes: isize) {
        let before = self.usage.responses.add(bytes);
        let after = before.saturating_add_signed(bytes);
        let is_passed = |ceiling: usize| after < ceiling && ceiling <= before;
        if (self.ceilings().into_iter()).any(|it| is_passed(it) || is_passed(it + self.pieces())) {
            self.large_room.notify_waiters();
        }
    }
}

impl CallMemory {
    fn used(&self) -> usize {
        self.connection.all.usage.responses.get()
    }

    fn is_heavy(&self) -> bool {
        self.connection.for_responses() > self.connection.all.responses_max / HEAVY_DIVISOR
    }

    fn is_preferred(&self) -> bool {
        !self.connection.is_slow.load(Ordering::Relaxed) && !self.is_heavy()
    }

    /// The bytes that are free for something large.
    fn large_room(&self, need: Need) -> usize {
        let [others, optional, read, all] = self.connection.all.ceilings();
        let (read, all) = (
            read + self.connection.all.pieces(),
            all + self.connection.all.pieces(),
        );
        let ceiling = match need {
            // A live event is shared with other watchers, so that a slow one adds little.
            Need::Live if !self.is_heavy() => all,
            _ if !self.is_preferred() => others,
            Need::Optional => optional,
            Need::Read => read,
            Need::Modest | Need::Live => all,
        };
        ceiling.saturating_sub(self.used())
    }

    /// The largest size in bytes of a [`Need::Modest`].
    pub fn modest_bytes(&self) -> usize {
        (self.connection.all.responses_max / MODEST_DIVISOR).max(LARGE_BYTES)
    }

    /// The need for reading this many bytes.
    pub fn need_to_read(&self, bytes: usize) -> Need {
        match bytes <= self.modest_bytes() {
            true => Need::Modest,
            false => Need::Read,
        }
    }

    /// Whether more than half of the budget is used.
    pub fn is_scarce(&self) -> bool {
        self.used() >= self.connection.all.responses_max / 2
    }

    /// Whether the call may hold something that is larger than [`LARGE_BYTES`].
    pub fn has_large_room(&self, need: Need) -> bool {
        self.large_room(need) > 0
    }

    /// The bytes that the call should read ahead of its client: a part of what is free, so that the next calls find room too.
    pub fn read_ahead_bytes(&self) -> usize {
        (self.large_room(Need::Optional) / HEAVY_DIVISOR).max(SMALL_BYTES)
    }

    /// The bytes that a list may keep to read its pairs in the order of the file. All lists together leave three quarters of the budget,
    /// so that they never make it scarce.
    pub fn list_bytes(&self) -> usize {
        let free = (self.connection.all.responses_max / 4).saturating_sub(self.used());
        match self.is_preferred() {
            true => (free / 4).min(self.read_ahead_bytes()),
            false => 0,
        }
    }

    /// `is_drained` tells whether the connection holds next to nothing.
    fn may_go_on(&self, is_drained: impl Fn() -> bool) -> bool {
        // A call need not wait for others of its connection that the client has paused, unless their pieces alone would make it heavy.
        let max = self.connection.all.responses_max;
        let pieces = || {
            (self.connection.holding_calls.load(Ordering::SeqCst)).saturating_mul(2 * SMALL_BYTES)
        };
        let has_spare_room = || self.used() < max && pieces() <= max / HEAVY_DIVISOR;
        !self.is_scarce()
            || (self.unsent.load(Ordering::SeqCst) < SMALL_BYTES
                && (is_drained() || has_spare_room()))
    }

    /// Whether the call may produce the next piece.
    pub fn has_room(&self) -> bool {
        self.may_go_on(|| self.connection.unsent.load(Ordering::SeqCst) < SMALL_BYTES)
    }

    /// Waits until the call may produce the next piece.
    pub async fn wait_for_room(&self) {
        self.wait_until(|| self.has_room()).await;
    }

    /// Waits until a call that keeps nothing may keep up to [`LARGE_BYTES`].
    pub async fn wait_to_keep(&self) {
        let is_drained = || self.connection.for_responses() < LARGE_BYTES;
        self.wait_until(|| self.may_go_on(is_drained)).await;
    }

    /// Waits until the call may hold something large. A call that keeps memory already does not wait, because it could wait for itself.
    pub async fn wait_for_large_room(&self, need: Need) {
        let all = &self.connection.all;
        let may = || self.has_large_room(need) || self.kept.load(Ordering::SeqCst) > 0;
        while !may() {
            let freed = all.large_room.notified();
            let has_room = || {
                let has_room = may();
                if !has_room && self.is_preferred() {
                    all.is_wanted.store(true, Ordering::Relaxed);
                }
                has_room
            };
            tokio::select! {
                () = freed => {}
                () = self.wait_until(has_room) => {}
            }
        }
    }

    /// Waits for a condition that is checked whenever the connection frees memory, and at each check for stalled clients. A waiting call
    /// holds nothing that others wait for, because it is not polled while its client does not read.
    async fn wait_until(&self, condition: impl Fn() -> bool) {
        while !condition() {
            let woken = self.connection.room.notified();
            self.connection.has_waiters.store(true, Ordering::SeqCst);
            if !condition() {
                woken.await;
            }
        }
    }

    /// Waits for the connection's next turn on the thread, whatever the state of the budget.
    pub async fn wait_for_thread(&self) {
        self.connection.turns.next().await;
    }
}
