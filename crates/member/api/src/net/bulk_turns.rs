//! Shares a serving thread between connections that read much data.
//!
//! In each turn of the thread, one call of a connection may produce one piece of a large response. So a connection with a hundred
//! such calls delays the others no more than a connection with one.

use std::future::poll_fn;
use std::sync::OnceLock;
use std::task::Poll;

use futures_util::future::{BoxFuture, FutureExt as _};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

/// The queue of one connection's calls that wait to produce a piece.
#[derive(Debug, Default)]
pub struct BulkTurns(OnceLock<mpsc::UnboundedSender<oneshot::Sender<()>>>);

impl BulkTurns {
    /// Waits for the calls before this one, and for the other tasks of the thread.
    pub async fn next(&self) {
        let (grant, granted) = oneshot::channel();
        // A task grants the turns. A call could not pass them on, because it is not polled while its client does not read.
        let queue = self.0.get_or_init(|| {
            let (queue, waiting) = mpsc::unbounded_channel();
            tokio::spawn(grant_turns(waiting));
            queue
        });
        // Both fail only while the runtime stops.
        let _ = queue.send(grant);
        let _ = granted.await;
    }
}

/// Keeps a call's place in the queue while its wait is interrupted, as that of a watch stream is by each request.
#[derive(Default)]
pub struct Place<'a>(Mutex<Option<BoxFuture<'a, ()>>>);

impl<'a> Place<'a> {
    /// Continues the interrupted wait, or begins `turn`.
    pub async fn wait(&self, turn: impl Future<Output = ()> + Send + 'a) {
        self.0.lock().get_or_insert_with(|| turn.boxed());
        poll_fn(|cx| match &mut *self.0.lock() {
            Some(turn) => turn.poll_unpin(cx),
            None => Poll::Ready(()),
        })
        .await;
        *self.0.lock() = None;
    }
}

async fn grant_turns(mut waiting: mpsc::UnboundedReceiver<oneshot::Sender<()>>) {
    while let Some(grant) = waiting.recv().await {
        if !grant.is_closed() {
            tokio::task::yield_now().await;
            let _ = grant.send(());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures_util::future::join_all;

    use super::*;

    #[tokio::test]
    async fn a_connection_with_many_calls_gets_as_many_turns_as_one_with_a_single_call() {
        let (many, single) = (BulkTurns::default(), BulkTurns::default());
        let pieces = [(); 10].map(|()| Cell::new(0));
        let flood = join_all(pieces.iter().map(async |count| {
            loop {
                many.next().await;
                count.set(count.get() + 1);
            }
        }));
        let other = async {
            for _ in 0..100 {
                single.next().await;
            }
        };
        tokio::select! {
            _ = flood => {}
            () = other => {}
        }
        let pieces = pieces.map(Cell::into_inner);
        assert!(
            pieces.iter().all(|count| (9..=21).contains(count)),
            "{pieces:?}"
        );
    }

    #[tokio::test]
    async fn an_interrupted_wait_keeps_its_place() {
        let turns = BulkTurns::default();
        let place = Place::default();
        assert_eq!(place.wait(turns.next()).now_or_never(), None);
        // This call is behind the interrupted one.
        turns.next().await;
        assert_eq!(place.wait(turns.next()).now_or_never(), Some(()));
        assert_eq!(place.wait(turns.next()).now_or_never(), None);
    }
}
