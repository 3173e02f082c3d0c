//! Shares a serving thread between the writes of a connection and everything else, above all the events that they cause.
//!
//! A connection reads more in a turn than it may begin. So an excess does not wait in the socket, where its age is unknown, but here,
//! where a call ends at its deadline and new ones can be refused before they are decoded.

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
#[derive(Debug, Default)]
pub struct WriteTurns {
    /// The cost of the writes since the last turn. The queue is that of this lock.
    spent: tokio::sync::Mutex<u64>,
    backlog: Mutex<Backlog>,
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
        if let Ok(mut spent) = self.spent.try_lock() {
            *spent = 0;
        }
    }

    /// Waits until a write of this size may begin.
    ///
    /// # Errors
    /// [`Refusal`].
    pub async fn wait(&self, bytes: usize, deadline: Option<Instant>) -> Result<(), Refusal> {
        let mut spent = match self
            .spent
            .try_lock()
            .ok()
            .filter(|it| **it < WRITE_TURN_BYTES)
        {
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
        if *spent >= WRITE_TURN_BYTES {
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

    #[tokio::test]
    async fn writes_begin_in_their_order_and_only_some_in_a_turn() {
        let (turns, begun) = (WriteTurns::default(), Cell::new(0));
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
        assert!(tokio::join!(writes, watcher).1 <= 4);
    }
}
