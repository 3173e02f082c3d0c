//! Registries of waiting calls: clients that wait for their request, and reads that wait for an applied index.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

use ferrite_proto::LogIndex;
use tokio::sync::oneshot;

use crate::channel::mailbox::Reply;
use crate::channel::sync::{AtomicU64, Mutex, Ordering};

/// Number of shards, large enough that serving threads rarely contend for one lock.
const SHARDS: usize = 16;

/// Waiting clients by request ID.
#[derive(Debug)]
pub struct Waiters<T> {
    shards: [Mutex<BTreeMap<u64, Reply<T>>>; SHARDS],
}

impl<T> Default for Waiters<T> {
    fn default() -> Self {
        Waiters {
            shards: std::array::from_fn(|_| Mutex::new(BTreeMap::new())),
        }
    }
}

impl<T: Send + 'static> Waiters<T> {
    fn shard(&self, id: u64) -> &Mutex<BTreeMap<u64, Reply<T>>> {
        &self.shards[(id % SHARDS as u64) as usize]
    }

    /// Registers a waiter. Each ID must be used only once per process.
    pub fn register(&self, id: u64) -> oneshot::Receiver<T> {
        let (reply, receiver) = Reply::channel();
        self.shard(id).lock().insert(id, reply);
        receiver
    }

    /// Whether a client waits for this ID.
    pub fn is_waiting(&self, id: u64) -> bool {
        id != 0 && self.shard(id).lock().contains_key(&id)
    }

    /// Answers a waiter, if it exists.
    pub fn answer(&self, id: u64, answer: T) {
        let waiter = self.shard(id).lock().remove(&id);
        if let Some(waiter) = waiter {
            waiter.send(answer);
        }
    }

    /// Removes the waiters for these answers, and returns them to be answered.
    pub fn take_all(&self, answers: impl IntoIterator<Item = (u64, T)>) -> Vec<(Reply<T>, T)> {
        let take = |(id, answer)| {
            let waiter = self.shard(id).lock().remove(&id)?;
            Some((waiter, answer))
        };
        answers.into_iter().filter_map(take).collect()
    }

    /// Removes a waiter that has given up.
    pub fn forget(&self, id: u64) {
        self.shard(id).lock().remove(&id);
    }

    /// Number of waiters.
    pub fn len(&self) -> usize {
        self.shards.iter().map(|shard| shard.lock().len()).sum()
    }

    /// Whether there are no waiters.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Drops all waiters. Their callers learn that no reply will come.
    pub fn clear(&self) {
        for shard in &self.shards {
            shard.lock().clear();
        }
    }
}

struct Pending<T> {
    index: LogIndex,
    order: u64,
    waiter: T,
}

impl<T> PartialEq for Pending<T> {
    fn eq(&self, other: &Self) -> bool {
        (self.index, self.order) == (other.index, other.order)
    }
}

impl<T> Eq for Pending<T> {}

impl<T> PartialOrd for Pending<T> {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl<T> Ord for Pending<T> {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (self.index, self.order).cmp(&(other.index, other.order))
    }
}

/// Waiting reads by the index that must be applied first.
pub struct AppliedIndex<T> {
    applied: AtomicU64,
    pending: Mutex<(u64, BinaryHeap<Reverse<Pending<T>>>)>,
    is_abandoned: fn(&T) -> bool,
}

impl<T> AppliedIndex<T> {
    /// Starts at an applied index.
    pub fn new(applied: LogIndex) -> Self {
        AppliedIndex {
            applied: AtomicU64::new(applied.0),
            pending: Mutex::new((0, BinaryHeap::new())),
            is_abandoned: |_| false,
        }
    }

    /// Drops the waiters whose callers have left, before the registry grows. They would otherwise pile up while the apply stage
    /// stands still.
    #[must_use]
    pub fn dropping(self, is_abandoned: fn(&T) -> bool) -> Self {
        AppliedIndex {
            is_abandoned,
            ..self
        }
    }

    /// The last applied index.
    pub fn get(&self) -> LogIndex {
        LogIndex(self.applied.load(Ordering::Acquire))
    }

    /// Stores a waiter until `index` is applied. Returns it if that is already the case.
    pub fn wait(&self, index: LogIndex, waiter: T) -> Option<T> {
        if self.get() >= index {
            return Some(waiter);
        }
        let mut pending = self.pending.lock();
        // Check again under the lock, because `advance` publishes the index before it takes the lock.
        if self.get() >= index {
            return Some(waiter);
        }
        let waiters = &mut pending.1;
        if waiters.len() == waiters.capacity() {
            waiters.retain(|Reverse(it)| !(self.is_abandoned)(&it.waiter));
            // With half of the capacity free, these searches take constant time for each waiter.
            waiters.reserve(waiters.len());
        }
        pending.0 += 1;
        let order = pending.0;
        pending.1.push(Reverse(Pending {
            index,
            order,
            waiter,
        }));
        None
    }

    /// Publishes an applied index and returns the waiters that it releases.
    pub fn advance(&self, index: LogIndex) -> Vec<T> {
        self.applied.fetch_max(index.0, Ordering::AcqRel);
        let mut pending = self.pending.lock();
        let mut free = Vec::new();
        while pending
            .1
            .peek()
            .is_some_and(|Reverse(first)| first.index <= index)
        {
            if let Some(Reverse(first)) = pending.1.pop() {
                free.push(first.waiter);
            }
        }
        free
    }

    /// Drops all waiters.
    pub fn clear(&self) {
        self.pending.lock().1.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reader_wakes_exactly_when_its_index_is_applied() {
        let applied = AppliedIndex::new(LogIndex(5));
        assert_eq!(applied.wait(LogIndex(5), 'a'), Some('a'));
        assert_eq!(applied.wait(LogIndex(7), 'b'), None);
        assert_eq!(applied.wait(LogIndex(6), 'c'), None);
        assert_eq!(applied.wait(LogIndex(9), 'd'), None);
        assert_eq!(applied.advance(LogIndex(7)), ['c', 'b']);
        assert_eq!(applied.get(), LogIndex(7));
        assert_eq!(applied.advance(LogIndex(8)), []);
        assert_eq!(applied.advance(LogIndex(20)), ['d']);
    }

    #[test]
    fn abandoned_readers_do_not_pile_up() {
        let applied =
            AppliedIndex::new(LogIndex(5)).dropping(|reader: &u32| !reader.is_multiple_of(1000));
        for reader in 0..10_000 {
            assert_eq!(applied.wait(LogIndex(6), reader), None);
        }
        let mut kept = applied.advance(LogIndex(6));
        assert!(kept.len() < 100, "{}", kept.len());
        kept.retain(|reader| reader.is_multiple_of(1000));
        assert_eq!(kept, Vec::from_iter((0..10_000).step_by(1000)));
    }

    #[test]
    fn a_result_reaches_only_its_waiter() {
        let waiters: Waiters<u32> = Waiters::default();
        let mut one = waiters.register(1);
        let mut two = waiters.register(2);
        assert!(waiters.is_waiting(1) && !waiters.is_waiting(3));
        waiters.answer(2, 22);
        waiters.answer(3, 33);
        assert_eq!(two.try_recv(), Ok(22));
        assert!(one.try_recv().is_err());
        waiters.forget(1);
        assert!(!waiters.is_waiting(1));
    }
}
