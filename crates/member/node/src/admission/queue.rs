//! The writes that wait for room in the [`Window`], and the choice of the connection whose write goes next.
//!
//! Raft is one queue for everybody, so a write waits for all bytes before it. A flood therefore waits here instead. The order is
//! self-clocked fair queueing: a connection's tag is the cost that it has had plus that of its next write, and the lowest tag goes first.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use super::overload::Overload;
use super::window::{Sample, Window};
use crate::memory::Budget;
use crate::pacing::constants::{
    LIGHT_BYTES, OVERLOAD_PERIOD, PROPOSAL_OVERHEAD_BYTES, ROUND_BYTES_MAX, WINDOW_MIN_BYTES,
    WINDOW_MIN_BYTES_PER_SECOND, WINDOW_PROPOSALS,
};

/// Identifies a client connection among those that are open.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConnectionId(pub u64);

/// The sizes of a queue, as costs.
#[derive(Debug, Clone, Copy)]
pub struct Sizes {
    /// The smallest window.
    pub window_min: u64,
    /// The largest window.
    pub window_max: u64,
    /// What light writers share beside the window.
    pub light: u64,
    /// What may wait. Beyond it, the connection with the longest queue loses its newest write.
    pub waiting_max: u64,
}

impl Sizes {
    /// The sizes for a member with this memory limit in bytes.
    pub fn for_memory(memory_limit: Option<u64>) -> Self {
        let budget = Budget::of(memory_limit);
        Sizes {
            window_min: WINDOW_MIN_BYTES,
            window_max: budget.window_bytes(),
            light: LIGHT_BYTES,
            waiting_max: budget.waiting_bytes(),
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
    number: u64,
    connection: ConnectionId,
    sample: Sample,
}

/// What became of the proposal of a [`Slot`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ending {
    /// It was applied. All earlier ones are applied too, or lost.
    Applied,
    /// It never entered raft.
    Unused,
    /// Its caller has left, and it may still be in raft. It counts until a later proposal is applied, so that short
    /// deadlines are no way around the window.
    Abandoned,
}

/// The place of a waiting proposal: its connection and its number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Place(ConnectionId, u64);

/// The decision about a new proposal.
#[derive(Debug)]
pub enum Arrival {
    /// It may enter raft.
    Granted(Slot),
    /// It waits until [`FairQueue::next_turn`] returns it.
    Waiting(Place),
    /// Its connection is overloaded.
    Refused,
}

#[derive(Debug)]
struct Waiting<T> {
    cost: u64,
    /// What its turn costs the connection.
    charge: u64,
    arrived: Instant,
    timeout: Option<Duration>,
    caller: T,
}

#[derive(Debug)]
struct InRaft {
    granted: Instant,
    number: u64,
    connection: ConnectionId,
    cost: u64,
    /// The same, or 0 for that of a light writer.
    window_cost: u64,
}

/// A connection that has written lately.
#[derive(Debug)]
struct Writer<T> {
    /// By their numbers.
    waiting: BTreeMap<u64, Waiting<T>>,
    waiting_cost: u64,
    in_raft: u64,
    /// The queue's clock when the connection began to wait, plus the cost of its turns since then.
    served: u64,
    overload: Overload,
    /// Its last proposal was not answered, so its newest goes next. In their order, all might get their turn just before their deadline.
    has_missed: bool,
}

impl<T> Writer<T> {
    fn next(&self) -> Option<(&u64, &Waiting<T>)> {
        match self.has_missed {
            true => self.waiting.last_key_value(),
            false => self.waiting.first_key_value(),
        }
    }

