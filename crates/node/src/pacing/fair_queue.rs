//! Bounds the proposals that a member's clients have in raft, and chooses the connection whose proposal goes next.
//!
//! Raft is one queue for everybody, so a write waits for all bytes before it. A flood therefore waits here instead.
//! The order is self-clocked fair queueing: each proposal gets a tag, which is its connection's previous tag plus its
//! cost, and the lowest tag goes first.
//!
//! The window does not depend on who else writes. A smaller one would shorten the wait of a light writer, but only by taking
//! throughput from the others: most of it if the quorum is far away.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::time::{Duration, Instant};

use super::backlog::Backlog;
use super::constants::{ABANDONED_MAX, PROPOSAL_OVERHEAD_BYTES, WINDOW_BYTES, WINDOW_PROPOSALS};
use crate::memory::Budget;

/// Identifies a client connection among those that are open.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConnectionId(pub u64);

/// The sizes of a queue, as costs.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// What may be in raft.
    pub window: u64,
    /// What may wait. Beyond it, the proposals that would go last are refused.
    pub waiting_max: u64,
}

impl Limits {
    /// The limits of a member with this memory limit in bytes.
    pub fn for_memory(memory_limit: Option<u64>) -> Self {
        Limits {
            window: WINDOW_BYTES,
            waiting_max: Budget::of(memory_limit).waiting_bytes(),
        }
    }
}

/// Returns the cost of a proposal with this many bytes.
pub fn cost(bytes: usize) -> u64 {
    bytes as u64 + PROPOSAL_OVERHEAD_BYTES
}

/// The right of one proposal to be in raft. It must be returned with [`FairQueue::release`].
#[derive(Debug)]
pub struct Slot {
    cost: u64,
    granted: Instant,
}

impl Slot {
    /// When the proposal got it.
    pub fn granted(&self) -> Instant {
        self.granted
    }
}

/// Whether a proposal that has waited for most of its time would be applied after its deadline. In a queue that stays full, each
/// proposal gets its turn just before its deadline, so that none would be answered. Commits vary, so their time counts twice.
pub fn is_too_late(waited: Duration, left: Duration, commit_time: Duration) -> bool {
    left <= waited.min(2 * commit_time)
}

/// What became of the proposal of a [`Slot`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ending {
    /// It was applied.
    Applied,
    /// It never entered raft.
    Unused,
    /// Its caller has left, and it may still be in raft. It counts until a later proposal is applied, so that short
    /// deadlines are no way around the window.
    Abandoned,
}

/// The place of a waiting proposal: its tag, and its number of arrival.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place(u64, u64);

/// The decision about a new proposal.
#[derive(Debug)]
pub enum Arrival {
    /// It may enter raft now.
    Granted(Slot),
    /// It waits until [`FairQueue::next_turn`] returns it.
    Waiting(Place),
    /// It would wait too long.
    Refused,
}

#[derive(Debug)]
struct Waiting<T> {
    connection: ConnectionId,
    cost: u64,
    caller: T,
}

/// A connection with proposals that wait.
#[derive(Debug, Default)]
struct Writer {
    backlog: Backlog,
    /// Tag of the last proposal.
    tag: u64,
}

/// The proposals of a member's clients. `T` stands for a caller that waits.
#[derive(Debug)]
pub struct FairQueue<T> {
    limits: Limits,
    writers: BTreeMap<ConnectionId, Writer>,
    waiting: BTreeMap<Place, Waiting<T>>,
    waiting_cost: u64,
    /// Tag of the last proposal that left the queue.
    clock: u64,
    arrivals: u64,
    /// Number and cost of all slots, including the abandoned ones.
    slots: usize,
    in_raft: u64,
    abandoned: Vec<Slot>,
}

impl<T> FairQueue<T> {
    /// Creates an empty queue.
    pub fn new(limits: Limits) -> Self {
        FairQueue {
            limits,
            writers: BTreeMap::new(),
            waiting: BTreeMap::new(),
            waiting_cost: 0,
            clock: 0,
            arrivals: 0,
            slots: 0,
            in_raft: 0,
            abandoned: Vec::new(),
        }
    }

