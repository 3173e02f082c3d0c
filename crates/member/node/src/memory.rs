//! The memory budget: one table that divides the memory limit between everything that holds bytes.
//!
//! No other module derives a size from the limit. The key index, connections and watchers have no share, because the member cannot
//! drop them. They live in what the shares leave.

use std::sync::atomic::{AtomicIsize, Ordering};

/// A holder of memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Share {
    /// Pages of the database file.
    PageCache,
    /// Log entries that are kept for slow followers.
    Log,
    /// Log entries that are kept during a transfer of the database. They exist only then.
    Transfer,
    /// Changes that are not committed to the database file, and the pages of their commit.
    Changes,
    /// Events that are queued for watch streams.
    WatchQueues,
    /// Responses that wait to be sent, and what calls keep to produce them.
    Responses,
    /// Requests, from their first byte until they are answered.
    Requests,
}

/// The limit is divided into this many parts.
const PARTS: u64 = 64;

/// Each share with its name in metrics, its parts of the limit, and the size in bytes beyond which more is of no use.
const TABLE: [(Share, &str, u64, u64); 7] = [
    (Share::PageCache, "page_cache", 4, 32 << 20),
    (Share::Log, "log", 4, 64 << 20),
    // The maximum is what 100,000 nodes write in two and a half minutes.
    (Share::Transfer, "transfer", 10, 8 << 30),
    (Share::Changes, "changes", 4, 128 << 20),
    (Share::WatchQueues, "watch_queues", 4, 256 << 20),
    (Share::Responses, "responses", 8, 1 << 30),
    (Share::Requests, "requests", 18, u64::MAX),
];

/// Parts of the limit that no share gets.
const UNSHARED_PARTS: u64 = 12;

const _: () = {
    let (mut row, mut sum) = (0, UNSHARED_PARTS);
    while row < TABLE.len() {
        assert!(TABLE[row].0 as usize == row);
        sum += TABLE[row].2;
        row += 1;
    }
    assert!(sum == PARTS, "the shares and the rest are the whole limit");
};

/// A smaller limit counts as this one, in which the smallest share is a megabyte.
const LIMIT_MIN_BYTES: u64 = 16 << 20;

impl Share {
    /// All shares.
    pub fn all() -> impl Iterator<Item = Share> {
        TABLE.iter().map(|row| row.0)
    }

    /// Its name in metrics.
    pub fn name(self) -> &'static str {
        TABLE[self as usize].1
    }
}

/// The sizes of the shares under one memory limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Budget {
    limit: Option<u64>,
}

impl Budget {
    /// Divides a memory limit in bytes. Without one, each share has its maximum.
    pub fn of(limit: Option<u64>) -> Self {
        Budget { limit }
    }

    /// The size of a share in bytes.
    pub fn bytes(self, share: Share) -> usize {
        let (_, _, parts, max) = TABLE[share as usize];
        let limit = self.limit.unwrap_or(u64::MAX).max(LIMIT_MIN_BYTES);
        usize::try_from((limit / PARTS * parts).min(max)).unwrap_or(usize::MAX)
    }

    /// Changes that are not committed to the database file; from this size on the apply stage waits. A commit copies them into pages.
    pub fn buffer_bytes(self) -> usize {
        self.bytes(Share::Changes) / 2
    }

    /// What one transaction may take beyond its message: for its operations, or for the values that it keeps with `ignore_value`.
    pub(crate) fn transaction_bytes(self) -> usize {
        self.bytes(Share::Requests) / 2
    }

    /// Changes in one commit. The buffer fills with the next ones meanwhile, and larger commits gain nothing.
    pub fn batch_bytes(self) -> usize {
        (self.buffer_bytes() / 2).min(8 << 20)
    }

    /// Size of the log in memory while a member receives the database.
    pub fn catch_up_bytes(self) -> usize {
        self.bytes(Share::Log) + self.bytes(Share::Transfer)
    }

    /// Compacted pairs that responses need while the disk has no room for them. They live in what the shares leave.
    pub fn held_bytes(self) -> usize {
        self.bytes(Share::Responses) / 2
    }

    /// The most that a member's clients may have in raft. Under a small limit, the share of requests bounds that instead.
    pub fn window_bytes(self) -> u64 {
        (self.bytes(Share::Log) as u64 / 2).max(16 << 20)
    }

    /// Writes that wait for their turn, and likewise those that wait for a rate. Neither kind can take the whole share of requests.
    pub fn waiting_bytes(self) -> u64 {
        self.bytes(Share::Requests) as u64 / 2
    }
}

/// Bytes in use, for a holder that cannot be asked. Threads may add and subtract in any order.
#[derive(Debug, Default)]
pub struct Used(AtomicIsize);

impl Used {
    /// The bytes in use.
    pub fn get(&self) -> usize {
        self.0.load(Ordering::SeqCst).max(0).cast_unsigned()
    }

    /// Replaces the number, for a holder that has one thread.
    pub fn set(&self, bytes: usize) {
        self.0.store(bytes.cast_signed(), Ordering::Relaxed);
    }

    /// Adds bytes, or subtracts them if `bytes` is negative. Returns the number before.
    pub fn add(&self, bytes: isize) -> usize {
        self.0
            .fetch_add(bytes, Ordering::SeqCst)
            .max(0)
            .cast_unsigned()
    }
}

/// The bytes that the raft stage and the serving threads hold.
#[derive(Debug, Default)]
pub struct Usage {
    /// The log in memory, with what a transfer keeps.
    pub log: Used,
    /// [`Share::Responses`].
    pub responses: Used,
    /// [`Share::Requests`].
    pub requests: Used,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shares_leave_a_part_of_every_limit() {
        for limit in [16_u64 << 20, 128 << 20, 256 << 20, 2 << 30, 1 << 40] {
            let budget = Budget::of(Some(limit));
            let sum: usize = Share::all().map(|share| budget.bytes(share)).sum();
            assert!(sum as u64 <= limit / 16 * 13, "{sum} of {limit}");
        }
        assert_eq!(Budget::of(None).bytes(Share::PageCache), 32 << 20);
        assert_eq!(Budget::of(Some(1)).bytes(Share::Log), 1 << 20);
    }
}
