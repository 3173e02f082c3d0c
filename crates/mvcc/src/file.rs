//! The interface to the database file: an immutable state of it.
//!
//! The server implements it with the page engine. `MemFile` (feature `simulated-disk`) implements it in memory.

use std::ops::ControlFlow;

use bytes::Bytes;
use thiserror::Error;

use crate::revision_batch::RevisionBatch;
use crate::schema::Bucket;

/// The file is unreadable or contains invalid data. The text says what is wrong and where.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{0}")]
pub struct ReadError(pub String);

/// Callback for each key and value. [`ControlFlow::Break`] ends the scan.
pub type Visit<'v> = &'v mut (dyn FnMut(&[u8], &[u8]) -> ControlFlow<()> + 'v);

/// Callback for each batch of revisions. [`ControlFlow::Break`] ends the reading.
pub type VisitBatch<'v> = &'v mut (dyn FnMut(RevisionBatch) -> ControlFlow<()> + 'v);

/// Reads revisions and passes them to its callback.
pub type ReadBatches<'r> = &'r (dyn Fn(VisitBatch<'_>) -> Result<(), ReadError> + Sync + 'r);

/// An immutable state of the database file. Later commits do not affect it.
pub trait FileView: Send + Sync + 'static {
    /// Returns the value of `key`. A missing bucket counts as empty.
    ///
    /// # Errors
    /// The file is unreadable or damaged.
    fn get(&self, bucket: Bucket, key: &[u8]) -> Result<Option<Bytes>, ReadError>;

    /// Visits the keys from `from` (inclusive) to `to` (exclusive, optional) in key order until `visit` breaks.
    ///
    /// # Errors
    /// The file is unreadable or damaged.
    fn scan(
        &self,
        bucket: Bucket,
        from: &[u8],
        to: Option<&[u8]>,
        visit: Visit<'_>,
    ) -> Result<(), ReadError>;

    /// Runs `read` and passes its batches to `visit`, in order. An implementation may run `read` on another thread.
    ///
    /// # Errors
    /// The error of `read`.
    fn read_ahead(&self, read: ReadBatches<'_>, visit: VisitBatch<'_>) -> Result<(), ReadError> {
        read(visit)
    }

    /// Size of the file in bytes.
    fn size(&self) -> u64;

    /// Size of the used part of the file, in bytes.
    fn size_in_use(&self) -> u64;
}
