//! Rebuilds the state of the store from the file.
//!
//! One step reads and decodes the revisions, and another adds them to the index. The steps share only batches, so
//! [`FileView::read_ahead`](crate::FileView::read_ahead) can run them on two threads.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;

use crate::backend::View;
use crate::error::Error;
use crate::file::{ReadError, VisitBatch};
use crate::index::Index;
use crate::indexed_fields::IndexedFields;
use crate::revision_batch::{RevisionBatch, StoredRevision};
use crate::schema::{self, Bucket, BucketKey};
use crate::state::State;
use crate::version::{StoredLength, Version};

/// Upper limit for revisions. No real cluster reaches it. A file with a higher one is damaged, and further revisions
/// could overflow.
const REVISION_MAX: i64 = i64::MAX / 2;

/// The result of scanning the file.
pub(crate) struct Restored {
    pub(crate) state: State,
    /// Whether a compaction was scheduled and not finished.
    pub(crate) unfinished: bool,
    /// The lease of each existing key that has one.
    pub(crate) attachments: BTreeMap<Bytes, i64>,
}

/// Reads all revisions and the marks of compactions.
pub(crate) fn scan(view: &View, epoch: u64) -> Result<Restored, Error> {
    let finished = read_mark(view, schema::FINISHED_COMPACT)?;
    let scheduled = read_mark(view, schema::SCHEDULED_COMPACT)?;
    let mut index = Index::default();
    let mut attachments = BTreeMap::new();
    let mut added = Ok(());
    view.file()
        .read_ahead(&|visit| read_revisions(view, visit), &mut |batch| {
            added = add_batch(&mut index, &mut attachments, batch);
            match added {
                Ok(()) => ControlFlow::Continue(()),
                Err(_) => ControlFlow::Break(()),
            }
        })?;
    added?;
    let compacted = finished.unwrap_or(-1).max(scheduled.unwrap_or(-1));
    Ok(Restored {
        state: State {
            // A compaction may have removed the latest revisions, but the current revision must never decrease.
            current: index.newest_main().max(compacted).max(1),
            index,
            compacted,
            kept_from: compacted,
            epoch,
        },
        unfinished: scheduled > finished,
        attachments,
    })
}

/// Passes all revisions to `visit` in batches, the oldest batch first, until it breaks.
fn read_revisions(view: &View, visit: VisitBatch<'_>) -> Result<(), ReadError> {
    let mut batch = RevisionBatch::default();
    let mut ended = None;
    view.scan(Bucket::Key, &[], None, &mut |key, value| {
        match decode(key, value) {
            Ok((key, revision)) => batch.push(key, revision),
            Err(reason) => {
                ended = Some(Err(ReadError(reason)));
                return ControlFlow::Break(());
            }
        }
        if batch.is_full() && visit(batch.take()).is_break() {
            ended = Some(Ok(()));
            return ControlFlow::Break(());
        }
        ControlFlow::Continue(())
    })?;
    ended.unwrap_or_else(|| {
        let _last = visit(batch);
        Ok(())
    })
}

/// Decodes one entry of the key bucket into the user's key and its revision.
fn decode<'v>(key: &[u8], value: &'v [u8]) -> Result<(&'v [u8], StoredRevision), String> {
    let at = BucketKey::decode(key).map_err(|e| e.to_string())?;
    let (main, sub) = (at.revision.main, at.revision.sub);
    let fields = IndexedFields::decode(value)
        .map_err(|e| format!("revision {main}.{sub} holds no key-value: {e}"))?;
    let sub =
        u32::try_from(sub).map_err(|_| format!("sub-revision of {main}.{sub} is too large"))?;
    if main > REVISION_MAX {
        return Err(format!("revision {main}.{sub} is too large"));
    }
    let (created, version, lease) = match at.tombstone {
        true => (0, 0, 0),
        false => (fields.create_revision, fields.version, fields.lease),
    };
    let version = Version {
        main,
        sub,
        tombstone: at.tombstone,
        created,
        version,
        length: StoredLength::new(value.len()),
    };
    Ok((fields.key, StoredRevision { version, lease }))
}

fn add_batch(
    index: &mut Index,
    attachments: &mut BTreeMap<Bytes, i64>,
    mut batch: RevisionBatch,
) -> Result<(), Error> {
    batch.sort();
    let versions = batch.iter().map(|(key, stored)| (key, stored.version));
    index
        .restore(versions)
        .map_err(|Version { main, sub, .. }| {
            Error::Damaged(format!("revision {main}.{sub} is there twice"))
        })?;
    for (key, stored) in batch.iter() {
        if stored.lease == 0 {
            attachments.remove(key);
        } else {
            attachments.insert(Bytes::copy_from_slice(key), stored.lease);
        }
    }
    Ok(())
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
