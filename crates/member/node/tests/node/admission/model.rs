//! The queues of three members before a model of raft, in simulated time: a device that takes the writes one by one and syncs
//! them in batches, and then a link.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use ferrite_node::admission::queue::{
    Arrival, ConnectionId, Ending, FairQueue, Place, Sizes, Slot, cost,
};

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
    /// Set if these share the connection of the clients at that position.
    pub shares: Option<usize>,
    pub bytes: usize,
    pub timeout_ms: Option<u64>,
    /// Each of these sends its next write when it has the answer or a refusal.
    pub waiting_callers: usize,
    /// The writes that are sent in a millisecond, whatever the answers.
    pub arrivals: fn(u64) -> usize,
}

/// What one connection has seen, in milliseconds.
#[derive(Clone, Default)]
pub struct Seen {
    /// When each answered write was sent, and its latency.
    pub answers: Vec<(u64, u64)>,
    /// When each refusal or timeout came.
    pub failures: Vec<u64>,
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

/// The deadline of a write, its connection, when it was sent, and its number in that millisecond.
type Write = (u64, usize, u64, usize);

enum Call {
    Waiting(Place),
    InRaft(Slot),
}

#[derive(Default)]
struct Raft {
    /// With their costs.
    unsynced: VecDeque<(Write, u64)>,
    /// The cost that the device has written of them.
    written: u64,
    sync_ends: u64,
    /// With their times of arrival.
    on_link: VecDeque<(Write, u64)>,
}

impl Raft {
    /// Runs for a millisecond, and returns the applied writes.
    fn step(&mut self, ms: u64, (sync, round_trip): (u64, u64)) -> Vec<Write> {
        self.written += BYTES_PER_MS;
        let is_free = ms >= self.sync_ends;
        while let Some(&(write, cost)) = self
            .unsynced
            .front()
            .filter(|it| is_free && it.1 <= self.written)
        {
            self.unsynced.pop_front();
            (self.written, self.sync_ends) = (self.written - cost, ms + sync);
            self.on_link.push_back((write, self.sync_ends + round_trip));
        }
        if self.unsynced.is_empty() {
            self.written = 0;
        }
        let arrived = self.on_link.iter().take_while(|it| it.1 <= ms).count();
        self.on_link.drain(..arrived).map(|it| it.0).collect()
    }
}

/// `delays` returns the time of a sync and of a round trip at each millisecond.
pub fn run(sizes: Sizes, delays: impl Fn(u64) -> (u64, u64), connections: &[Clients]) -> Vec<Seen> {
    let start = Instant::now();
    let mut queues =
        [0, 3, 7].map(|skew| FairQueue::new(sizes, start, Duration::from_millis(1_000_000 + skew)));
    let (mut raft, mut calls) = (Raft::default(), BTreeMap::<Write, Call>::new());
    let mut seen = vec![Seen::default(); connections.len()];
    let mut ready = Vec::from_iter(connections.iter().map(|it| it.waiting_callers));
    for ms in 0..RUN_MS {
        let (now, mut turns) = (start + Duration::from_millis(ms), Vec::new());
        for (at, clients) in connections.iter().enumerate() {
            let deadline = clients.timeout_ms.map(|it| now + Duration::from_millis(it));
            let count = std::mem::take(&mut ready[at]).min(clients.waiting_callers);
            let (id, cost) = (
                ConnectionId(clients.shares.unwrap_or(at) as u64),
                cost(clients.bytes),
            );
            for number in 0..count + (clients.arrivals)(ms) {
                let write = (ms + clients.timeout_ms.unwrap_or(RUN_MS), at, ms, number);
                match queues[clients.member].arrive(id, cost, now, deadline, || write) {
                    Arrival::Granted(slot) => turns.push((write, Some(slot))),
                    Arrival::Refused => turns.push((write, None)),
                    Arrival::Waiting(place) => calls.extend([(write, Call::Waiting(place))]),
                }
            }
        }
        for queue in &mut queues {
            turns.extend(std::iter::from_fn(|| queue.next_turn(now)));
        }
        for (write, slot) in turns {
            if let Some(slot) = slot {
                calls.insert(write, Call::InRaft(slot));
                raft.unsynced
                    .push_back((write, cost(connections[write.1].bytes)));
            } else {
                calls.remove(&write);
                seen[write.1].failures.push(ms);
                ready[write.1] += 1;
            }
        }
        for write @ (_, at, sent, _) in raft.step(ms, delays(ms)) {
            if let Some(Call::InRaft(slot)) = calls.remove(&write) {
                queues[connections[at].member].release(slot, Ending::Applied, now);
                seen[at].answers.push((sent, ms - sent));
                ready[at] += 1;
            }
        }
        while let Some(expired) = calls.first_entry().filter(|it| it.key().0 <= ms) {
            let ((_, at, ..), call) = expired.remove_entry();
            let queue = &mut queues[connections[at].member];
            match call {
                Call::Waiting(place) => assert!(queue.cancel(place).is_some()),
                Call::InRaft(slot) => queue.release(slot, Ending::Abandoned, now),
            }
            seen[at].failures.push(ms);
        }
    }
    seen
}
