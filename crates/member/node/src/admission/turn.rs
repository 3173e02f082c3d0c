//! Makes the proposals of clients wait as [`FairQueue`] decides.

use std::sync::Arc;
use std::time::{Duration, Instant, UNIX_EPOCH};

use ferrite_metrics::Metrics;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::queue::{Arrival, ConnectionId, Ending, FairQueue, Place, Sizes, Slot};
use crate::config::Config;
use crate::error::Error;
use crate::pacing::constants::ROOM_CHECK_INTERVAL;

/// A waiting caller. Its sender is dropped if the proposal is refused.
type Caller = oneshot::Sender<Slot>;

/// The queue of a member, shared by the threads that serve clients.
pub(crate) struct Admission {
    state: Mutex<State>,
    metrics: Arc<Metrics>,
}

struct State {
    queue: FairQueue<Caller>,
    /// When the last proposal was applied.
    progressed: Instant,
}

/// A proposal's place in the queue, and then its slot. Dropping it gives up either.
pub(crate) struct Turn<'a> {
    admission: &'a Admission,
    slot: Option<Slot>,
    waiting: Option<(Place, oneshot::Receiver<Slot>)>,
    /// What is known about the proposal so far.
    pub(crate) ending: Ending,
}

impl Admission {
    pub(crate) fn new(config: &Config) -> Self {
        let (now, unix_time) = (Instant::now(), UNIX_EPOCH.elapsed().unwrap_or_default());
        Admission {
            state: Mutex::new(State {
                queue: FairQueue::new(Sizes::for_memory(config.memory_limit), now, unix_time),
                progressed: now,
            }),
            metrics: Arc::clone(&config.metrics),
        }
    }

    /// Costs of the proposals in raft and of those that wait.
    pub(crate) fn costs(&self) -> (u64, u64) {
        let state = self.state.lock();
        (state.queue.in_raft(), state.queue.waiting())
    }

    pub(crate) fn refuses(&self, connection: ConnectionId, deadline: Instant) -> bool {
        let timeout = deadline.saturating_duration_since(Instant::now());
        self.state.lock().queue.refuses(connection, timeout)
    }

    pub(crate) fn arrive(
        &self,
        connection: ConnectionId,
        cost: u64,
        now: Instant,
        deadline: Option<Instant>,
    ) -> Result<Turn<'_>, Error> {
        let mut receiver = None;
        let queue = &mut self.state.lock().queue;
        let arrival = queue.arrive(connection, cost, now, deadline, || {
            let channel = oneshot::channel();
            receiver = Some(channel.1);
            channel.0
        });
        self.wake(queue, now);
        let (slot, waiting) = match arrival {
            Arrival::Granted(slot) => (Some(slot), None),
            Arrival::Waiting(place) => (None, receiver.map(|receiver| (place, receiver))),
            Arrival::Refused => {
                self.metrics.pacing_refusals.inc();
                return Err(Error::TooManyRequests);
            }
        };
        Ok(Turn {
            admission: self,
            slot,
            waiting,
            ending: Ending::Unused,
        })
    }

    /// Runs under the lock, so that a caller that is not in the queue finds its slot in its channel.
    fn wake(&self, queue: &mut FairQueue<Caller>, now: Instant) {
        while let Some((caller, slot)) = queue.next_turn(now) {
            match slot.map(|slot| caller.send(slot)) {
                Some(Ok(())) => {}
                Some(Err(slot)) => queue.release(slot, Ending::Unused, now),
                None => self.metrics.pacing_refusals.inc(),
            }
        }
    }
}

impl Turn<'_> {
    pub(crate) fn is_waiting(&self) -> bool {
        self.waiting.is_some()
    }

    /// Waits for the slot, as long as the member applies a proposal within each `timeout`.
    ///
    /// # Errors
    /// [`Error::TooManyRequests`] if too much waits or the turn comes too late, [`Error::Timeout`] without progress or at the deadline.
    pub(crate) async fn wait(
        &mut self,
        timeout: Duration,
        deadline: Option<Instant>,
    ) -> Result<(), Error> {
        let Some((_, receiver)) = &mut self.waiting else {
            return Ok(());
        };
        let metrics = &self.admission.metrics;
        metrics.pacing_waits.inc();
        let started = Instant::now();
        let mut limit = started + ROOM_CHECK_INTERVAL;
        let slot = loop {
            let end = deadline.map_or(limit, |deadline| deadline.min(limit));
            if let Ok(slot) = tokio::time::timeout_at(end.into(), &mut *receiver).await {
                break slot.map_err(|_| Error::TooManyRequests)?;
            }
            let (now, state) = (Instant::now(), &mut *self.admission.state.lock());
            if end < limit || now >= state.progressed.max(started) + timeout {
                return Err(Error::Timeout);
            }
            self.admission.wake(&mut state.queue, now);
            limit = now + ROOM_CHECK_INTERVAL;
        };
        metrics.pacing_wait.observe(started.elapsed());
        self.waiting = None;
        self.slot = Some(slot);
        Ok(())
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        let now = Instant::now();
        let state = &mut *self.admission.state.lock();
        if let Some((place, mut receiver)) = self.waiting.take()
            && state.queue.cancel(place).is_none()
        {
            self.slot = receiver.try_recv().ok();
        }
        if let Some(slot) = self.slot.take() {
            if self.ending == Ending::Applied {
                state.progressed = now;
            }
            state.queue.release(slot, self.ending, now);
        }
        self.admission.wake(&mut state.queue, now);
    }
}
