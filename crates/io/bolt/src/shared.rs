//! The state that all transactions of an open database share, and the pins that keep pages from being reused.

use crate::cache::PageCache;
use crate::checksums::Checksums;
use crate::damage::KnownDamage;
use crate::error::Error;
use crate::format::Meta;
use crate::freelist::{FreeList, Run};
use crate::page::{Kind, Page};
use crate::page_file::read_tree_page;
use crate::storage::PageFile;
use ferrite_injected_bugs::injected_bug;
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
    pub damage: Mutex<KnownDamage>,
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
    /// The checksums of its pages, if the database was opened with them.
    pub checksums: Option<Arc<Checksums>>,
    /// High water mark in the other meta page. The file is never truncated below it.
    pub other_high_water: u64,
    /// By transaction ID: the number of its readers and its high water mark.
    pub readers: BTreeMap<u64, (usize, u64)>,
    pub writing: bool,
    pub file_len: u64,
    /// The first I/O error of a commit. Every later call returns it.
    pub failed: Option<Error>,
}

/// A view of one commit. While a registered pin exists, the commit's pages are not reused.
pub(crate) struct Pin {
    pub inner: Arc<Inner>,
    pub meta: Meta,
    pub checksums: Option<Arc<Checksums>>,
    registered: bool,
    /// The leaves with lost values that the write transaction has written. They would fail their verification.
    pub unsound: BTreeMap<u64, Arc<Page>>,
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
            checksums: state.checksums.clone(),
            registered: true,
            unsound: BTreeMap::new(),
        })
    }

    /// Returns the view of the write transaction. It needs no registration, because only this transaction's own
    /// commit can free pages.
    pub fn writer(inner: &Arc<Inner>, state: &State) -> Pin {
        Pin {
            inner: inner.clone(),
            meta: state.meta,
            checksums: state.checksums.clone(),
            registered: false,
            unsound: BTreeMap::new(),
        }
    }

    /// Passes on the result of a read, and remembers damage.
    pub fn watch<T>(&self, result: Result<T, Error>) -> Result<T, Error> {
        if let Err(Error::Damage { page, reason }) = &result {
            self.inner
                .damage
                .lock()
                .insert(*page, self.meta.txid, reason.clone());
        }
        result
    }

    /// Verifies whole pages, which begin with page `first`, if there are checksums.
    pub fn verify(&self, first: u64, bytes: &[u8]) -> Result<(), Error> {
        let Some(checksums) = &self.checksums else {
            return Ok(());
        };
        if injected_bug!("checksums-are-ignored") {
            return Ok(());
        }
        self.watch(checksums.verify(first, bytes, self.inner.page_size))
    }

    /// Reads and checks a page without using the cache.
    pub fn load(&self, id: u64) -> Result<Page, Error> {
        let Inner {
            file, page_size, ..
        } = &*self.inner;
        let verify = |first, bytes: &[u8]| self.verify(first, bytes);
        let bytes = read_tree_page(&**file, *page_size, id, self.meta.high_water, verify);
        self.watch(bytes.and_then(|bytes| Page::parse(bytes, id)))
    }

    pub fn page(&self, id: u64) -> Result<Arc<Page>, Error> {
        self.cached(id, true)
    }

    /// Like [`Pin::page`], but does not add a leaf to the cache. A long scan would otherwise evict the pages that other readers use.
    pub fn page_for_scan(&self, id: u64) -> Result<Arc<Page>, Error> {
        self.cached(id, false)
    }

    fn cached(&self, id: u64, caches_leaf: bool) -> Result<Arc<Page>, Error> {
        let cache = &self.inner.cache;
        if let Some(page) = cache.get(id).or_else(|| self.unsound.get(&id).cloned()) {
            return Ok(page);
        }
        let page = match self.load(id) {
            Ok(page) => Arc::new(page),
            Err(error) => return self.substitute(id).ok_or(error),
        };
        if caches_leaf || page.kind() == Kind::Branch {
            cache.insert(id, page.clone());
        }
        Ok(page)
    }

    /// Returns the page that stands for a damaged leaf, if there is one.
    pub fn substitute(&self, id: u64) -> Option<Arc<Page>> {
        let damage = self.inner.damage.lock();
        let substitute = damage.substitutes.get(&id)?;
        (substitute.checksum == self.checksums.as_ref()?.get(id))
            .then(|| Arc::clone(&substitute.page))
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
