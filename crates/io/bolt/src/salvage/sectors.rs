//! Reads a file around its bad sectors.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::ops::Range;

use crate::error::Error;
use crate::format::{PAGE_HEADER, PAGE_SIZE_DEFAULT, PageHeader};
use crate::meta::length;
use crate::page::kind_of;
use crate::storage::PageFile;

/// The smallest unit that a disk loses.
pub const SECTOR_BYTES: usize = 512;

/// A file whose bad sectors and missing end read as zeros.
pub struct DamagedFile {
    file: Box<dyn PageFile>,
    size: u64,
    pub(super) page_size: u64,
    /// The offsets of bad sectors. They are not read again, because a disk can take seconds to refuse one.
    bad_sectors: RefCell<BTreeSet<u64>>,
}

impl DamagedFile {
    pub(super) fn new(file: Box<dyn PageFile>) -> Result<Self, Error> {
        Ok(DamagedFile {
            size: length(&*file)?,
            file,
            page_size: PAGE_SIZE_DEFAULT as u64,
            bad_sectors: RefCell::default(),
        })
    }

    /// The length of the file in bytes.
    pub fn size(&self) -> u64 {
        self.size
    }

    /// The number of pages, including an incomplete last one.
    pub fn pages(&self) -> u64 {
        self.size.div_ceil(self.page_size)
    }

    /// Reads `length` bytes.
    ///
    /// # Errors
    /// An I/O error other than a bad sector.
    pub fn read(&self, offset: u64, length: usize) -> Result<Vec<u8>, Error> {
        let mut bytes = vec![0; length];
        let end = offset
            .saturating_add(length as u64)
            .min(self.size)
            .max(offset);
        let within =
            |range: Range<u64>| (range.start - offset) as usize..(range.end - offset) as usize;
        if self.try_read(&mut bytes[within(offset..end)], offset)? {
            return Ok(bytes);
        }
        for sector in (sector_of(offset)..end).step_by(SECTOR_BYTES) {
            let start = sector.max(offset);
            let part = &mut bytes[within(start..end.min(sector + SECTOR_BYTES as u64))];
            if !self.try_read(part, start)? {
                part.fill(0);
                self.bad_sectors.borrow_mut().insert(sector);
            }
        }
        Ok(bytes)
    }

    fn try_read(&self, bytes: &mut [u8], offset: u64) -> Result<bool, Error> {
        if bytes.is_empty() || self.lacks(offset..offset + bytes.len() as u64) {
            return Ok(bytes.is_empty());
        }
        let read = self.file.read_at(bytes, offset);
        match read.map_err(|error| Error::io(format!("read at byte {offset}"), error)) {
            Err(error) if error.is_damage() => Ok(false),
            read => read.map(|()| true),
        }
    }

    /// Whether some of these bytes lie beyond the end, or in a sector that a read has found bad.
    pub(super) fn lacks(&self, bytes: Range<u64>) -> bool {
        let sectors = sector_of(bytes.start)..bytes.end;
        bytes.end > self.size || self.bad_sectors.borrow().range(sectors).next().is_some()
    }

    pub(super) fn page(&self, page: u64) -> Result<Vec<u8>, Error> {
        self.read(page.saturating_mul(self.page_size), self.page_size as usize)
    }

    /// Whether a page begins like a leaf or a branch with this number.
    pub(super) fn has_header(&self, page: u64) -> Result<bool, Error> {
        let header = self.read(page.saturating_mul(self.page_size), PAGE_HEADER)?;
        Ok(kind_of(PageHeader::read(&header), page).is_ok())
    }
}

fn sector_of(offset: u64) -> u64 {
    offset - offset % SECTOR_BYTES as u64
}
