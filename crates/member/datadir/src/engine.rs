//! Implements the store's database traits on a file in bbolt's format.

use std::collections::BTreeMap;
use std::io;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use ferrite_bolt::{
    Bucket as BoltBucket, CommitStats, Db, Error as BoltError, Opening, Options, ReadTx, Wanted,
    WriteTx,
};
use ferrite_failpoints::failpoint;
use ferrite_mvcc::file::read_summaries;
use ferrite_mvcc::schema::Bucket;
use ferrite_mvcc::{
    Batch, FileView, ReadBatches, ReadError, Record, Summary, VisitBatch, VisitSummary,
};
use ferrite_wal::fs::OpenMode;
use parking_lot::Mutex;

use super::index_file::{IndexFile, LiveRevisions, Location, Section};
use super::read_ahead;
use crate::DatabaseOptions;

impl DatabaseOptions {
    pub(super) fn engine(self) -> Options {
        Options {
            no_sync: self.no_sync,
            cache_bytes: self.cache_bytes,
            ..Options::default()
        }
    }
}

/// The pages of the key bucket are packed, because new keys are always the largest.
const KEY_FILL_PERCENT: f64 = 1.0;

/// Most changes that a commit holds in memory. Each takes about 350 bytes there, and one request can delete any number of keys.
const CHANGES_AT_ONCE: usize = 8192;

/// An immutable view of the file.
pub struct DatabaseView {
    tx: ReadTx,
    /// Each write asks for this, and must not wait for the lock of a commit.
    in_use_bytes: u64,
    buckets: BTreeMap<Bucket, BoltBucket>,
    /// Whether the file is on a simulated disk, which only the simulator's thread may use.
    is_simulated: bool,
    /// The part of the index file that describes this commit.
    index: Option<Section>,
    io_error: OnceLock<BoltError>,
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
            in_use_bytes: tx.in_use_bytes(),
            tx,
            buckets,
            is_simulated: db.path().is_none(),
            index: None,
            io_error: OnceLock::new(),
        })
    }

    fn bucket(&self, bucket: Bucket) -> Option<&BoltBucket> {
        self.buckets.get(&bucket)
    }

    /// The part of the index file that describes this commit, if there is one.
    pub fn index(&self) -> Option<Section> {
        self.index.clone()
    }

    /// The underlying read transaction, used to copy the file.
    pub fn tx(&self) -> &ReadTx {
        &self.tx
    }

    /// The first error of a read that is no sign of damage. A [`ReadError`] has only its text.
    pub fn io_error(&self) -> Option<&BoltError> {
        self.io_error.get()
    }

    fn read_error(&self, error: BoltError) -> ReadError {
        let text = error.to_string();
        let is_miss = matches!(&error, BoltError::Io { source, .. } if source.kind() == std::io::ErrorKind::WouldBlock);
        if !error.is_damage() && !is_miss {
            self.io_error.get_or_init(|| error);
        }
        ReadError(text)
    }
}

impl FileView for DatabaseView {
    fn get(&self, bucket: Bucket, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        match self.bucket(bucket) {
            Some(found) => found.get(key).map_err(|error| self.read_error(error)),
            None => Ok(None),
        }
    }

    fn read_records(&self, records: &[Record], out: &mut [u8]) -> Result<Option<usize>, ReadError> {
        let Some(bucket) = self.bucket(Bucket::Key) else {
            return Ok((!records.is_empty()).then_some(0));
        };
        let wanted = records.iter().map(|record| Wanted {
            key: record.key.encode(),
            checksum: record.checksum,
            place: record.place.clone(),
        });
        (bucket.read_values(&Vec::from_iter(wanted), out)).map_err(|error| self.read_error(error))
    }

    fn is_cached(&self, read: &mut dyn FnMut()) -> bool {
        ferrite_os::reads::from_cache(read).is_some()
    }

    fn scan(
        &self,
        bucket: Bucket,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>,
    ) -> Result<(), ReadError> {
        match self.bucket(bucket) {
            Some(found) => found
                .scan(from, to, visit)
                .map_err(|error| self.read_error(error)),
            None => Ok(()),
        }
    }

