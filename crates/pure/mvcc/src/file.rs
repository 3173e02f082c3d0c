//! The interface to the database file: an immutable state of it.
//!
//! The server implements it with the page engine. `MemFile` (feature `simulated-disk`) implements it in memory.

use std::ops::{ControlFlow, Range};

use bytes::Bytes;

use crate::error::ReadError;
use crate::revision_batch::RevisionBatch;
use crate::schema::{Bucket, BucketKey};
use crate::summary::{Summary, VisitSummary};

/// Callback for each key and value. [`ControlFlow::Break`] ends the scan.
pub type Visit<'v> = &'v mut (dyn FnMut(&[u8], &[u8]) -> ControlFlow<()> + 'v);

/// A record of the key bucket that the index knows, and where it goes in a buffer.
#[derive(Debug, Clone)]
pub struct Record {
    /// Its key.
    pub key: BucketKey,
    /// The CRC-32C of its value.
    pub checksum: u32,
    /// The place of its value in the buffer.
    pub place: Range<usize>,
}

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

    /// Copies the values of records, which are in ascending order, to their places in `out`. Returns the position of the first record that
    /// is missing or has another length, if there is one.
    ///
    /// # Errors
    /// The file is unreadable or damaged.
    fn read_records(&self, records: &[Record], out: &mut [u8]) -> Result<Option<usize>, ReadError> {
        for (position, Record { key, place, .. }) in records.iter().enumerate() {
            match self.get(Bucket::Key, &key.encode())? {
                Some(value) if value.len() == place.len() => {
                    out[place.clone()].copy_from_slice(&value);
                }
                _ => return Ok(Some(position)),
            }
        }
        Ok(None)
    }

    /// Runs `read`, whose reads of this file fail instead of waiting for the device. Returns whether none has failed for that reason.
    fn is_cached(&self, read: &mut dyn FnMut()) -> bool {
        read();
        true
    }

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

    /// Visits the summaries of all revisions, the oldest first. An implementation may know them without reading the values.
    ///
    /// # Errors
    /// The file is unreadable or damaged.
    fn summaries(&self, visit: VisitSummary<'_>) -> Result<(), ReadError> {
        read_summaries(self, visit)
    }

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

/// Visits the summaries of all revisions by reading every value.
///
/// # Errors
/// The file is unreadable or damaged.
pub fn read_summaries(
    file: &(impl FileView + ?Sized),
    visit: VisitSummary<'_>,
) -> Result<(), ReadError> {
    let mut outcome = Ok(());
    file.scan(
        Bucket::Key,
        &[],
        None,
        &mut |key, value| match Summary::of(key, value) {
            Ok(summary) => visit(summary),
            Err(error) => {
                outcome = Err(error);
                ControlFlow::Break(())
            }
        },
    )?;
    outcome
}
