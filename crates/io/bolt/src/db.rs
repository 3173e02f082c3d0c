//! The handle to an open database, which begins transactions and describes the file.
//!
//! Only write transactions change data pages.

use crate::checksums::Checksums;
use crate::damage::Damage;
use crate::error::Error;
use crate::opening::{Opening, Options};
use crate::read::ReadTx;
use crate::shared::Inner;
use crate::storage::PageFile;
use crate::walk::{Threads, compute_checksums};
use crate::write::WriteTx;
use std::fs::File;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The open read transactions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OpenReaders {
    /// Their number.
    pub count: usize,
    /// Transaction ID that the oldest one reads. Its pages cannot be reused yet.
    pub oldest_txid: Option<u64>,
    /// Transaction ID of the last commit.
    pub current_txid: u64,
    /// Freed pages that cannot be reused yet, because a reader or the last commit may need them.
    pub pending_pages: u64,
}

/// A handle to a database. Clones are cheap and can be used from several threads.
#[derive(Clone)]
pub struct Db(pub(crate) Arc<Inner>);

impl std::fmt::Debug for Db {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let state = self.0.state.lock();
        f.debug_struct("Db")
            .field("path", &self.0.path)
            .field("txid", &state.meta.txid)
            .finish_non_exhaustive()
    }
}

impl Db {
    /// Opens or creates the file at `path`.
    ///
    /// # Errors
    /// [`Error::Locked`] if another process holds the lock. [`Error::NotADatabase`] and [`Error::Damage`] describe
    /// invalid content.
    pub fn open(path: impl AsRef<Path>, options: Options) -> Result<Db, Error> {
        Db::open_waiting(path, options, |_| false)
    }

    /// Like [`Db::open`], but waits for the lock. `on_wait` is called about every 50 ms with the time waited so far,
    /// for example for logging. If it returns `false`, the call fails with [`Error::Locked`].
    ///
    /// # Errors
    /// The same as for [`Db::open`].
    pub fn open_waiting(
        path: impl AsRef<Path>,
        options: Options,
        on_wait: impl FnMut(Duration) -> bool,
    ) -> Result<Db, Error> {
        Db::new(Opening::at(path.as_ref(), options, on_wait)?)
    }

    /// Opens or creates a database in an open file that no other process uses. The file needs no name.
    ///
    /// # Errors
    /// The same as for [`Db::open_on`].
    pub fn open_file(file: &File, options: Options) -> Result<Db, Error> {
        Db::new(Opening::in_file(file, options)?)
    }

    /// Opens or creates a database on any [`PageFile`].
    ///
    /// # Errors
    /// The same as for [`Db::open`], except [`Error::Locked`].
    pub fn open_on(file: Arc<dyn PageFile>, options: Options) -> Result<Db, Error> {
        Db::new(Opening::on(file, options)?)
    }

    /// Opens a database without checksums. Its commits have no stamp.
    fn new(opening: Opening) -> Result<Db, Error> {
        opening.without_checksums().map(Db)
    }

    /// Opens a database whose pages are verified whenever they are read. If `known` are the checksums of the last commit, no
    /// page is read now. Otherwise all pages are read, and compared with the commit's stamp if it has one.
    ///
    /// # Errors
    /// An I/O error or damage.
    pub fn with_checksums(opening: Opening, known: Option<Checksums>) -> Result<Db, Error> {
        opening.with_checksums(known).map(Db)
    }

    /// Writes the last commit's meta page again: with the stamp of its checksums, or without a stamp if the database was opened
    /// without them. Do not call it during a write transaction.
    ///
    /// # Errors
    /// The I/O error.
    pub fn rewrite_stamp(&self) -> Result<(), Error> {
        let (meta, slot) = {
            let mut state = self.0.state.lock();
            state.meta.stamp = state.checksums.as_deref().map(Checksums::stamp);
            (state.meta, state.slot)
        };
        let written = self
            .0
            .file
            .write_at(&meta.page(slot), slot * self.0.page_size as u64);
        written
            .and_then(|()| self.0.file.sync())
            .map_err(|error| Error::io("write a meta page", error))
    }