    fn summaries(&self, visit: VisitSummary<'_>) -> Result<(), ReadError> {
        let Some(index) = self.index() else {
            return read_summaries(self, visit);
        };
        let (mut revisions, mut flow) = (LiveRevisions::new(index), ControlFlow::Continue(()));
        let mut visited = None;
        let revision_of = |summary: &Summary<'_>| Some((summary.version.main, summary.version.sub));
        while flow.is_continue() {
            let step = revisions.step(|summary| {
                if flow.is_continue() {
                    visited = revision_of(&summary);
                    flow = visit(summary);
                }
                Ok(())
            });
            match step {
                Ok(Some(_)) => {}
                Ok(None) => break,
                Err(error) => {
                    tracing::warn!(%error, "cannot read the index file; reading the database");
                    // The database continues after the last revision that `visit` has received.
                    return read_summaries(
                        self,
                        &mut |summary| match revision_of(&summary) > visited {
                            true => visit(summary),
                            false => ControlFlow::Continue(()),
                        },
                    );
                }
            }
        }
        Ok(())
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
        self.in_use_bytes
    }
}

/// The file, open for writing.
#[derive(Clone)]
pub struct Engine {
    db: Db,
    /// The index file, unless it could not be written.
    index: Arc<Mutex<Option<IndexFile>>>,
    /// Held until both files have a commit.
    committing: Arc<Mutex<()>>,
}

impl Engine {
    /// Opens a file without an index file, and creates missing buckets.
    ///
    /// # Errors
    /// The file is damaged or unreadable.
    #[cfg(feature = "simulated-disk")]
    pub fn open(path: &Path, options: DatabaseOptions) -> Result<Self, BoltError> {
        Engine::with(Db::with_checksums(lock(path, options.engine())?.0, None)?)
    }

    /// Opens a file with its index file, and creates missing buckets. If the index file does not describe the last commit, it
    /// is built again.
    pub(super) fn indexed(opening: Opening, location: Location) -> Result<Self, BoltError> {
        let found = location.search(opening.stamp(), OpenMode::Write);
        let known = found.as_ref().map(|found| found.checksums.clone());
        let engine = Engine::with(Db::with_checksums(opening, known)?)?;
        let view = DatabaseView::open(&engine.db)?;
        let index = match (found, view.tx.checksums()) {
            (Some(found), _) => IndexFile::resume(location.clone(), found),
            (None, Some(checksums)) => {
                tracing::info!(path = %location.path.display(), "db-size-bytes" = view.size(), "building the index file from the database");
                IndexFile::build(location.clone(), &view, checksums)
            }
            (None, None) => return Ok(engine),
        };
        *engine.index.lock() = index
            .inspect_err(|error| abandon_index(&location, error))
            .ok();
        Ok(engine)
    }

    /// Takes an open database and creates missing buckets.
    pub fn with(db: Db) -> Result<Self, BoltError> {
        let engine = Engine {
            db,
            index: Arc::default(),
            committing: Arc::default(),
        };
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
        let mut view = DatabaseView::open(&self.db)?;
        if let (Some(index), Some(checksums)) = (&*self.index.lock(), view.tx.checksums()) {
            view.index = index.section(checksums.stamp());
        }
        Ok(Arc::new(view))
    }

    /// Like [`Engine::view`], but waits for a commit in progress, at whose end a view can lack its part of the index file.
    ///
    /// # Errors
    /// The file is damaged or unreadable.
    pub fn settled_view(&self) -> Result<Arc<DatabaseView>, BoltError> {
        let _no_commit = self.committing.lock();
        self.view()
    }

    /// Writes a batch in one durable commit.
    ///
    /// # Errors
    /// Damage, and nothing was written. Or an I/O error: every later call fails too.
    pub fn commit(&self, batch: &Batch) -> Result<CommitStats, BoltError> {
        failpoint("beforeStartDBTxn");
        let mut tx = self.db.begin_write()?;
        failpoint("afterStartDBTxn");
        failpoint("beforeWritebackBuf");
        write_changes(&mut tx, batch, |_, _| true)?;
        failpoint("afterWritebackBuf");
        failpoint("beforeCommit");
        self.finish(tx, batch)
    }