    /// Cost of the proposals in raft.
    pub fn in_raft(&self) -> u64 {
        self.in_raft
    }

    /// Cost of the proposals that wait.
    pub fn waiting(&self) -> u64 {
        self.waiting_cost
    }

    /// Whether every slot was returned. Nothing may wait then.
    pub fn is_idle(&self) -> bool {
        self.slots == self.abandoned.len()
    }

    /// Decides about a new proposal. `caller` is called if it has to wait.
    pub fn arrive(
        &mut self,
        connection: ConnectionId,
        cost: u64,
        now: Instant,
        deadline: Option<Instant>,
        caller: impl FnOnce() -> T,
    ) -> Arrival {
        let is_old = |slot: &Slot| now.saturating_duration_since(slot.granted) >= ABANDONED_MAX;
        if self.abandoned.first().is_some_and(is_old) {
            self.free_abandoned(is_old);
        }
        if self.waiting.is_empty() && self.has_room() {
            return Arrival::Granted(self.grant(cost, now));
        }
        self.arrivals += 1;
        let writer = self.writers.entry(connection).or_default();
        if !writer.backlog.try_enter(now, deadline) {
            return Arrival::Refused;
        }
        let place = Place(writer.tag.max(self.clock) + cost, self.arrivals);
        writer.tag = place.0;
        self.waiting_cost += cost;
        let waiting = Waiting {
            connection,
            cost,
            caller: caller(),
        };
        self.waiting.insert(place, waiting);
        Arrival::Waiting(place)
    }

    /// Returns the next caller whose wait is over: with a slot, or without one if too much waits. Call it after each
    /// change, until it returns `None`.
    pub fn next_turn(&mut self, now: Instant) -> Option<(T, Option<Slot>)> {
        let first = *self.waiting.first_key_value()?.0;
        if self.has_room() {
            self.clock = self.clock.max(first.0);
            let waiting = self.take(first, true)?;
            return Some((waiting.caller, Some(self.grant(waiting.cost, now))));
        }
        if self.waiting_cost <= self.limits.waiting_max {
            return None;
        }
        let last = *self.waiting.last_key_value()?.0;
        Some((self.cancel(last)?, None))
    }

    /// Removes a waiting proposal. Returns `None` if its wait is already over.
    pub fn cancel(&mut self, place: Place) -> Option<T> {
        let waiting = self.take(place, false)?;
        // The connection is not charged for it.
        if let Some(writer) = self.writers.get_mut(&waiting.connection) {
            writer.tag = writer.tag.saturating_sub(waiting.cost);
        }
        Some(waiting.caller)
    }

    /// Returns a slot.
    pub fn release(&mut self, slot: Slot, ending: Ending) {
        match ending {
            Ending::Abandoned => return self.abandoned.push(slot),
            Ending::Unused => {}
            Ending::Applied => self.free_abandoned(|earlier| earlier.granted <= slot.granted),
        }
        self.slots -= 1;
        self.in_raft -= slot.cost;
    }

    /// One proposal may exceed the window, so that a proposal of any size gets its turn. An idle queue always has room:
    /// only an applied proposal shows that the abandoned ones have left raft.
    fn has_room(&self) -> bool {
        (self.in_raft < self.limits.window && self.slots < WINDOW_PROPOSALS) || self.is_idle()
    }

    fn grant(&mut self, cost: u64, granted: Instant) -> Slot {
        self.slots += 1;
        self.in_raft += cost;
        Slot { cost, granted }
    }

    fn free_abandoned(&mut self, has_left: impl Fn(&Slot) -> bool) {
        for slot in self.abandoned.extract_if(.., |slot| has_left(slot)) {
            self.slots -= 1;
            self.in_raft -= slot.cost;
        }
    }

    fn take(&mut self, place: Place, is_served: bool) -> Option<Waiting<T>> {
        let waiting = self.waiting.remove(&place)?;
        self.waiting_cost -= waiting.cost;
        if let Entry::Occupied(mut writer) = self.writers.entry(waiting.connection) {
            writer.get_mut().backlog.leave(is_served);
            if writer.get().backlog.is_empty() {
                writer.remove();
            }
        }
        Some(waiting)
    }
}
