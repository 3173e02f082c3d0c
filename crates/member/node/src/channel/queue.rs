//! A queue between threads: many senders, and one receiver that takes whole batches.
//!
//! The receiver takes all waiting items at once, so that a thousand proposals cost one wake-up. Adding items wakes a
//! receiver that waits. Senders that can handle a refusal use [`Queue::try_push_all`], which keeps to the queue's limit. Completions
//! ignore the limit, because their number is already limited by the work handed out.

use std::collections::VecDeque;
use std::ops::DerefMut;
use std::time::{Duration, Instant};

use crate::channel::sync::{Arc, Condvar, Mutex};

struct Inner<T> {
    items: VecDeque<T>,
    closed: bool,
    waiting: bool,
    /// Whether the receiver is working. Its batch is empty if only a deadline has passed.
    is_working: bool,
    /// Number of items in the receiver's current batch; 0 while it waits.
    taken: usize,
    /// When the receiver took that batch or began to wait.
    since: Instant,
}

impl<T> Inner<T> {
    fn rest(&mut self) {
        self.is_working = false;
        self.taken = 0;
        self.since = Instant::now();
    }
}

/// The current load of a queue and its receiver.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Load {
    /// Number of waiting items.
    pub waiting: usize,
    /// Whether the receiver is working.
    pub is_working: bool,
    /// Number of items that the receiver is processing; 0 if it is idle, or does what was due at a deadline.
    pub in_progress: usize,
    /// How long the receiver has been working on its batch or has been idle.
    pub since: Duration,
}

struct Shared<T> {
    inner: Mutex<Inner<T>>,
    ready: Condvar,
    limit: usize,
}

/// A handle to a queue. Clones share the queue.
pub struct Queue<T>(Arc<Shared<T>>);

impl<T> Clone for Queue<T> {
    fn clone(&self) -> Self {
        Queue(Arc::clone(&self.0))
    }
}

/// The result of [`Queue::recv_batch`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum QueueState {
    /// The queue is open: items were taken, or the deadline passed.
    Open,
    /// The queue is closed and empty.
    Closed,
}

impl<T> Queue<T> {
    /// Creates a queue in which [`Queue::try_push_all`] stops at `limit` items.
    pub fn new(limit: usize) -> Self {
        Queue(Arc::new(Shared {
            inner: Mutex::new(Inner {
                items: VecDeque::new(),
                closed: false,
                waiting: false,
                is_working: false,
                taken: 0,
                since: Instant::now(),
            }),
            ready: Condvar::new(),
            limit,
        }))
    }

    /// Adds an item regardless of the limit. The item is dropped if the queue is closed.
    pub fn push(&self, item: T) {
        self.push_all([item]);
    }

    /// Like [`Queue::push`], for several items.
    pub fn push_all(&self, items: impl IntoIterator<Item = T>) {
        self.wake_with(self.add(&mut items.into_iter(), usize::MAX));
    }

    /// Adds items up to the limit. Returns the others, or all if the queue is closed.
    pub fn try_push_all(&self, items: impl IntoIterator<Item = T>) -> Vec<T> {
        let mut items = items.into_iter();
        self.wake_with(self.add(&mut items, self.0.limit));
        items.collect()
    }

    /// Adds items without waking the receiver, so the caller must make a thread take them. Returns those that were not added.
    pub(super) fn push_quietly(&self, items: Vec<T>, is_limited: bool) -> Vec<T> {
        let mut items = items.into_iter();
        drop(self.add(
            &mut items,
            if is_limited { self.0.limit } else { usize::MAX },
        ));
        items.collect()
    }

    /// Wakes the receiver if items wait.
    pub(super) fn wake(&self) {
        self.wake_with(self.0.inner.lock());
    }

    fn add(
        &self,
        items: &mut impl Iterator<Item = T>,
        limit: usize,
    ) -> impl DerefMut<Target = Inner<T>> {
        let mut inner = self.0.inner.lock();
        if !inner.closed {
            let room = limit.saturating_sub(inner.items.len());
            inner.items.extend(items.take(room));
        }
        inner
    }

    fn wake_with(&self, mut inner: impl DerefMut<Target = Inner<T>>) {
        if !inner.items.is_empty() && std::mem::take(&mut inner.waiting) {
            // With the lock held, the receiver would wake up only to wait for it.
            drop(inner);
            self.0.ready.notify_one();
        }
    }