    /// Writes verified pairs of the key bucket again, which replaces their damaged leaves. Deleted ones stay deleted.
    ///
    /// # Errors
    /// As for [`Engine::commit`].
    pub fn rewrite(&self, pairs: &[(Bytes, Bytes)]) -> Result<(), BoltError> {
        let mut tx = self.db.begin_write()?;
        let mut keys = tx.bucket_mut(Bucket::Key.name().as_bytes())?;
        keys.set_fill_percent(KEY_FILL_PERCENT);
        for (key, value) in pairs {
            if keys.contains(key)? {
                keys.put(key, value)?;
            }
        }
        self.finish(tx, &Batch::default()).map(drop)
    }

    /// Commits `tx`, which adds and deletes the revisions of `batch`.
    fn finish(&self, tx: WriteTx, batch: &Batch) -> Result<CommitStats, BoltError> {
        let _committing = self.committing.lock();
        let stats = tx.commit_recording(|pages| {
            self.update_index(|index| index.append(batch, pages));
            self.sync_index_if_damaged();
        })?;
        failpoint("afterCommit");
        if let Some(checksums) = self.db.begin_read()?.checksums() {
            let is_damaged = self.db.damaged_pages() > 0;
            self.update_index(|index| index.committed(checksums, is_damaged));
            self.sync_index_if_damaged();
        }
        Ok(stats)
    }

    /// Makes the index file durable while a page is damaged: it could not be built again from that database.
    pub fn sync_index_if_damaged(&self) {
        if self.db.damaged_pages() > 0
            && let Some(Err(error)) = self.index.lock().as_ref().map(IndexFile::sync)
        {
            tracing::warn!(%error, "cannot sync the index file");
        }
    }

    /// Takes over the index file of a database with the same content, which this one has replaced.
    pub fn take_index(&self, old: &Engine) -> Result<(), BoltError> {
        *self.index.lock() = old.index.lock().take();
        if let Some(checksums) = self.db.begin_read()?.checksums() {
            self.update_index(|index| index.replace_pages(checksums));
        }
        Ok(())
    }

    /// Verifies the index file. If it is damaged, gives it up and returns true. `pause` is called after each frame.
    ///
    /// The file of a damaged database is kept, because nothing else has the checksums that locate the damage.
    pub fn drop_damaged_index(&self, pause: &mut dyn FnMut()) -> bool {
        let index = self.view().ok().and_then(|view| view.index());
        // A read error may pass.
        let verified =
            index.map(|index| index.clone().verify(pause).or_else(|_| index.verify(pause)));
        let (Some(Err(error)), 0) = (verified, self.db.damaged_pages()) else {
            return false;
        };
        self.update_index(|_| Err(error));
        true
    }

    /// Changes the index file. If that fails, the member continues without the file.
    fn update_index(&self, update: impl FnOnce(&mut IndexFile) -> io::Result<()>) {
        let mut index = self.index.lock();
        if let Some(Err(error)) = index.as_mut().map(update)
            && let Some(failed) = index.take()
        {
            match self.db.damaged_pages() {
                0 => abandon_index(&failed.location, &error),
                _ => {
                    tracing::error!(%error, "cannot continue the index file of a damaged database")
                }
            }
        }
    }

    /// Commits the changes that `wanted` accepts to the copy of a defragmentation. It passes no failpoints, because the batch
    /// has passed them on its way into the database.
    pub fn commit_part(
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

fn abandon_index(location: &Location, error: &io::Error) {
    tracing::warn!(path = %location.path.display(), %error, "cannot keep the index file; the next start reads the whole database");
    location.remove();
}

/// Locks the file at `path`. Waits while another process holds the lock. The second result says whether it had to wait.
pub(super) fn lock(path: &Path, options: Options) -> Result<(Opening, bool), BoltError> {
    let (mut told, mut has_waited) = (false, false);
    let opening = Opening::at(path, options, |waited| {
        has_waited = true;
        if waited >= Duration::from_secs(10) && !std::mem::replace(&mut told, true) {
            tracing::warn!(path = %path.display(), took = ?waited, "db file is flocked by another process, or taking too long");
        }
        true
    })?;
    Ok((opening, has_waited))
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
        while changes.peek().is_some() {
            let mut into = tx.bucket_mut(bucket.name().as_bytes())?;
            if bucket == Bucket::Key {
                into.set_fill_percent(KEY_FILL_PERCENT);
            }
            into.change_all(changes.by_ref().take(CHANGES_AT_ONCE))?;
            if changes.peek().is_some() {
                tx.write_pages()?;
            }
        }
    }
    Ok(())
}
