//! Bounds the memory of large writes, from their first byte until they are answered.
//!
//! A request that is still arriving cannot be made to wait. Its unread bytes would fill the flow-control window that
//! it shares with the requests that are being read, and none of them would complete. So a request beyond the bound is
//! refused. Without a memory limit there is no bound.

use std::collections::BTreeMap;

use ferrite_node::pacing::fair_queue::{ConnectionId, Limits};
use parking_lot::Mutex;

/// Smaller requests are not counted, so that a flood of large ones never gets them refused.
const COUNTED_MIN_BYTES: u64 = 32 << 10;

/// The large writes of all connections.
pub struct RequestMemory {
    /// Bytes from which a connection gets no further large write: what may be in raft, and what may wait for it. Half
    /// as much again is kept for connections that have none.
    limit: u64,
    held: Mutex<Held>,
}

#[derive(Default)]
struct Held {
    total: u64,
    requests: BTreeMap<ConnectionId, usize>,
}

/// The memory of one request. It is returned when this is dropped.
pub struct RequestShare<'a> {
    memory: &'a RequestMemory,
    connection: ConnectionId,
    bytes: u64,
}

/// The large writes in progress take all their memory.
#[derive(Debug)]
pub struct Exhausted;

impl RequestMemory {
    /// Creates the bound of a member with this memory limit in bytes.
    pub fn new(memory_limit: Option<u64>) -> Self {
        let limits = Limits::for_memory(memory_limit);
        RequestMemory {
            limit: limits.waiting_max.saturating_add(limits.window),
            held: Mutex::default(),
        }
    }

    /// Counts a request that announces this many bytes, if it is large.
    ///
    /// # Errors
    /// [`Exhausted`].
    pub fn reserve(
        &self,
        connection: ConnectionId,
        bytes: u64,
    ) -> Result<Option<RequestShare<'_>>, Exhausted> {
        if bytes < COUNTED_MIN_BYTES {
            return Ok(None);
        }
        let mut held = self.held.lock();
        let limit = match held.requests.contains_key(&connection) {
            true => self.limit,
            false => self.limit.saturating_add(self.limit / 2),
        };
        if held.total >= limit {
            return Err(Exhausted);
        }
        held.total += bytes;
        *held.requests.entry(connection).or_default() += 1;
        Ok(Some(RequestShare {
            memory: self,
            connection,
            bytes,
        }))
    }
}

impl Drop for RequestShare<'_> {
    fn drop(&mut self) {
        let mut held = self.memory.held.lock();
        held.total -= self.bytes;
        match held.requests.get_mut(&self.connection) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(held.requests.remove(&self.connection)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_leaves_room_for_other_connections_and_small_requests() {
        let memory = RequestMemory::new(Some(64 << 20));
        let reserve = |connection| memory.reserve(ConnectionId(connection), 1 << 20).ok();
        let flood: Vec<_> = (0..100).filter_map(|_| reserve(0)).collect();
        let others: Vec<_> = (1..100).filter_map(reserve).collect();
        assert_eq!((flood.len(), others.len()), (32, 16));
        assert!(memory.reserve(ConnectionId(0), 20_000).is_ok());
        drop((flood, others));
        assert_eq!(memory.held.lock().total, 0);
        assert!(memory.held.lock().requests.is_empty());
    }
}
