//! The new database while it is built.

use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use ferrite_apply::Applier;
use ferrite_bolt::{Db, Opening, Options};
use ferrite_datadir::engine::DatabaseView;
use ferrite_mvcc::Backend;
use ferrite_mvcc::schema::{self, Bucket, Revision};
use ferrite_proto::mvccpb::KeyValue;
use prost::Message;

use super::error::SalvageError;
use crate::restore::raised;

/// Changes are committed when they have this many bytes.
const BATCH_BYTES: usize = 16 << 20;
/// Revisions that one step of the compaction removes.
const COMPACTION_STEP: usize = 10_000;

/// A database that is synced only when it is finished.
pub struct Draft {
    db: Db,
    pub backend: Backend,
    /// The value that stands for a lost one. It is random, so no request contains it.
    pub placeholder: Bytes,
}

impl Draft {
    pub fn create(path: &Path, placeholder: &str) -> Result<Self, SalvageError> {
        let options = Options {
            no_sync: true,
            ..Options::default()
        };
        let db = Db::with_checksums(Opening::at(path, options, |_| false)?, None)?;
        let backend = Backend::new(Arc::new(DatabaseView::open(&db)?));
        Ok(Draft {
            db,
            backend,
            placeholder: placeholder.to_owned().into(),
        })
    }

    pub fn put(&self, bucket: Bucket, key: &[u8], value: &[u8]) -> Result<(), SalvageError> {
        self.backend.put(bucket, key, value);
        self.commit_if_due()
    }

    /// Stores a put whose value is lost.
    pub fn put_placeholder(&self, at: Revision, pair: KeyValue) -> Result<(), SalvageError> {
        let pair = KeyValue {
            value: self.placeholder.clone(),
            ..pair
        };
        self.put(Bucket::Key, &at.encode(), &pair.encode_to_vec())
    }

    pub fn commit_if_due(&self) -> Result<(), SalvageError> {
        if self.backend.live().1 >= BATCH_BYTES {
            self.commit()?;
        }
        Ok(())
    }

    /// Commits the pending changes, and returns the state of the file.
    pub fn commit(&self) -> Result<Arc<DatabaseView>, SalvageError> {
        if let Some(batch) = self.backend.freeze() {
            let mut tx = self.db.begin_write()?;
            for bucket in Bucket::ALL {
                let mut into = tx.create_bucket_if_missing(bucket.name().as_bytes())?;
                into.set_fill_percent(1.0);
                into.change_all(batch.iter(bucket))?;
            }
            tx.commit()?;
        }
        let view = Arc::new(DatabaseView::open(&self.db)?);
        self.backend.commit_done(view.clone());
        Ok(view)
    }

    /// Copies all records of another database, with its pending changes.
    pub fn copy(&self, from: &Backend) -> Result<(), SalvageError> {
        let view = from.view();
        for bucket in Bucket::ALL {
            let mut written = Ok(());
            view.scan(bucket, &[], None, &mut |key, value| {
                written = self.put(bucket, key, value);
                match written {
                    Ok(()) => ControlFlow::Continue(()),
                    Err(_) => ControlFlow::Break(()),
                }
            })?;
            written?;
        }
        Ok(())
    }

    /// Commits, syncs and closes the file.
    pub fn close(self) -> Result<(), SalvageError> {
        self.commit()?;
        Ok(self.db.make_durable()?)
    }
}

/// Removes the history and the alarms, and raises the revision by `bump`, which is not 0. Returns the new revision.
/// The changes stay pending, unless `after_step` commits them.
pub fn end_history(
    applier: &Applier,
    bump: u64,
    after_step: impl Fn() -> Result<(), SalvageError>,
) -> Result<i64, SalvageError> {
    let (store, backend) = (applier.store(), applier.backend());
    let revision = raised(store.current_revision(), bump)?;
    if store.compact_revision() < store.current_revision() {
        store.compact(store.current_revision())?;
    }
    while store.compaction_pending() {
        store.compaction_step(COMPACTION_STEP);
        after_step()?;
    }
    // An alarm names a member of the old cluster.
    let alarms = backend.view_of(Bucket::Alarm, &[], None);
    alarms.scan(Bucket::Alarm, &[], None, &mut |key, _| {
        backend.delete(Bucket::Alarm, key);
        ControlFlow::Continue(())
    })?;
    let mark = Revision::new(revision, 0).encode();
    // `snapshot restore` takes the last key for the revision of a file, and raises it by the same empty pair.
    backend.put(Bucket::Key, &mark, &[]);
    for name in [schema::SCHEDULED_COMPACT, schema::FINISHED_COMPACT] {
        backend.put(Bucket::Meta, name.as_bytes(), &mark);
    }
    Ok(revision)
}
