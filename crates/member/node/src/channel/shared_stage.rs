//! A stage that any thread can run for one batch.
//!
//! A stage has a thread of its own, which runs it whenever inputs wait in its queue. Waking that thread costs a system call
//! and often a context switch, which is most of the latency of a lone request. So a thread that has inputs runs the stage itself
//! if no other thread does. Otherwise it leaves them to that thread: each looks at the queue after it has released the stage.

use std::collections::VecDeque;
use std::time::Instant;

use super::queue::{Queue, QueueState};
use super::sync::{Arc, Mutex};

/// A stage with its channels.
pub trait Worker {
    /// The type of its inputs.
    type Input;

    /// Processes a batch of inputs, which may be empty, and whatever is due.
    fn work(&mut self, inputs: &mut VecDeque<Self::Input>);

    /// When the stage has something to do although no input came. Work must never make this earlier.
    fn deadline(&self) -> Instant;
}

struct Running<W: Worker> {
    worker: W,
    batch: VecDeque<W::Input>,
}

/// A handle to a stage and its queue. Clones share both.
pub struct SharedStage<W: Worker> {
    queue: Queue<W::Input>,
    /// Empty once the stage has ended.
    running: Arc<Mutex<Option<Running<W>>>>,
}

impl<W: Worker> Clone for SharedStage<W> {
    fn clone(&self) -> Self {
        SharedStage {
            queue: self.queue.clone(),
            running: Arc::clone(&self.running),
        }
    }
}

impl<W: Worker> SharedStage<W> {
    /// Shares a stage that takes its inputs from `queue`.
    pub fn new(queue: Queue<W::Input>, worker: W) -> Self {
        let batch = VecDeque::new();
        SharedStage {
            queue,
            running: Arc::new(Mutex::new(Some(Running { worker, batch }))),
        }
    }

    /// The loop of the stage's own thread. Returns the stage once the queue is closed and empty.
    pub fn run(&self) -> Option<W> {
        loop {
            let mut guard = self.running.lock();
            let running = guard.as_mut()?;
            self.queue.take(&mut running.batch);
            running.worker.work(&mut running.batch);
            let deadline = running.worker.deadline();
            drop(guard);
            if self.queue.wait(Some(deadline)) == QueueState::Closed {
                return Some(self.running.lock().take()?.worker);
            }
        }
    }

    /// Runs the stage with these inputs, or queues them regardless of the limit if another thread runs it.
    pub fn push_all(&self, inputs: Vec<W::Input>) {
        self.submit(inputs, false);
    }

    /// Like [`SharedStage::push_all`], but returns the inputs that exceed the queue's limit.
    pub fn try_push_all(&self, inputs: Vec<W::Input>) -> Vec<W::Input> {
        self.submit(inputs, true)
    }

    fn submit(&self, inputs: Vec<W::Input>, is_limited: bool) -> Vec<W::Input> {
        let queued = self.run_here(inputs).err();
        let refused = queued.map_or_else(Vec::new, |it| self.queue.push_quietly(it, is_limited));
        // The caller has other work, so it runs only one more batch.
        if !self.queue.is_empty() && self.run_here(Vec::new()).is_ok() {
            self.queue.wake();
        }
        refused
    }

    /// Processes the queued inputs and then `inputs`. Returns them if the stage is busy or has ended.
    fn run_here(&self, inputs: Vec<W::Input>) -> Result<(), Vec<W::Input>> {
        let mut guard = self.running.try_lock();
        let Some(running) = guard.as_mut().and_then(|guard| guard.as_mut()) else {
            return Err(inputs);
        };
        self.queue.take(&mut running.batch);
        running.batch.extend(inputs);
        running.worker.work(&mut running.batch);
        self.queue.rest();
        Ok(())
    }
}
