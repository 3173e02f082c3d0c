//! Reads adjacent leaves of a forward scan with one call.
//!
//! The number of leaves doubles with each read, so a short scan reads at most twice as many as it needs. The leaves
//! share one buffer and never enter the page cache.

use crate::error::Error;
use crate::format::PageHeader;
use crate::page::Page;
use crate::page_file::read_bytes;
use crate::shared::Pin;
use bytes::Bytes;

/// Maximum size of a single read. The buffer stays in the processor's cache.
const READ_BYTES_MAX: usize = 64 << 10;

/// The pages of the last read.
#[derive(Default)]
pub(crate) struct LeafRun {
    first: u64,
    bytes: Bytes,
    /// Page limit of the last read.
    pages_max: usize,
}

impl LeafRun {
    /// Reads child `index` of `parent` together with the children that follow it in the file. Does nothing if that
    /// child is in memory already, or has no such neighbour.
    pub fn read(&mut self, pin: &Pin, parent: &Page, index: usize) -> Result<(), Error> {
        let (first, page_size) = (parent.child(index), pin.inner.page_size);
        if self.offset_of(first, page_size).is_some() || pin.inner.cache.get(first).is_some() {
            return Ok(());
        }
        self.pages_max = (self.pages_max * 2).clamp(1, (READ_BYTES_MAX / page_size).max(1));
        let pages = (index..parent.count())
            .zip(first..pin.meta.high_water)
            .take(self.pages_max)
            .take_while(|&(i, id)| id >= 2 && parent.child(i) == id)
            .count();
        if pages > 1 {
            let offset = first * page_size as u64;
            self.bytes = match read_bytes(&*pin.inner.file, offset, pages * page_size, first) {
                // The leaves are then read one by one.
                Err(error) if error.is_damage() => Bytes::new(),
                bytes => bytes?.into(),
            };
            self.first = first;
        }
        Ok(())
    }

    /// Returns page `id` if the last read contains all of it, with its checksum.
    pub fn page(&self, pin: &Pin, id: u64) -> Result<Option<Page>, Error> {
        let page_size = pin.inner.page_size;
        self.offset_of(id, page_size)
            .map(|at| self.bytes.slice(at..at + page_size))
            .filter(|bytes| PageHeader::read(bytes).overflow == 0)
            .filter(|bytes| pin.verify(id, bytes).is_ok())
            .map(|bytes| pin.watch(Page::parse(bytes, id)))
            .transpose()
    }

    fn offset_of(&self, id: u64, page_size: usize) -> Option<usize> {
        let position = usize::try_from(id.checked_sub(self.first)?).ok()?;
        let at = position.checked_mul(page_size)?;
        (at < self.bytes.len()).then_some(at)
    }
}
