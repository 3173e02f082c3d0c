//! Slows the writes of a connection down while its own watchers are behind. Those of other connections never delay a write.
//!
//! The connection then reads more in a turn than it may begin. So an excess does not wait in the socket, where its age is unknown, but
//! here, where a call ends at its deadline and new ones can be refused before they are decoded.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::Instant;

use ferrite_http2::next_turn;
use ferrite_node::pacing::backlog::Backlog;
use ferrite_node::pacing::constants::WRITE_TURN_BYTES;
use ferrite_node::pacing::fair_queue::cost;
use parking_lot::Mutex;
use tokio::sync::MutexGuard;

/// Why a write does not begin.
#[derive(Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The client sends more writes than the member can answer in time.
    Overloaded,
    /// Its deadline has passed.
    Expired,
}

/// The queue of one connection's writes.
#[derive(Debug)]
pub struct WriteTurns {
    /// The cost of the writes since the last turn. The queue is that of this lock.
    spent: tokio::sync::Mutex<u64>,
    backlog: Mutex<Backlog>,
    /// The number of watch streams that are behind.
    behind: AtomicUsize,
    /// The turns since one of them was left behind. Each raises the cost that a turn may begin, so that the queue does not leave at once.
    good_turns: AtomicU64,
}

impl Default for WriteTurns {
    fn default() -> Self {
        WriteTurns {
            spent: 0.into(),
            backlog: Mutex::default(),
            behind: 0.into(),
            good_turns: u64::MAX.into(),
        }
    }
}

/// A watch stream that has more to send than it has taken.
pub struct Behind<'a>(&'a WriteTurns);

impl Drop for Behind<'_> {
    fn drop(&mut self) {
        self.0.behind.fetch_sub(1, Relaxed);
    }
}

/// A write in the queue.
struct Waiting<'a> {
    backlog: &'a Mutex<Backlog>,
    is_served: bool,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.backlog.lock().leave(self.is_served);
    }
}

impl WriteTurns {
    /// Notes that the other tasks of the thread have had their turn. Writes that wait notice that by themselves.
    pub fn begin_turn(&self) {
        let good_turns = match self.behind.load(Relaxed) {
            0 => self.good_turns.load(Relaxed).saturating_add(1),
            _ => 0,
        };
        self.good_turns.store(good_turns, Relaxed);
        if let Ok(mut spent) = self.spent.try_lock() {
            *spent = 0;
        }
    }

    /// Counts a watch stream as behind, until the result is dropped.
    pub fn mark_behind(&self) -> Behind<'_> {
        self.behind.fetch_add(1, Relaxed);
        Behind(self)
    }

    fn has_room(&self, spent: u64) -> bool {
        spent / WRITE_TURN_BYTES <= self.good_turns.load(Relaxed)
    }

    /// Waits until a write of this size may begin.
    ///
    /// # Errors
    /// [`Refusal`].
    pub async fn wait(&self, bytes: usize, deadline: Option<Instant>) -> Result<(), Refusal> {
        let mut spent = match self.spent.try_lock().ok().filter(|it| self.has_room(**it)) {
            Some(spent) => spent,
            None => self.wait_in_queue(deadline).await?,
        };
        if deadline.is_some_and(|it| it <= Instant::now()) {
            return Err(Refusal::Expired);
        }
        *spent += cost(bytes);
        Ok(())
    }

    async fn wait_in_queue(
        &self,
        deadline: Option<Instant>,
    ) -> Result<MutexGuard<'_, u64>, Refusal> {
        if !self.backlog.lock().try_enter(Instant::now(), deadline) {
            return Err(Refusal::Overloaded);
        }
        let mut waiting = Waiting {
            backlog: &self.backlog,
            is_served: false,
        };
        let mut spent = self.spent.lock().await;
        if !self.has_room(*spent) {
            next_turn().await;
            *spent = 0;
        }
        waiting.is_served = true;
        Ok(spent)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures_util::future::join_all;

    use super::*;

    /// Returns how many of 20 large writes begin before another call has had its turn.
    async fn first_turn(turns: &WriteTurns) -> usize {
        let begun = Cell::new(0);
        turns.begin_turn();
        let writes = join_all((0..20).map(async |number| {
            assert_eq!(
                turns.wait(WRITE_TURN_BYTES as usize / 2, None).await,
                Ok(())
            );
            assert_eq!(begun.replace(number + 1), number);
        }));
        let watcher = async {
            next_turn().await;
            begun.get()
        };
        tokio::join!(writes, watcher).1
    }

    #[tokio::test]
    async fn writes_begin_in_their_order_and_wait_only_for_watchers_that_are_behind() {
        let turns = WriteTurns::default();
        assert_eq!(first_turn(&turns).await, 20);
        let behind = turns.mark_behind();
        assert!(first_turn(&turns).await <= 4);
        drop(behind);
        assert!(first_turn(&turns).await <= 8);
        (0..10).for_each(|_| turns.begin_turn());
        assert_eq!(first_turn(&turns).await, 20);
    }
}
