//! Bounds the proposals that a member's clients have in raft, and chooses the connection whose proposal goes next.
//!
//! Raft is one queue for everybody, so a write waits for all bytes before it. A flood therefore waits here instead.
//! The order is self-clocked fair queueing: each proposal gets a tag, which is its connection's previous tag plus its
//! cost, and the lowest tag goes first.
//!
//! There are two windows. The wide one always applies. The narrow one applies under contention, to what a connection
//! has in raft beyond its allowance.

use std::collections::BTreeMap;
use std::time::Instant;

use super::constants::{
    ABANDONED_MAX, ALLOWANCE_BYTES, NARROW_MIN_BYTES, PERIOD, PROPOSAL_OVERHEAD_BYTES,
    WINDOW_BYTES, WINDOW_PROPOSALS, WRITER_MEMORY,
};
use super::contention::Contention;
use super::narrow_window::NarrowWindow;
use crate::memory::Budget;

/// Identifies a client connection among those that are open.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConnectionId(pub u64);

/// The sizes of a queue, as costs.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// The wide window.
    pub window: u64,
    /// The smallest narrow window.
    pub narrow_min: u64,
    /// What a connection may have in raft regardless of the narrow window.
    pub allowance: u64,
    /// What may wait. Beyond it, the proposals that would go last are refused.
    pub waiting_max: u64,
}

