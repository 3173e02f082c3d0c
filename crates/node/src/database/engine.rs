//! Implements the store's database traits on a file in bbolt's format.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ferrite_bolt::{
    Bucket as BoltBucket, CommitStats, Db, Error as BoltError, Options, PageFile, ReadTx, WriteTx,
};
use ferrite_failpoints::failpoint;
use ferrite_mvcc::schema::Bucket;
use ferrite_mvcc::{Batch, FileView, ReadBatches, ReadError, VisitBatch};

use super::read_ahead;
use crate::config::DatabaseOptions;

impl DatabaseOptions {
    fn engine(self) -> Options {
        Options {
            no_sync: self.no_sync,
            cache_bytes: self.cache_bytes,
            ..Options::default()
        }
    }
}

/// The pages of the key bucket are packed, because new keys are always the largest.
const KEY_FILL_PERCENT: f64 = 1.0;

/// An immutable view of the file.
pub struct DatabaseView {
    tx: ReadTx,
    buckets: BTreeMap<Bucket, BoltBucket>,
    /// Whether the file is on a simulated disk, which only the simulator's thread may use.
    is_simulated: bool,
}

impl DatabaseView {
    /// Takes a view of the last commit.
    ///
    /// # Errors
    /// The file is damaged or unreadable.
    pub fn open(db: &Db) -> Result<Self, BoltError> {
        let tx = db.begin_read()?;
        let mut buckets = BTreeMap::new();
        for bucket in Bucket::ALL {
            if let Some(found) = tx.bucket(bucket.name().as_bytes())? {
                buckets.insert(bucket, found);
            }
        }
        Ok(DatabaseView {
            tx,
            buckets,
            is_simulated: db.path().is_none(),
        })
    }

    fn bucket(&self, bucket: Bucket) -> Option<&BoltBucket> {
        self.buckets.get(&bucket)
    }

    /// The underlying read transaction, used to copy the file.
    pub fn tx(&self) -> &ReadTx {
        &self.tx
    }
}

fn read_error(error: BoltError) -> ReadError {
    ReadError(error.to_string())
}

impl FileView for DatabaseView {
    fn get(&self, bucket: Bucket, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        match self.bucket(bucket) {
            Some(found) => found.get(key).map_err(read_error),
            None => Ok(None),
        }
    }

    fn scan(
        &self,
        bucket: Bucket,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>,
    ) -> Result<(), ReadError> {
        match self.bucket(bucket) {
            Some(found) => found.scan(from, to, visit).map_err(read_error),
            None => Ok(()),
        }
    }

    fn read_ahead(&self, read: ReadBatches<'_>, visit: VisitBatch<'_>) -> Result<(), ReadError> {
        match self.is_simulated {
            true => read(visit),
            false => read_ahead::on_thread(read, visit),
        }
    }

    fn size(&self) -> u64 {
        self.tx.size()
    }

    fn size_in_use(&self) -> u64 {
        self.tx.in_use_bytes()
    }
}

/// The file, open for writing.
#[derive(Clone)]
pub struct Engine {
    db: Db,
}

impl Engine {
    /// Opens the file and creates missing buckets. Waits while another process holds its lock.
    ///
    /// # Errors
    /// The file is damaged or unreadable.
    pub fn open(path: &Path, options: DatabaseOptions) -> Result<Self, BoltError> {
        let mut told = false;
        let db = Db::open_waiting(path, options.engine(), |waited| {
            if waited >= Duration::from_secs(10) && !told {
                told = true;
                tracing::warn!(
                    path = %path.display(),
                    took = ?waited,
                    "db file is flocked by another process, or taking too long"
                );
            }
            true
        })?;
        Engine::with(db)
    }

    /// Opens a database on other page storage and creates missing buckets.
    ///
    /// # Errors
    /// The pages are damaged or unreadable.
    pub fn open_on(pages: Arc<dyn PageFile>, options: DatabaseOptions) -> Result<Self, BoltError> {
        Engine::with(Db::open_on(pages, options.engine())?)
    }

    /// Takes an open database and creates missing buckets.
    pub(crate) fn with(db: Db) -> Result<Self, BoltError> {
        let engine = Engine { db };
        engine.create_buckets()?;
        Ok(engine)
    }

    fn create_buckets(&self) -> Result<(), BoltError> {
        let missing = {
            let tx = self.db.begin_read()?;
            let mut missing = false;
            for bucket in Bucket::ALL {
                missing |= tx.bucket(bucket.name().as_bytes())?.is_none();
            }
            missing
        };
        if missing {
            let mut tx = self.db.begin_write()?;
            for bucket in Bucket::ALL {
                tx.create_bucket_if_missing(bucket.name().as_bytes())?;
            }
            tx.commit()?;
        }
        Ok(())
    }

    /// A view of the file's current state.
    ///
    /// # Errors
    /// The file is damaged or unreadable.
    pub fn view(&self) -> Result<Arc<DatabaseView>, BoltError> {
        DatabaseView::open(&self.db).map(Arc::new)
    }

    /// Writes a batch in one durable commit.
    ///
    /// # Errors
    /// The I/O error. Every later call fails too.
    pub fn commit(&self, batch: &Batch) -> Result<CommitStats, BoltError> {
        failpoint("beforeStartDBTxn");
        let mut tx = self.db.begin_write()?;
        failpoint("afterStartDBTxn");
        failpoint("beforeWritebackBuf");
        write_changes(&mut tx, batch, |_, _| true)?;
        failpoint("afterWritebackBuf");
        failpoint("beforeCommit");
        let stats = tx.commit()?;
        failpoint("afterCommit");
        Ok(stats)
    }

    /// Commits the changes that `wanted` accepts to the copy of a defragmentation. It passes no failpoints, because the batch
    /// has passed them on its way into the database.
    pub(crate) fn commit_part(
        &self,
        batch: &Batch,
        wanted: impl Fn(Bucket, &[u8]) -> bool,
    ) -> Result<(), BoltError> {
        let mut tx = self.db.begin_write()?;
        write_changes(&mut tx, batch, wanted)?;
        tx.commit().map(drop)
    }

    /// The open file.
    pub fn db(&self) -> &Db {
        &self.db
    }
}

fn write_changes(
    tx: &mut WriteTx,
    batch: &Batch,
    wanted: impl Fn(Bucket, &[u8]) -> bool,
) -> Result<(), BoltError> {
    for bucket in Bucket::ALL {
        let mut changes = batch
            .iter(bucket)
            .filter(|(key, _)| wanted(bucket, key))
            .peekable();
        if changes.peek().is_none() {
            continue;
        }
        let mut into = tx.bucket_mut(bucket.name().as_bytes())?;
        if bucket == Bucket::Key {
            into.set_fill_percent(KEY_FILL_PERCENT);
        }
        into.change_all(changes.map(|(key, value)| (key, value.cloned())))?;
    }
    Ok(())
}
