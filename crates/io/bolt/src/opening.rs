//! Opens a database in two steps, so that its owner can look for the checksums that belong to the last commit.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

use crate::cache::PageCache;
use crate::checksums::Checksums;
use crate::error::Error;
use crate::format::{PAGE_SIZE_DEFAULT, page_size_ok};
use crate::freelist::FreeList;
use crate::meta::{ChosenMeta, choose_meta, create_if_new, length};
use crate::shared::{Inner, PageAllocator, State};
use crate::storage::{DiskFile, PageFile};
use crate::walk::{self, Threads};

/// The part of the file that an opening removes from the system's cache. Linux evicts only whole units, and caches the meta
/// pages in a unit of up to 2 MiB.
const EVICTED_BYTES: u64 = 2 << 20;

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

/// A locked file whose last commit is known. [`Db::with_checksums`](crate::Db::with_checksums) opens it.
pub struct Opening {
    file: Arc<dyn PageFile>,
    path: Option<PathBuf>,
    options: Options,
    file_len: u64,
    chosen: ChosenMeta,
}

impl Opening {
    /// Opens or creates the file at `path`; see [`Db::open_waiting`](crate::Db::open_waiting).
    ///
    /// # Errors
    /// The file is locked, unreadable, or has no valid meta page.
    pub fn at(
        path: &Path,
        options: Options,
        on_wait: impl FnMut(Duration) -> bool,
    ) -> Result<Self, Error> {
        let file = DiskFile::open(path, options.read_only, on_wait)?;
        Ok(Opening {
            path: Some(path.to_path_buf()),
            ..Opening::on(Arc::new(file), options)?
        })
    }

    /// Opens or creates a database in an open file that no other process uses. The file needs no name.
    ///
    /// # Errors
    /// The file is unreadable, or has no valid meta page.
    pub fn in_file(file: &File, options: Options) -> Result<Self, Error> {
        let file = file
            .try_clone()
            .map_err(|e| Error::io("duplicate a descriptor", e))?;
        Opening::on(Arc::new(DiskFile::unlocked(file)), options)
    }

    /// Opens or creates a database on any [`PageFile`].
    ///
    /// # Errors
    /// The file is unreadable, or has no valid meta page.
    pub fn on(file: Arc<dyn PageFile>, options: Options) -> Result<Self, Error> {
        let new_page_size = options.page_size.unwrap_or(PAGE_SIZE_DEFAULT);
        if !page_size_ok(new_page_size) {
            return Err(Error::PageSize(new_page_size));
        }
        if !options.read_only {
            if !options.no_sync {
                // After a `kill -9`, the newest meta page may only be in the page cache. From here on, pages that
                // only the previous commit uses count as free, so make the newest commit durable before anything is
                // written.
                file.sync()
                    .map_err(|e| Error::io("sync after opening", e))?;
                // After a failed sync, the cache may hold a meta page that no sync will write. Other pages of a failed sync
                // belong to no commit.
                file.evict(EVICTED_BYTES)
                    .map_err(|e| Error::io("evict the meta pages", e))?;
            }
            create_if_new(&*file, new_page_size, options.no_sync)?;
        }
        let file_len = length(&*file)?;
        let chosen = choose_meta(&*file, file_len)?;
        Ok(Opening {
            file,
            path: None,
            options,
            file_len,
            chosen,
        })
    }

    /// The stamp of the last commit. A commit of etcd has none.
    pub fn stamp(&self) -> Option<u64> {
        self.chosen.meta.stamp
    }

    pub(crate) fn without_checksums(self) -> Result<Arc<Inner>, Error> {
        let free = match self.options.read_only {
            true => FreeList::default(),
            false => {
                walk::rebuild_freelist(&*self.file, &self.chosen.meta, self.threads(), &mut None)?
            }
        };
        Ok(self.finish(free, None))
    }

    pub(crate) fn with_checksums(self, known: Option<Checksums>) -> Result<Arc<Inner>, Error> {
        let checksums = match known.filter(|known| Some(known.stamp()) == self.stamp()) {
            Some(known) => known,
            None => walk::compute_checksums(&*self.file, &self.chosen.meta, self.threads())?,
        };
        let free = walk::freelist_of(&checksums, &self.chosen.meta);
        Ok(self.finish(free, Some(checksums)))
    }

    fn threads(&self) -> Threads {
        // A file without a path may be on a simulated disk, which only the simulator's thread may use.
        match self.path {
            Some(_) => Threads::Two,
            None => Threads::One,
        }
    }

    fn finish(self, free: FreeList, checksums: Option<Checksums>) -> Arc<Inner> {
        let Opening {
            file,
            path,
            options,
            file_len,
            chosen,
        } = self;
        Arc::new(Inner {
            file,
            path,
            page_size: chosen.meta.page_size as usize,
            read_only: options.read_only,
            no_sync: AtomicBool::new(options.no_sync),
            store_freelist: options.store_freelist,
            cache: PageCache::new(options.cache_bytes),
            allocator: Mutex::new(PageAllocator {
                free,
                allocated: Vec::new(),
            }),
            state: Mutex::new(State {
                meta: chosen.meta,
                slot: chosen.slot,
                checksums: checksums.map(Arc::new),
                other_high_water: chosen.other_high_water,
                readers: BTreeMap::new(),
                writing: false,
                file_len,
                failed: None,
            }),
            writer_done: Condvar::new(),
            damage: Mutex::default(),
        })
    }
}
