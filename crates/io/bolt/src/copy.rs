//! Copies a commit page by page, and verifies such a copy while it arrives.

use std::collections::VecDeque;
use std::io::{self, Read, Write};

use crate::checksums::{self, Checksums, UNUSED};
use crate::error::Error;

use crate::page_file::{read_into, read_whole_pages};
use crate::read::ReadTx;

/// Buffer size of [`ReadTx::write_to`]. It is a multiple of every page size.
const COPY_BYTES: usize = 256 << 10;

impl ReadTx {
    /// Fills `buf` with whole pages from page `first` on, as a copy of this commit has them. Returns the number of bytes, which
    /// is 0 after the last page. With checksums, the pages in use are verified, and the others are zeros.
    ///
    /// # Errors
    /// An I/O error or damage.
    pub fn read_pages(&self, first: u64, buf: &mut [u8]) -> Result<usize, Error> {
        let pin = self.pin();
        let page_size = pin.inner.page_size;
        let count = pin
            .meta
            .high_water
            .saturating_sub(first)
            .min((buf.len() / page_size) as u64);
        let buf = &mut buf[..count as usize * page_size];
        let is_read = match read_into(&*pin.inner.file, buf, first * page_size as u64, first) {
            // The bad sector may lie in a free page.
            Err(error) if error.is_damage() => false,
            read => read.map(|()| true)?,
        };
        for (id, page) in (first..).zip(buf.chunks_exact_mut(page_size)) {
            match &pin.checksums {
                _ if id < 2 => {
                    // Both meta pages refer to the same tree, so that either of them shows this commit.
                    let mut meta = pin.meta;
                    meta.txid = meta.txid.saturating_sub(u64::from(meta.txid % 2 != id));
                    page.copy_from_slice(&meta.page(id));
                }
                Some(checksums) if checksums.get(id) == UNUSED => page.fill(0),
                _ => {
                    if !is_read {
                        pin.watch(read_whole_pages(&*pin.inner.file, page_size, id, page))?;
                    }
                    pin.verify(id, page)?;
                }
            }
        }
        Ok(buf.len())
    }

    /// Returns a reader of a complete copy of this commit; see [`ReadTx::read_pages`]. It does not block the writer.
    pub fn reader(&self) -> impl Read + Send + use<> {
        PageReader {
            tx: self.clone(),
            next: 0,
            rest: VecDeque::new(),
        }
    }

    /// Writes a complete copy of this commit and returns its size; see [`ReadTx::read_pages`].
    ///
    /// # Errors
    /// Damage, or reading the file or writing to `out` failed.
    pub fn write_to(&self, out: &mut dyn Write) -> Result<u64, Error> {
        let mut buf = vec![0; COPY_BYTES];
        let pages = COPY_BYTES / self.pin().inner.page_size;
        for first in (0..self.pin().meta.high_water).step_by(pages) {
            let length = self.read_pages(first, &mut buf)?;
            out.write_all(&buf[..length])
                .map_err(|error| Error::io("write a copy of the database", error))?;
        }
        Ok(self.size())
    }
}

struct PageReader {
    tx: ReadTx,
    next: u64,
    /// The rest of a page that was too long for a read.
    rest: VecDeque<u8>,
}

impl Read for PageReader {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let page_size = self.tx.page_size();
        if !self.rest.is_empty() {
            return self.rest.read(buf);
        }
        if buf.len() < page_size {
            let mut page = vec![0; page_size];
            let length = self.read(&mut page)?;
            self.rest.extend(&page[..length]);
            return self.rest.read(buf);
        }
        let length = self
            .tx
            .read_pages(self.next, buf)
            .map_err(io::Error::other)?;
        self.next += (length / page_size) as u64;
        Ok(length)
    }
}

/// Verifies the pages of a copy, which arrives in pieces of any length.
#[derive(Debug)]
pub struct CopyCheck {
    checksums: Checksums,
    page_size: u64,
    position: u64,
    /// The CRC-32C of the incomplete page.
    crc: u32,
}

impl CopyCheck {
    /// Begins to check a copy that must have these checksums.
    pub fn new(checksums: Checksums, page_size: std::num::NonZeroU32) -> Self {
        CopyCheck {
            checksums,
            page_size: page_size.get().into(),
            position: 0,
            crc: 0,
        }
    }

    /// Takes the next bytes of the copy.
    ///
    /// # Errors
    /// A page is damaged.
    pub fn push(&mut self, mut bytes: &[u8]) -> Result<(), Error> {
        while !bytes.is_empty() {
            let (page, missing) = (
                self.position / self.page_size,
                self.page_size - self.position % self.page_size,
            );
            let (part, rest) = bytes.split_at(bytes.len().min(missing as usize));
            (bytes, self.position) = (rest, self.position + part.len() as u64);
            if self.checksums.get(page) != UNUSED {
                self.crc = crc32c::crc32c_append(self.crc, part);
                if part.len() as u64 == missing {
                    self.checksums
                        .compare(page, checksums::from_crc(std::mem::take(&mut self.crc)))?;
                }
            }
        }
        Ok(())
    }
}
