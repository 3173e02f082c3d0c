//! Rebuilds the state of the store from the file.
//!
//! One step reads and decodes the revisions, and another adds them to the index. The steps share only batches, so
//! [`FileView::read_ahead`](crate::FileView::read_ahead) can run them on two threads.

use std::ops::ControlFlow;

use crate::backend::View;
use crate::error::{Error, ReadError};
use crate::file::{FileView, VisitBatch};
use crate::index::Index;
use crate::revision_batch::RevisionBatch;
use crate::schema::{self, Bucket, BucketKey};
use crate::state::State;
use crate::summary::REVISION_MAX;
use crate::version::Version;

/// The result of scanning the file.
pub(crate) struct Restored {
    pub(crate) state: State,
    /// Whether a compaction was scheduled and not finished.
    pub(crate) unfinished: bool,
}

/// Reads the summaries of all revisions and the marks of compactions. The view must have no buffered revisions.
pub(crate) fn scan(view: &View, epoch: u64) -> Result<Restored, Error> {
    let finished = read_mark(view, schema::FINISHED_COMPACT)?;
    let scheduled = read_mark(view, schema::SCHEDULED_COMPACT)?;
    let mut index = Index::default();

    let mut added = Ok(());
    view.file()
        .read_ahead(&|visit| read_revisions(view.file(), visit), &mut |batch| {
            added = add_batch(&mut index, batch);
            match added {
                Ok(()) => ControlFlow::Continue(()),
                Err(_) => ControlFlow::Break(()),
            }
        })?;
    added?;
    let compacted = finished.unwrap_or(-1).max(scheduled.unwrap_or(-1));
    index.end_restore(compacted);
    Ok(Restored {
        state: State {
            // A compaction may have removed the latest revisions, but the current revision must never decrease.
            current: index.newest_main().max(compacted).max(1),
            index,
            compacted,
            kept_from: compacted,
            epoch,
            retired: None,
        },
        unfinished: scheduled > finished,
    })
}

/// Passes all revisions to `visit` in batches, the oldest batch first, until it breaks.
fn read_revisions(file: &dyn FileView, visit: VisitBatch<'_>) -> Result<(), ReadError> {
    let mut batch = RevisionBatch::default();
    let mut flow = ControlFlow::Continue(());
    file.summaries(&mut |summary| {
        batch.push(summary);
        if batch.is_full() {
            flow = visit(batch.take());
        }
        flow
    })?;
    if flow.is_continue() {
        let _last = visit(batch);
    }
    Ok(())
}

fn add_batch(index: &mut Index, mut batch: RevisionBatch) -> Result<(), Error> {
    batch.sort();
    index
        .restore(batch.iter())
        .map_err(|Version { main, sub, .. }| {
            Error::Damaged(format!("revision {main}.{sub} is there twice"))
        })
}

fn read_mark(view: &View, name: &str) -> Result<Option<i64>, Error> {
    let Some(bytes) = view.get(Bucket::Meta, name.as_bytes())? else {
        return Ok(None);
    };
    match BucketKey::decode(&bytes) {
        Ok(key) if key.revision.main <= REVISION_MAX => Ok(Some(key.revision.main)),
        _ => Err(Error::Damaged(format!("meta key {name} is no revision"))),
    }
}
