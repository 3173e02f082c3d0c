//! Reads the revisions of the database on one thread while another builds the index from them.

use std::ops::ControlFlow;
use std::sync::mpsc::{self, SyncSender, TrySendError};

use ferrite_mvcc::{ReadBatches, ReadError, RevisionBatch, VisitBatch};

/// Number of batches that may wait for `visit`. Each takes several MiB or more.
const BATCHES_AHEAD: usize = 1;

/// Runs `read` on a new thread and passes its batches to `visit` on this one.
pub(super) fn on_thread(read: ReadBatches<'_>, visit: VisitBatch<'_>) -> Result<(), ReadError> {
    std::thread::scope(|scope| {
        let (sender, batches) = mpsc::sync_channel(BATCHES_AHEAD);
        let reader = std::thread::Builder::new().name("read-ahead".to_owned());
        let started = reader.spawn_scoped(scope, move || read(&mut |batch| send(&sender, batch)));
        let Ok(reader) = started else {
            // The system has no more threads.
            return read(visit);
        };
        // This drops the receiver, so that the reader also ends if `visit` breaks.
        let _ended = batches.into_iter().try_for_each(visit);
        reader
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// Sends a batch. If the channel is full, the thread that builds the index is the slower one, so this thread sorts the batch.
fn send(sender: &SyncSender<RevisionBatch>, batch: RevisionBatch) -> ControlFlow<()> {
    let is_sent = match sender.try_send(batch) {
        Err(TrySendError::Full(mut batch)) => {
            batch.sort();
            sender.send(batch).is_ok()
        }
        other => other.is_ok(),
    };
    match is_sent {
        true => ControlFlow::Continue(()),
        false => ControlFlow::Break(()),
    }
}
