//! The new database while it is built.

use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use ferrite_apply::Applier;
use ferrite_bolt::{Db, Opening, Options};
use ferrite_mvcc::Backend;
use ferrite_mvcc::schema::{self, Bucket, Revision};
use ferrite_node::database::engine::DatabaseView;
use ferrite_proto::mvccpb::KeyValue;
use prost::Message;

use super::error::SalvageError;

/// The revision is raised by this much, as by `backup restore`: more than any hole has held.
const REVISION_BUMP: i64 = 1_000_000_000;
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
                into.change_all(batch.iter(bucket).map(|(key, value)| (key, value.cloned())))?;
            }
            tx.commit()?;
        }
        let view = Arc::new(DatabaseView::open(&self.db)?);
        self.backend.commit_done(view.clone());
        Ok(view)
    }

    /// Removes the history and the alarms, raises the revision, and closes the file. Returns the new revision.
    pub fn finish(self, applier: Applier) -> Result<i64, SalvageError> {
        let store = applier.store();
        if store.compact_revision() < store.current_revision() {
            store.compact(store.current_revision())?;
        }
        while store.compaction_pending() {
            store.compaction_step(COMPACTION_STEP);
            self.commit_if_due()?;
        }
        // An alarm names a member of the old cluster.
        self.backend
            .view()
            .scan(Bucket::Alarm, &[], None, &mut |key, _| {
                self.backend.delete(Bucket::Alarm, key);
                ControlFlow::Continue(())
            })?;
        let revision = store.current_revision() + REVISION_BUMP;
        let mark = Revision::new(revision, 0).encode();
        // `snapshot restore` takes the last key for the revision of a file, and raises it by the same empty pair.
        self.put(Bucket::Key, &mark, &[])?;
        for name in [schema::SCHEDULED_COMPACT, schema::FINISHED_COMPACT] {
            self.put(Bucket::Meta, name.as_bytes(), &mark)?;
        }
        self.commit()?;
        self.db.make_durable()?;
        Ok(revision)
    }
}