    /// Whether both handles belong to the same queue.
    pub fn same_queue(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// Moves all waiting items to `out`. If there are none, waits until `deadline`, or without limit if it is `None`.
    pub fn recv_batch(&self, out: &mut VecDeque<T>, deadline: Option<Instant>) -> QueueState {
        let state = self.wait(deadline);
        if state == QueueState::Open {
            self.take(out);
        }
        state
    }

    /// Waits for items until `deadline`, or without limit if it is `None`. Takes none.
    pub fn wait(&self, deadline: Option<Instant>) -> QueueState {
        let mut inner = self.0.inner.lock();
        if inner.items.is_empty() {
            inner.rest();
        }
        while inner.items.is_empty() {
            if inner.closed {
                return QueueState::Closed;
            }
            inner.waiting = true;
            match deadline {
                Some(at) => {
                    if at <= Instant::now() || self.0.ready.wait_until(&mut inner, at).timed_out() {
                        break;
                    }
                }
                None => self.0.ready.wait(&mut inner),
            }
        }
        inner.waiting = false;
        QueueState::Open
    }

    /// Moves all waiting items to `out`, which counts as the batch in progress until the next [`Queue::wait`] or
    /// [`Queue::rest`].
    pub fn take(&self, out: &mut VecDeque<T>) {
        let mut inner = self.0.inner.lock();
        inner.is_working = true;
        inner.taken = inner.items.len();
        inner.since = Instant::now();
        if out.is_empty() {
            std::mem::swap(&mut inner.items, out);
        } else {
            out.append(&mut inner.items);
        }
    }

    /// Ends the batch in progress.
    pub fn rest(&self) {
        self.0.inner.lock().rest();
    }

    /// Refuses new items. Waiting items are still delivered.
    pub fn close(&self) {
        let mut inner = self.0.inner.lock();
        inner.closed = true;
        self.0.ready.notify_all();
    }

    /// The load at `now`.
    pub fn load(&self, now: Instant) -> Load {
        let inner = self.0.inner.lock();
        Load {
            waiting: inner.items.len(),
            is_working: inner.is_working,
            in_progress: inner.taken,
            since: now.saturating_duration_since(inner.since),
        }
    }

    /// Number of waiting items.
    pub fn len(&self) -> usize {
        self.0.inner.lock().items.len()
    }

    /// Whether no items wait.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn a_full_queue_returns_the_item_and_still_accepts_completions() {
        let queue = Queue::new(2);
        assert_eq!(queue.try_push_all([1, 2, 3]), [3]);
        queue.push(4);
        let mut out = VecDeque::new();
        assert_eq!(queue.recv_batch(&mut out, None), QueueState::Open);
        assert_eq!(out, [1, 2, 4]);
    }

    #[test]
    fn a_closed_queue_drains_and_then_reports_the_close() {
        let queue = Queue::new(8);
        queue.push(1);
        queue.close();
        queue.push(2);
        let mut out = VecDeque::new();
        assert_eq!(queue.recv_batch(&mut out, None), QueueState::Open);
        assert_eq!(out, [1]);
        out.clear();
        assert_eq!(queue.recv_batch(&mut out, None), QueueState::Closed);
    }

    #[test]
    fn a_queue_reports_its_load() {
        let queue = Queue::new(8);
        let mut out = VecDeque::new();
        queue.push_all([1, 2]);
        assert_eq!(queue.load(Instant::now()).waiting, 2);
        queue.recv_batch(&mut out, None);
        queue.push(3);
        let load = queue.load(Instant::now() + Duration::from_secs(9));
        assert_eq!((load.waiting, load.in_progress), (1, 2));
        assert!(load.since >= Duration::from_secs(9));
        out.clear();
        queue.recv_batch(&mut out, None);
        queue.recv_batch(&mut out, Some(Instant::now()));
        let load = queue.load(Instant::now());
        assert_eq!((load.is_working, load.in_progress), (true, 0));
        queue.rest();
        assert!(!queue.load(Instant::now()).is_working);
    }

    #[test]
    fn a_receive_ends_at_its_deadline_or_on_a_push() {
        let queue: Queue<u32> = Queue::new(8);
        let mut out = VecDeque::new();
        let soon = Instant::now() + Duration::from_millis(20);
        assert_eq!(queue.recv_batch(&mut out, Some(soon)), QueueState::Open);
        assert!(out.is_empty() && Instant::now() >= soon);
        let sender = queue.clone();
        let thread = std::thread::spawn(move || sender.push_all([7, 8]));
        assert_eq!(
            queue.recv_batch(&mut out, Some(Instant::now() + Duration::from_secs(20))),
            QueueState::Open
        );
        thread.join().expect("the sender ends");
        while out.len() < 2 {
            queue.recv_batch(&mut out, Some(Instant::now() + Duration::from_secs(20)));
        }
        assert_eq!(out, [7, 8]);
    }
}
