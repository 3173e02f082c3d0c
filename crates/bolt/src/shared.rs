//! The state that all transactions of an open database share, and the pins that keep pages from being reused.

use crate::cache::PageCache;
use crate::error::Error;
use crate::format::Meta;
use crate::freelist::{FreeList, Run};
use crate::page::{Kind, Page};
use crate::page_file::read_tree_page;
use crate::storage::PageFile;
use parking_lot::{Condvar, Mutex};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

/// An open database.
pub(crate) struct Inner {
    pub file: Arc<dyn PageFile>,
    pub path: Option<PathBuf>,
    pub page_size: usize,
    pub read_only: bool,
    pub no_sync: AtomicBool,
    pub store_freelist: bool,
    pub cache: PageCache,
    pub allocator: Mutex<PageAllocator>,
    pub state: Mutex<State>,
    pub writer_done: Condvar,
}

/// The free pages. They have their own lock, so that readers do not wait while a large deletion is processed. If both
/// locks are needed, this one is taken before [`State`].
#[derive(Default)]
pub(crate) struct PageAllocator {
    pub free: FreeList,
    /// Pages allocated from the free list by the running write transaction.
    pub allocated: Vec<Run>,
}

/// State that changes under one short lock, which is never held during I/O.
pub(crate) struct State {
    /// The last durable commit.
    pub meta: Meta,
    /// The meta page that contains it: 0 or 1.
    pub slot: u64,
    /// High water mark in the other meta page. The file is never truncated below it.
    pub other_high_water: u64,
    /// By transaction ID: the number of its readers and its high water mark.
    pub readers: BTreeMap<u64, (usize, u64)>,
    pub writing: bool,
    pub file_len: u64,
    /// The first I/O error of a commit. Every later call returns it.
    pub failed: Option<Error>,
}

impl Inner {
    /// Reads and checks a page without using the cache. References to pages at or above `high_water` are damage.
    pub fn load(&self, id: u64, high_water: u64) -> Result<Page, Error> {
        let bytes = read_tree_page(&*self.file, self.page_size, id, high_water)?;
        Page::parse(bytes, id)
    }

    pub fn page(&self, id: u64, high_water: u64) -> Result<Arc<Page>, Error> {
        if let Some(page) = self.cache.get(id) {
            return Ok(page);
        }
        let page = Arc::new(self.load(id, high_water)?);
        self.cache.insert(id, page.clone());
        Ok(page)
    }
}

/// A view of one commit. While a registered pin exists, the commit's pages are not reused.
pub(crate) struct Pin {
    pub inner: Arc<Inner>,
    pub meta: Meta,
    registered: bool,
}

impl Pin {
    /// Pins the last commit for a reader.
    pub fn reader(inner: &Arc<Inner>) -> Result<Pin, Error> {
        let mut state = inner.state.lock();
        if let Some(e) = &state.failed {
            return Err(e.clone());
        }
        let meta = state.meta;
        state
            .readers
            .entry(meta.txid)
            .or_insert((0, meta.high_water))
            .0 += 1;
        Ok(Pin {
            inner: inner.clone(),
            meta,
            registered: true,
        })
    }

    /// Returns the view of the write transaction. It needs no registration, because only this transaction's own
    /// commit can free pages.
    pub fn writer(inner: &Arc<Inner>, meta: Meta) -> Pin {
        Pin {
            inner: inner.clone(),
            meta,
            registered: false,
        }
    }

    pub fn page(&self, id: u64) -> Result<Arc<Page>, Error> {
        self.inner.page(id, self.meta.high_water)
    }

    /// Like [`Pin::page`], but does not add a leaf to the cache. A long scan would otherwise evict the pages that other readers use.
    pub fn page_for_scan(&self, id: u64) -> Result<Arc<Page>, Error> {
        let cache = &self.inner.cache;
        if let Some(page) = cache.get(id) {
            return Ok(page);
        }
        let page = Arc::new(self.inner.load(id, self.meta.high_water)?);
        if page.kind() == Kind::Branch {
            cache.insert(id, page.clone());
        }
        Ok(page)
    }
}

impl Drop for Pin {
    fn drop(&mut self) {
        if !self.registered {
            return;
        }
        let mut state = self.inner.state.lock();
        if let Some(readers) = state.readers.get_mut(&self.meta.txid) {
            readers.0 -= 1;
            if readers.0 == 0 {
                state.readers.remove(&self.meta.txid);
            }
        }
    }
}
