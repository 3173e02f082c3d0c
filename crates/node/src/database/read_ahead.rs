//! Reads the revisions of the database on one thread while another builds the index from them.

use std::ops::ControlFlow;
use std::sync::mpsc;

use ferrite_mvcc::{ReadBatches, ReadError, VisitBatch};

/// Number of batches that may wait for `visit`.
const BATCHES_AHEAD: usize = 4;

/// Runs `read` on a new thread and passes its batches to `visit` on this one.
pub(super) fn on_thread(read: ReadBatches<'_>, visit: VisitBatch<'_>) -> Result<(), ReadError> {
    std::thread::scope(|scope| {
        let (sender, batches) = mpsc::sync_channel(BATCHES_AHEAD);
        let reader = std::thread::Builder::new().name("read-ahead".to_owned());
        let started = reader.spawn_scoped(scope, move || {
            read(&mut |batch| match sender.send(batch) {
                Ok(()) => ControlFlow::Continue(()),
                Err(_) => ControlFlow::Break(()),
            })
        });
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
