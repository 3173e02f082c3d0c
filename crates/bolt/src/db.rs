//! The handle to an open database, which begins transactions and describes the file.
//!
//! Only write transactions change data pages.

use crate::cache::PageCache;
use crate::error::Error;
use crate::format::{PAGE_SIZE_DEFAULT, page_size_ok};
use crate::freelist::FreeList;
use crate::meta::{choose_meta, create_if_new, length};
use crate::read::ReadTx;
use crate::shared::{Inner, PageAllocator, State};
use crate::storage::{DiskFile, PageFile};
use crate::walk::{self, Threads};
use crate::write::WriteTx;
use parking_lot::{Condvar, Mutex};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Options for opening a database.
#[derive(Debug, Clone)]
pub struct Options {
    /// Open with a shared lock and without changes. Free pages are not counted.
    pub read_only: bool,
    /// Do not sync. This is fast, but a power failure may destroy the file.
    pub no_sync: bool,
    /// Store the free list with every commit. etcd does not do this; the list is then rebuilt when the file is
    /// opened.
    pub store_freelist: bool,
    /// Page size for a new file, in bytes; 4096 by default. An existing file keeps its page size.
    pub page_size: Option<usize>,
    /// Maximum size of the page cache, in bytes.
    pub cache_bytes: usize,
}

impl Default for Options {
    fn default() -> Self {
        Options {
            read_only: false,
            no_sync: false,
            store_freelist: false,
            page_size: None,
            cache_bytes: 64 << 20,
        }
    }
}

/// The open read transactions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OpenReaders {
    /// Their number.
    pub count: usize,
    /// Transaction ID that the oldest one reads. Pages freed after it cannot be reused yet.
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
        let path = path.as_ref();
        let file = DiskFile::open(path, options.read_only, on_wait)?;
        Db::open_at(Arc::new(file), options, Some(path.to_path_buf()))
    }

    /// Opens or creates a database on any [`PageFile`].
    ///
    /// # Errors
    /// The same as for [`Db::open`], except [`Error::Locked`].
    pub fn open_on(file: Arc<dyn PageFile>, options: Options) -> Result<Db, Error> {
        Db::open_at(file, options, None)
    }

    fn open_at(
        file: Arc<dyn PageFile>,
        options: Options,
        path: Option<PathBuf>,
    ) -> Result<Db, Error> {
        let new_page_size = options.page_size.unwrap_or(PAGE_SIZE_DEFAULT);
        if !page_size_ok(new_page_size) {
            return Err(Error::PageSize(new_page_size));
        }
        if !options.read_only {
            create_if_new(&*file, new_page_size, options.no_sync)?;
            if !options.no_sync {
                // After a `kill -9`, the newest meta page may only be in the page cache. From here on, pages that
                // only the previous commit uses count as free, so make the newest commit durable before anything is
                // written.
                file.sync()
                    .map_err(|e| Error::io("sync after opening", e))?;
            }
        }
        let file_len = length(&*file)?;
        let chosen = choose_meta(&*file, file_len)?;
        let meta = chosen.meta;
        let free = if options.read_only {
            FreeList::default()
        } else {
            // A file without a path may be on a simulated disk, which only the simulator's thread may use.
            let threads = match path {
                Some(_) => Threads::Two,
                None => Threads::One,
            };
            walk::rebuild_freelist(&*file, &meta, threads)?
        };
        Ok(Db(Arc::new(Inner {
            file,
            path,
            page_size: meta.page_size as usize,
            read_only: options.read_only,
            no_sync: AtomicBool::new(options.no_sync),
            store_freelist: options.store_freelist,
            cache: PageCache::new(options.cache_bytes),
            allocator: Mutex::new(PageAllocator {
                free,
                allocated: Vec::new(),
            }),
            state: Mutex::new(State {
                meta,
                slot: chosen.slot,
                other_high_water: chosen.other_high_water,
                readers: BTreeMap::new(),
                writing: false,
                file_len,
                failed: None,
            }),
            writer_done: Condvar::new(),
        })))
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
    #[cfg(feature = "simulated-disk")]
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
