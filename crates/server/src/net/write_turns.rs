//! Keeps the turns of a serving thread short, by bounding the writes that begin in one.
//!
//! A turn moves at most one socket buffer in each direction. In long turns, watchers fall behind, and calls wait in their clients, where
//! their age is unknown. With short turns an excess waits here, where a call ends at its deadline, and new ones are refused undecoded.

use std::cell::Cell;
use std::time::{Duration, Instant};

use ferrite_http2::next_turn;
use ferrite_node::pacing::backlog::{Backlog, has_time_left, turn_share};
use ferrite_node::pacing::fair_queue::cost;
use parking_lot::Mutex;
use rustix::time::{ClockId, clock_gettime};
use tokio::sync::MutexGuard;

use crate::net::bulk_turns::granted_pieces;
use crate::net::memory::LARGE_BYTES;

thread_local! {
    /// The connections of this thread that have writes in their queues. A connection never changes its thread.
    static QUEUES: Cell<u64> = const { Cell::new(0) };
}

/// The CPU time of this thread. A turn that is long because the thread lacks a processor is no reason to begin more writes.
fn thread_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime)
        .try_into()
        .unwrap_or_default()
}

/// The client sends more writes than the member can answer in time.
#[derive(Debug, PartialEq, Eq)]
pub struct Overloaded;

/// The queue of one connection's writes.
#[derive(Debug, Default)]
pub struct WriteTurns {
    /// The cost that may still begin in this turn. The queue is that of this lock.
    left: tokio::sync::Mutex<u64>,
    backlog: Mutex<Backlog>,
}

/// A write in the queue.
struct Waiting<'a> {
    backlog: &'a Mutex<Backlog>,
    is_served: bool,
}

impl<'a> Waiting<'a> {
    fn enter(backlog: &'a Mutex<Backlog>, now: Instant, deadline: Option<Instant>) -> Option<Self> {
        let mut locked = backlog.lock();
        let is_first = locked.is_empty();
        locked.try_enter(now, deadline).then(|| {
            QUEUES.set(QUEUES.get() + u64::from(is_first));
            Waiting {
                backlog,
                is_served: false,
            }
        })
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        let mut backlog = self.backlog.lock();
        backlog.leave(self.is_served);
        QUEUES.set(QUEUES.get().saturating_sub(backlog.is_empty().into()));
    }
}

impl WriteTurns {
    /// Notes that the other tasks of the thread have had their turn. Writes that wait notice that by themselves.
    pub fn begin_turn(&self) {
        if let Ok(mut left) = self.left.try_lock() {
            *left = turn_share(Duration::ZERO, 0, QUEUES.get());
        }
    }

    /// Waits until a write of this size may begin. The first one of a turn may have any size.
    ///
    /// # Errors
    /// [`Overloaded`].
    pub async fn wait(&self, bytes: usize, deadline: Option<Instant>) -> Result<(), Overloaded> {
        let mut left = match self.left.try_lock().ok().filter(|it| **it > 0) {
            Some(left) => left,
            None => self.wait_in_queue(deadline).await?,
        };
        *left = left.saturating_sub(cost(bytes));
        Ok(())
    }

    async fn wait_in_queue(
        &self,
        deadline: Option<Instant>,
    ) -> Result<MutexGuard<'_, u64>, Overloaded> {
        let arrived = Instant::now();
        let mut waiting = Waiting::enter(&self.backlog, arrived, deadline).ok_or(Overloaded)?;
        let mut left = self.left.lock().await;
        if *left == 0 {
            let (began, pieces) = (thread_time(), granted_pieces());
            next_turn().await;
            *left = turn_share(
                thread_time().saturating_sub(began),
                (granted_pieces() - pieces) * LARGE_BYTES as u64,
                QUEUES.get().saturating_sub(1),
            );
        }
        waiting.is_served =
            deadline.is_none_or(|it| has_time_left(arrived.elapsed(), it - arrived));
        waiting.is_served.then_some(left).ok_or(Overloaded)
    }
}

#[cfg(test)]
mod tests {
    use ferrite_node::pacing::constants::WRITE_TURN_BYTES;
    use futures_util::FutureExt as _;
    use futures_util::future::join_all;

    use super::*;

    #[tokio::test]
    async fn a_flood_begins_in_its_order_and_delays_no_write_of_another_connection() {
        let [heavy, light] = [(); 2].map(|()| WriteTurns::default());
        let begun = Cell::new(0);
        heavy.begin_turn();
        let flood = join_all((0..20).map(async |number| {
            assert_eq!(
                heavy.wait(WRITE_TURN_BYTES as usize / 2, None).await,
                Ok(())
            );
            assert_eq!(begun.replace(number + 1), number);
        }));
        let others = async {
            assert_eq!((begun.get(), QUEUES.get()), (2, 1));
            light.begin_turn();
            assert_eq!(light.wait(1 << 20, None).now_or_never(), Some(Ok(())));
            assert_eq!(light.wait(0, Some(Instant::now())).await, Err(Overloaded));
        };
        tokio::join!(flood, others);
        assert_eq!((begun.get(), QUEUES.get()), (20, 0));
    }
}