    fn tag(&self) -> Option<u64> {
        Some(self.served + self.waiting.first_key_value()?.1.charge)
    }
}

/// The proposals of a member's clients. `T` stands for a caller that waits.
#[derive(Debug)]
pub struct FairQueue<T> {
    sizes: Sizes,
    window: Window,
    writers: BTreeMap<ConnectionId, Writer<T>>,
    /// The number of those with proposals in raft.
    writers_in_raft: u64,
    /// When the idle ones were last removed.
    swept: Instant,
    /// The connections that wait, by their tag and by the cost of their queue.
    by_tag: BTreeSet<(u64, ConnectionId)>,
    by_length: BTreeSet<(u64, ConnectionId)>,
    waiting_cost: u64,
    /// The highest tag that has had its turn.
    clock: u64,
    /// The last number of a place or a slot.
    number: u64,
    in_raft: VecDeque<InRaft>,
    window_cost: u64,
    /// Slots that were not returned.
    open_slots: usize,
}

impl<T> FairQueue<T> {
    /// Creates an empty queue. `unix_time` is the time since 1970.
    pub fn new(sizes: Sizes, now: Instant, unix_time: Duration) -> Self {
        FairQueue {
            sizes,
            window: Window::new(sizes.window_min, sizes.window_max, now, unix_time),
            writers: BTreeMap::new(),
            writers_in_raft: 0,
            swept: now,
            by_tag: BTreeSet::new(),
            by_length: BTreeSet::new(),
            waiting_cost: 0,
            clock: 0,
            number: 0,
            in_raft: VecDeque::new(),
            window_cost: 0,
            open_slots: 0,
        }
    }

    /// Cost of the proposals in raft.
    pub fn in_raft(&self) -> u64 {
        self.in_raft.iter().map(|it| it.cost).sum()
    }

    /// Cost of the proposals that wait.
    pub fn waiting(&self) -> u64 {
        self.waiting_cost
    }

    /// Whether [`FairQueue::arrive`] would refuse a proposal with this timeout. The caller then need not decode the request.
    pub fn refuses(&mut self, connection: ConnectionId, timeout: Duration) -> bool {
        let writer = self.writers.get_mut(&connection);
        writer.is_some_and(|it| it.overload.refuses_arrival(it.waiting_cost, timeout))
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
        if now - self.swept > OVERLOAD_PERIOD {
            self.swept = now;
            (self.writers)
                .retain(|_, it| it.in_raft + it.waiting_cost > 0 || !it.overload.is_outdated(now));
        }
        if deadline.is_some_and(|it| self.refuses(connection, it - now)) {
            return Arrival::Refused;
        }
        let writer = self.writers.entry(connection).or_insert_with(|| Writer {
            waiting: BTreeMap::new(),
            waiting_cost: 0,
            in_raft: 0,
            served: 0,
            overload: Overload::new(now),
            has_missed: false,
        });
        writer.overload.count_arrival(cost);
        if writer.waiting.is_empty() {
            writer.served = self.clock;
            // A light writer would otherwise wait twice for a flood: here, and in raft.
            let sharers = self.writers_in_raft + u64::from(writer.in_raft == 0);
            let is_light = writer.in_raft + cost <= self.sizes.light / sharers;
            if is_light || (self.by_tag.is_empty() && self.has_room(cost, now)) {
                return Arrival::Granted(self.grant(connection, cost, is_light, now));
            }
        }
        self.number += 1;
        let place = Place(connection, self.number);
        let waiting = Waiting {
            cost,
            charge: cost.min(ROUND_BYTES_MAX / (self.by_tag.len() as u64 + 1)),
            arrived: now,
            timeout: deadline.map(|it| it - now),
            caller: caller(),
        };
        self.change_queue(connection, |writer| {
            writer.waiting_cost += cost;
            writer.waiting.insert(place.1, waiting)
        });
        Arrival::Waiting(place)
    }

    /// Returns the next caller whose wait is over: with a slot, or without one if it is refused. Call it after each
    /// change, and regularly while callers wait, until it returns `None`.
    pub fn next_turn(&mut self, now: Instant) -> Option<(T, Option<Slot>)> {
        let &(tag, connection) = self.by_tag.first()?;
        let (
            &number,
            &Waiting {
                charge,
                cost,
                arrived,
                timeout,
                ..
            },
        ) = self.writers.get(&connection)?.next()?;
        let place = Place(connection, number);
        if !self.has_room(cost, now) {
            return Some((self.refuse_for_memory()?, None));
        }
        let overload = &mut self.writers.get_mut(&connection)?.overload;
        if timeout
            .is_some_and(|it| overload.refuses_turn(now - arrived, it, self.window.commit_time()))
        {
            return Some((self.cancel(place)?, None));
        }
        self.clock = self.clock.max(tag);
        let caller = self.take(place, charge)?;
        Some((caller, Some(self.grant(connection, cost, false, now))))
    }

    fn refuse_for_memory(&mut self) -> Option<T> {
        let is_full = self.waiting_cost > self.sizes.waiting_max;
        let &(_, connection) = self.by_length.last().filter(|_| is_full)?;
        let (&number, _) = self.writers.get(&connection)?.waiting.last_key_value()?;
        self.cancel(Place(connection, number))
    }

