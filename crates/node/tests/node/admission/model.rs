//! The queues of three members before a model of raft, in simulated time: a device that takes the writes one by one and syncs
//! them in batches, and then a link.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use ferrite_node::admission::queue::{Arrival, ConnectionId, Ending, FairQueue, Sizes, Slot, cost};

/// The cost that the device writes in a millisecond.
pub const BYTES_PER_MS: u64 = 50_000;
pub const RUN_MS: u64 = 40_000;
/// With these sizes no write waits.
pub const UNLIMITED: Sizes = Sizes {
    window_min: 1 << 50,
    window_max: 1 << 50,
    light: 1 << 50,
    waiting_max: 1 << 50,
};

/// The clients of one connection.
#[derive(Clone, Copy)]
pub struct Clients {
    pub member: usize,
    pub bytes: usize,
    pub timeout_ms: Option<u64>,
    /// Each of these sends its next write when it has the answer.
    pub waiting_callers: usize,
    /// The writes that are sent in a millisecond, whatever the answers.
    pub arrivals: fn(u64) -> usize,
}

/// What one connection has seen, in milliseconds.
#[derive(Clone, Default)]
pub struct Seen {
    /// When each answered write was sent, and its latency.
    pub answers: Vec<(u64, u64)>,
    /// When each refusal came.
    pub refusals: Vec<u64>,
}

impl Seen {
    /// A percentile of the latencies of the writes from this time on.
    pub fn latency(&self, percent: usize, from_ms: u64) -> u64 {
        let mut all = Vec::from_iter(
            self.answers
                .iter()
                .filter(|it| it.0 >= from_ms)
                .map(|it| it.1),
        );
        all.sort_unstable();
        all[(all.len() - 1) * percent / 100]
    }
}

/// A connection, and when it sent the write.
type Write = (usize, u64);

/// `delays` returns the time of a sync and of a round trip at each millisecond.
pub fn run(sizes: Sizes, delays: impl Fn(u64) -> (u64, u64), connections: &[Clients]) -> Vec<Seen> {
    let start = Instant::now();
    let mut queues = [0, 3, 7]
        .map(|skew| FairQueue::<Write>::new(sizes, start, Duration::from_millis(1_000_000 + skew)));
    let (mut unsynced, mut device_free) = (VecDeque::<(Write, Slot)>::new(), 0);
    // The cost that the device has written of those writes.
    let mut written = 0;
    let mut on_link = VecDeque::<(u64, Write, Slot)>::new();
    let mut seen = vec![Seen::default(); connections.len()];
    let mut ready = Vec::from_iter(connections.iter().map(|it| it.waiting_callers));
    for ms in 0..RUN_MS {
        let now = start + Duration::from_millis(ms);
        for (at, clients) in connections.iter().enumerate() {
            let deadline = clients.timeout_ms.map(|it| now + Duration::from_millis(it));
            for _ in 0..std::mem::take(&mut ready[at]).min(clients.waiting_callers)
                + (clients.arrivals)(ms)
            {
                match queues[clients.member].arrive(
                    ConnectionId(at as u64),
                    cost(clients.bytes),
                    now,
                    deadline,
                    || (at, ms),
                ) {
                    Arrival::Granted(slot) => unsynced.push_back(((at, ms), slot)),
                    Arrival::Refused => seen[at].refusals.push(ms),
                    Arrival::Waiting(_) => {}
                }
            }
        }
        for queue in &mut queues {
            while let Some((write, slot)) = queue.next_turn(now) {
                match slot {
                    Some(slot) => unsynced.push_back((write, slot)),
                    None => seen[write.0].refusals.push(ms),
                }
            }
        }
        written += BYTES_PER_MS;
        let (is_free, (sync, round_trip)) = (ms >= device_free, delays(ms));
        while is_free
            && let Some(((at, _), _)) = unsynced.front()
            && let Some(rest) = written.checked_sub(cost(connections[*at].bytes))
        {
            (written, device_free) = (rest, ms + sync);
            on_link.extend(
                unsynced
                    .pop_front()
                    .map(|(write, slot)| (device_free + round_trip, write, slot)),
            );
        }
        if unsynced.is_empty() {
            written = 0;
        }
        let arrived = on_link.iter().take_while(|it| it.0 <= ms).count();
        for (_, (at, sent), slot) in on_link.drain(..arrived) {
            queues[connections[at].member].release(slot, Ending::Applied, now);
            seen[at].answers.push((sent, ms - sent));
            ready[at] += 1;
        }
    }
    seen
}