impl Limits {
    /// The limits of a member with this memory limit in bytes.
    pub fn for_memory(memory_limit: Option<u64>) -> Self {
        Limits {
            window: WINDOW_BYTES,
            narrow_min: NARROW_MIN_BYTES,
            allowance: ALLOWANCE_BYTES,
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
    connection: ConnectionId,
    cost: u64,
    is_beyond_allowance: bool,
    granted: Instant,
}

/// What became of the proposal of a [`Slot`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ending {
    /// It was applied.
    Applied,
    /// It never entered raft.
    Unused,
    /// Its caller has left, and it may still be in raft. It counts until a later proposal is applied, so that short
    /// deadlines are no way around the windows.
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
}

#[derive(Debug)]
struct Waiting<T> {
    connection: ConnectionId,
    cost: u64,
    caller: T,
}

#[derive(Debug)]
struct Writer {
    in_raft: u64,
    waiting: u64,
    /// Tag of its last waiting proposal.
    tag: u64,
    /// Highest demand in the current period, and in the last period that had any.
    peak: u64,
    last_peak: u64,
    active_at: Instant,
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
    beyond_allowances: u64,
    abandoned: Vec<Slot>,
    narrow: NarrowWindow,
    contention: Contention,
    period_start: Instant,
}

impl<T> FairQueue<T> {
    /// Creates an empty queue.
    pub fn new(limits: Limits, now: Instant) -> Self {
        FairQueue {
            limits,
            writers: BTreeMap::new(),
            waiting: BTreeMap::new(),
            waiting_cost: 0,
            clock: 0,
            arrivals: 0,
            slots: 0,
            in_raft: 0,
            beyond_allowances: 0,
            abandoned: Vec::new(),
            narrow: NarrowWindow::new(limits.narrow_min, limits.window),
            contention: Contention::default(),
            period_start: now,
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

    /// Compares the writers once in a period. `foreign_total` is the cost of all entries so far that did not come
    /// from this member's clients. Call it before [`FairQueue::arrive`].
    pub fn advance(&mut self, foreign_total: impl FnOnce() -> u64, now: Instant) {
        let age = |at: Instant| now.saturating_duration_since(at);
        if age(self.period_start) < PERIOD {
            return;
        }
        self.period_start = now;
        self.free_abandoned(|slot| age(slot.granted) >= ABANDONED_MAX);
        self.writers.retain(|_, writer| {
            let demand = writer.in_raft + writer.waiting;
            if writer.peak > 0 {
                writer.last_peak = std::mem::replace(&mut writer.peak, demand);
            }
            demand > 0 || age(writer.active_at) < WRITER_MEMORY
        });
        let peaks = self.writers.values().map(|writer| writer.last_peak);
        self.contention.end_period(peaks, foreign_total(), now);
    }

    /// Decides about a new proposal. `caller` is called if it has to wait.
    pub fn arrive(
        &mut self,
        connection: ConnectionId,
        cost: u64,
        now: Instant,
        caller: impl FnOnce() -> T,
    ) -> Arrival {
        let writer = self.writers.entry(connection).or_insert(Writer {
            in_raft: 0,
            waiting: 0,
            tag: 0,
            peak: 0,
            last_peak: 0,
            active_at: now,
        });
        writer.active_at = now;
        writer.peak = writer.peak.max(writer.in_raft + writer.waiting + cost);
        self.contention.note_demand(writer.peak);
        let is_beyond = writer.in_raft + cost > self.limits.allowance;
        let is_first = writer.waiting == 0;
        let previous = if is_first { 0 } else { writer.tag };
        let may_overtake = is_first && !is_beyond;
        if (self.waiting.is_empty() || may_overtake) && self.has_room(cost, is_beyond) {
            return Arrival::Granted(self.grant(connection, cost, is_beyond, now));
        }
        self.arrivals += 1;
        let place = Place(previous.max(self.clock) + cost, self.arrivals);
        let writer = self.writer(connection);
        writer.tag = place.0;
        writer.waiting += cost;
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
        let (&place, first) = self.waiting.first_key_value()?;
        let (connection, cost) = (first.connection, first.cost);
        let is_beyond = self.writer(connection).in_raft + cost > self.limits.allowance;
        if self.has_room(cost, is_beyond) {
            self.clock = self.clock.max(place.0);
            let caller = self.take(place)?.caller;
            return Some((caller, Some(self.grant(connection, cost, is_beyond, now))));
        }
        if self.waiting_cost <= self.limits.waiting_max {
            return None;
        }
        let last = *self.waiting.last_key_value()?.0;
        Some((self.cancel(last)?, None))
    }

    /// Removes a waiting proposal. Returns `None` if its wait is already over.
    pub fn cancel(&mut self, place: Place) -> Option<T> {
        let waiting = self.take(place)?;
        // The connection is not charged for it.
        let writer = self.writer(waiting.connection);
        writer.tag = writer.tag.saturating_sub(waiting.cost);
        Some(waiting.caller)
    }

    /// Returns a slot.
    pub fn release(&mut self, slot: Slot, ending: Ending, now: Instant) {
        match ending {
            Ending::Abandoned => return self.abandoned.push(slot),
            Ending::Unused => {}
            Ending::Applied => {
                let is_limiting = !self.waiting.is_empty() && self.contention.exists();
                if is_limiting && slot.is_beyond_allowance {
                    self.narrow.answered(slot.cost, slot.granted, now);
                }
                self.contention.note_answer(slot.cost);
                self.free_abandoned(|earlier| earlier.granted <= slot.granted);
            }
        }
        self.free(&slot);
    }

    /// One proposal may exceed a window, so that a proposal of any size gets its turn. An idle queue always has room:
    /// only an applied proposal shows that the abandoned ones have left raft.
    fn has_room(&self, cost: u64, is_beyond_allowance: bool) -> bool {
        let is_full = self.in_raft >= self.limits.window || self.slots >= WINDOW_PROPOSALS;
        let is_narrowed = is_beyond_allowance
            && self.beyond_allowances > 0
            && self.beyond_allowances + cost > self.narrow.bytes()
            && self.contention.exists();
        !(is_full || is_narrowed) || self.is_idle()
    }

    fn grant(
        &mut self,
        connection: ConnectionId,
        cost: u64,
        is_beyond_allowance: bool,
        now: Instant,
    ) -> Slot {
        self.writer(connection).in_raft += cost;
        self.slots += 1;
        self.in_raft += cost;
        self.beyond_allowances += if is_beyond_allowance { cost } else { 0 };
        Slot {
            connection,
            cost,
            is_beyond_allowance,
            granted: now,
        }
    }

    fn free(&mut self, slot: &Slot) {
        self.writer(slot.connection).in_raft -= slot.cost;
        self.slots -= 1;
        self.in_raft -= slot.cost;
        if slot.is_beyond_allowance {
            self.beyond_allowances -= slot.cost;
        }
    }

    fn free_abandoned(&mut self, has_left: impl Fn(&Slot) -> bool) {
        if self.abandoned.is_empty() {
            return;
        }
        let left = self.abandoned.extract_if(.., |slot| has_left(slot));
        for slot in left.collect::<Vec<_>>() {
            self.free(&slot);
        }
    }

    fn take(&mut self, place: Place) -> Option<Waiting<T>> {
        let waiting = self.waiting.remove(&place)?;
        self.writer(waiting.connection).waiting -= waiting.cost;
        self.waiting_cost -= waiting.cost;
        Some(waiting)
    }

    fn writer(&mut self, connection: ConnectionId) -> &mut Writer {
        let writer = self.writers.get_mut(&connection);
        writer.unwrap_or_else(|| unreachable!("a writer is kept while it has proposals"))
    }
}