    /// Reads all pages of the last commit and compares them with its stamp, if it has one.
    ///
    /// # Errors
    /// An I/O error or damage.
    pub fn verify_stamp(&self) -> Result<(), Error> {
        let tx = self.begin_read()?;
        match tx.stamp() {
            Some(_) => compute_checksums(&*self.0.file, &tx.pin().meta, Threads::One).map(drop),
            None => Ok(()),
        }
    }

    /// The damaged pages that reads have met, in ascending order.
    pub fn damage(&self) -> Vec<Damage> {
        let known = self.0.damage.lock();
        let pages = known.pages.iter();
        pages
            .map(|(page, (_, reason))| Damage {
                page: *page,
                reason: reason.clone(),
            })
            .collect()
    }

    /// The number of these pages.
    pub fn damaged_pages(&self) -> usize {
        self.0.damage.lock().pages.len()
    }

    /// Reads the damaged pages again, and forgets those that are sound or free.
    ///
    /// # Errors
    /// The first I/O error of a commit, if one has occurred.
    pub fn recheck_damage(&self) -> Result<(), Error> {
        let mut pages: Vec<u64> = self.0.damage.lock().pages.keys().copied().collect();
        let (tx, mut buf) = (self.begin_read()?, vec![0; self.0.page_size]);
        pages.retain(|page| {
            *page >= tx.pin().meta.high_water || tx.read_pages(*page, &mut buf).is_ok()
        });
        self.0.damage.lock().forget(&pages, tx.pin().meta.txid);
        Ok(())
    }

    /// Begins a read transaction: a consistent view of the last commit that exists until the transaction and all its
    /// buckets are dropped.
    ///
    /// # Errors
    /// The first I/O error of a commit, if one has occurred.
    pub fn begin_read(&self) -> Result<ReadTx, Error> {
        ReadTx::begin(&self.0)
    }

    /// Begins the write transaction. Waits for a running one to end.
    ///
    /// # Errors
    /// [`Error::ReadOnly`], or the first I/O error of a commit.
    pub fn begin_write(&self) -> Result<WriteTx, Error> {
        WriteTx::begin(&self.0)
    }

    /// Makes all commits so far durable, and every later one too. Use it for a file that was filled with
    /// [`Options::no_sync`] and must be reliable from now on. Do not call it during a write transaction.
    ///
    /// # Errors
    /// The I/O error. The file must then not be relied on.
    pub fn make_durable(&self) -> Result<(), Error> {
        self.0
            .file
            .sync()
            .map_err(|e| Error::io("sync what was written without", e))?;
        self.0.no_sync.store(false, Ordering::Release);
        Ok(())
    }

    /// Size from the start of the file to the last used page, as of the last commit, in bytes.
    pub fn size(&self) -> u64 {
        self.0.state.lock().meta.high_water * self.0.page_size as u64
    }

    /// Page size in bytes.
    pub fn page_size(&self) -> usize {
        self.0.page_size
    }

    /// Number of pages that can be reused immediately; 0 for a read-only database.
    pub fn free_pages(&self) -> u64 {
        self.0.allocator.lock().free.free_pages()
    }

    /// [`Db::size`] without free pages and pages freed by the last commits.
    pub fn in_use_bytes(&self) -> u64 {
        let allocator = self.0.allocator.lock();
        let pages = self.0.state.lock().meta.high_water;
        pages.saturating_sub(allocator.free.unused_pages()) * self.0.page_size as u64
    }

    /// Size of the cached pages, in bytes.
    pub fn cached_bytes(&self) -> usize {
        self.0.cache.bytes()
    }

    /// Describes the open read transactions.
    pub fn open_readers(&self) -> OpenReaders {
        let pending_pages = self.0.allocator.lock().free.pending_pages();
        let state = self.0.state.lock();
        OpenReaders {
            count: state.readers.values().map(|r| r.0).sum(),
            oldest_txid: state.readers.keys().next().copied(),
            current_txid: state.meta.txid,
            pending_pages,
        }
    }

    /// Path of the file; `None` after [`Db::open_on`].
    pub fn path(&self) -> Option<&Path> {
        self.0.path.as_deref()
    }
}
