//! A stage that any thread can run for one batch.
//!
//! A stage has a thread of its own, which runs it whenever inputs wait. Waking that thread costs a system call and often
//! a context switch, which is most of the latency of a lone request. So a thread that has just added inputs runs the
//! stage itself ([`SharedStage::run_here`]) if no other thread does.

use std::collections::VecDeque;
use std::time::Instant;

use crate::channel::queue::{Queue, QueueState};
use crate::channel::sync::{Arc, Mutex};

/// A stage with its channels.
pub trait Worker {
    /// The type of its inputs.
    type Input;

    /// Processes a batch of inputs, which may be empty, and whatever is due. Returns false if the stage cannot go on.
    fn work(&mut self, inputs: &mut VecDeque<Self::Input>) -> bool;

    /// When the stage has something to do although no input came.
    fn deadline(&self) -> Option<Instant>;
}

struct Place<W: Worker> {
    worker: W,
    batch: VecDeque<W::Input>,
}

/// A handle to a stage and its queue. Clones share both.
pub struct SharedStage<W: Worker> {
    queue: Queue<W::Input>,
    /// Empty once the stage has ended.
    place: Arc<Mutex<Option<Place<W>>>>,
}

impl<W: Worker> Clone for SharedStage<W> {
    fn clone(&self) -> Self {
        SharedStage {
            queue: self.queue.clone(),
            place: Arc::clone(&self.place),
        }
    }
}

impl<W: Worker> SharedStage<W> {
    /// Shares a stage that takes its inputs from `queue`.
    pub fn new(queue: Queue<W::Input>, worker: W) -> Self {
        let batch = VecDeque::new();
        SharedStage {
            queue,
            place: Arc::new(Mutex::new(Some(Place { worker, batch }))),
        }
    }

    /// The queue of its inputs.
    pub fn queue(&self) -> &Queue<W::Input> {
        &self.queue
    }

    /// The loop of the stage's own thread. Calls `after` after each batch. Returns the stage once the queue is closed and
    /// empty, or `None` if it could not go on.
    pub fn run(&self, mut after: impl FnMut()) -> Option<W> {
        loop {
            let mut place = self.place.lock();
            let running = place.as_mut()?;
            self.queue.take(&mut running.batch);
            if !running.worker.work(&mut running.batch) {
                *place = None;
                return None;
            }
            let deadline = running.worker.deadline();
            drop(place);
            after();
            if self.queue.wait(deadline) == QueueState::Closed {
                return Some(self.place.lock().take()?.worker);
            }
        }
    }

    /// Runs the stage on the current thread if inputs wait and no other thread runs it. Otherwise makes sure that its own
    /// thread takes them.
    pub fn run_here(&self) {
        self.run_here_if(|_| true);
    }

    /// Like [`SharedStage::run_here`], but leaves the inputs to the stage's own thread unless the stage is `ready`.
    pub fn run_here_if(&self, ready: impl FnOnce(&W) -> bool) {
        if self.queue.is_empty() {
            return;
        }
        if let Some(mut place) = self.place.try_lock()
            && let Some(running) = place.as_mut()
            && ready(&running.worker)
        {
            let slept_until = running.worker.deadline();
            self.queue.take(&mut running.batch);
            let goes_on = running.worker.work(&mut running.batch);
            self.queue.rest();
            let deadline = running.worker.deadline();
            if !goes_on {
                *place = None;
            }
            let sooner = deadline.is_some_and(|new| slept_until.is_none_or(|old| new < old));
            drop(place);
            if sooner || !goes_on {
                self.queue.rouse();
            }
        }
        self.queue.wake();
    }
}
