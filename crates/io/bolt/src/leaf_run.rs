//! Reads leaves that lie close together in the file with one call.
//!
//! The length doubles with each read, so a short scan reads little more than it needs. The leaves share one buffer and never enter the
//! page cache.

use crate::error::Error;
use crate::format::{ELEMENT, PAGE_HEADER, PageHeader};
use crate::page::{Page, kind_of, used_bytes};
use crate::page_file::read_bytes;
use crate::shared::Pin;
use bytes::Bytes;

/// Maximum size of a single read. The buffer stays in the processor's cache.
const READ_BYTES_MAX: usize = 128 << 10;

/// The pages of the last read.
#[derive(Default)]
pub(crate) struct LeafRun {
    first: u64,
    bytes: Bytes,
    /// Page limit of the last read.
    pages_max: u64,
}

impl LeafRun {
    /// Reads page `first` together with the pages that the caller needs next, as far as they follow it closely in the file. Does nothing
    /// if the last read contains that page, or if it has no such neighbour.
    pub fn read(
        &mut self,
        pin: &Pin,
        first: u64,
        next: impl Iterator<Item = u64>,
    ) -> Result<(), Error> {
        let page_size = pin.inner.page_size;
        if first < 2 || self.span_of(first, page_size).is_some() {
            return Ok(());
        }
        self.pages_max = (self.pages_max * 2).clamp(1, (READ_BYTES_MAX / page_size).max(1) as u64);
        let end = (first.saturating_add(self.pages_max)).min(pin.meta.high_water);
        let mut last = first;
        for id in next {
            if id <= last || id >= end {
                break;
            }
            last = id;
        }
        if last > first {
            let length = (last - first + 1) as usize * page_size;
            let offset = first * page_size as u64;
            self.bytes = match read_bytes(&*pin.inner.file, offset, length, first) {
                // The leaves are then read one by one.
                Err(error) if error.is_damage() => Bytes::new(),
                bytes => bytes?.into(),
            };
            self.first = first;
        }
        Ok(())
    }

    /// Returns page `id` if the last read contains all of it, with its checksums.
    pub fn page(&self, pin: &Pin, id: u64) -> Result<Option<Page>, Error> {
        let bytes = self.verified(pin, id);
        bytes.map(|it| pin.watch(Page::parse(it, id))).transpose()
    }

    /// Returns page `id` with the overflow pages that its elements use.
    fn verified(&self, pin: &Pin, id: u64) -> Option<Bytes> {
        let page_size = pin.inner.page_size;
        let span = self.span_of(id, page_size)?;
        pin.verify(id, &span[..page_size]).ok()?;
        let header = PageHeader::read(span);
        let count = usize::from(header.count);
        let used = match header.overflow {
            0 => page_size,
            _ if PAGE_HEADER + ELEMENT * count > page_size => return None,
            _ => usize::try_from(used_bytes(span, kind_of(header, id).ok()?, count)).ok()?,
        };
        let used = span.get(..used.checked_next_multiple_of(page_size)?)?;
        pin.verify(id + 1, &used[page_size..]).ok()?;
        Some(self.bytes.slice_ref(used))
    }

    /// Returns page `id` with the overflow pages that its header claims, if the last read contains them.
    fn span_of(&self, id: u64, page_size: usize) -> Option<&[u8]> {
        let position = usize::try_from(id.checked_sub(self.first)?).ok()?;
        let rest = self.bytes.get(position.checked_mul(page_size)?..)?;
        let overflow = PageHeader::read(rest.get(..page_size)?).overflow;
        let pages = usize::try_from(overflow).ok()?.checked_add(1)?;
        rest.get(..pages.checked_mul(page_size)?)
    }
}