    /// Removes a waiting proposal. Returns `None` if its wait is already over.
    pub fn cancel(&mut self, place: Place) -> Option<T> {
        self.take(place, 0)
    }

    /// Returns a slot.
    pub fn release(&mut self, slot: Slot, ending: Ending, now: Instant) {
        self.open_slots -= 1;
        let position = self
            .in_raft
            .binary_search_by_key(&slot.number, |it| it.number);
        match (ending, position) {
            (Ending::Applied, Ok(position)) => (0..=position).for_each(|_| self.leave_raft(0)),
            (Ending::Unused, Ok(position)) => self.leave_raft(position),
            _ => {}
        }
        if ending == Ending::Applied {
            self.window.observe(slot.sample, self.waiting_cost > 0, now);
        }
        if let Some(writer) = self.writers.get_mut(&slot.connection) {
            writer.has_missed = ending != Ending::Applied;
            if !writer.has_missed {
                writer
                    .overload
                    .count_applied(now, slot.sample.cost, writer.waiting_cost);
            }
        }
    }

    /// Only an applied proposal shows that abandoned ones have left raft. So if no caller waits for those in raft, proposals enter one by one, at
    /// the rate of the smallest window.
    fn has_room(&self, cost: u64, now: Instant) -> bool {
        let is_paid = |it: &InRaft| {
            now - it.granted >= Duration::from_millis(it.cost * 1_000 / WINDOW_MIN_BYTES_PER_SECOND)
        };
        (self.open_slots == 0 && self.in_raft.back().is_none_or(is_paid))
            || (self.in_raft.len() < WINDOW_PROPOSALS
                && self.window.has_room(self.sample(cost, now)))
    }

    fn sample(&self, cost: u64, granted: Instant) -> Sample {
        let oldest = self
            .in_raft
            .front()
            .map_or(Duration::ZERO, |it| granted - it.granted);
        Sample {
            granted,
            ahead: self.window_cost,
            oldest,
            cost,
        }
    }

    fn grant(
        &mut self,
        connection: ConnectionId,
        cost: u64,
        is_light: bool,
        granted: Instant,
    ) -> Slot {
        if let Some(writer) = self.writers.get_mut(&connection) {
            self.writers_in_raft += u64::from(writer.in_raft == 0);
            writer.in_raft += cost;
        }
        self.number += 1;
        let (number, sample) = (self.number, self.sample(cost, granted));
        let window_cost = if is_light { 0 } else { cost };
        self.in_raft.push_back(InRaft {
            granted,
            window_cost,
            number,
            connection,
            cost,
        });
        self.window_cost += window_cost;
        self.open_slots += 1;
        Slot {
            number,
            connection,
            sample,
        }
    }

    fn leave_raft(&mut self, position: usize) {
        if let Some(InRaft {
            connection,
            cost,
            window_cost,
            ..
        }) = self.in_raft.remove(position)
            && let Some(writer) = self.writers.get_mut(&connection)
        {
            self.window_cost -= window_cost;
            writer.in_raft -= cost;
            self.writers_in_raft -= u64::from(writer.in_raft == 0);
        }
    }

    /// Removes a waiting proposal, and charges its connection this cost.
    fn take(&mut self, Place(connection, number): Place, charge: u64) -> Option<T> {
        self.change_queue(connection, |writer| {
            let waiting = writer.waiting.remove(&number)?;
            writer.waiting_cost -= waiting.cost;
            writer.served += charge;
            Some(waiting.caller)
        })
    }

    /// Changes the waiting proposals of a connection, and updates what is derived from them.
    fn change_queue<R>(
        &mut self,
        connection: ConnectionId,
        change: impl FnOnce(&mut Writer<T>) -> Option<R>,
    ) -> Option<R> {
        let writer = self.writers.get_mut(&connection)?;
        if let Some(tag) = writer.tag() {
            self.by_tag.remove(&(tag, connection));
            self.by_length.remove(&(writer.waiting_cost, connection));
            self.waiting_cost -= writer.waiting_cost;
        }
        let result = change(writer);
        if let Some(tag) = writer.tag() {
            self.by_tag.insert((tag, connection));
            self.by_length.insert((writer.waiting_cost, connection));
            self.waiting_cost += writer.waiting_cost;
        }
        result
    }
}
