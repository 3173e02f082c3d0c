//! Reads from the page cache of Linux without starting any I/O.
//!
//! `RWF_NOWAIT` alone is not enough: a miss starts the read, which waits for the file's extents and for room in the device's queue. So
//! `mincore` is asked first. Even a hit would start the kernel's next readahead, so this module does the readahead instead.

use std::cell::Cell;
use std::fs::File;
use std::io::IoSliceMut;
use std::num::NonZeroU64;
use std::os::unix::fs::FileExt;
use std::ptr::{null_mut, without_provenance_mut};
use std::sync::{PoisonError, RwLock};

use rustix::fs::{Advice, OFlags, fadvise};
use rustix::io::{Errno, ReadWriteFlags, preadv2};
use rustix::mm::{MapFlags, ProtFlags};

/// The unit of the readahead. It is the default of Linux, which may ignore the rest of a larger request.
const BLOCK_BYTES: u64 = 128 << 10;

thread_local! {
    static LAST_BLOCK: Cell<u64> = const { Cell::new(0) };
}

/// Addresses for the beginning of a file. They allow no access, and take no memory.
#[derive(Debug)]
struct Mapping {
    address: usize,
    bytes: usize,
}

impl Mapping {
    fn new(file: &File, bytes: usize) -> Option<Mapping> {
        // SAFETY: the kernel chooses unused addresses, and nothing is read or written through them.
        let start = unsafe {
            rustix::mm::mmap(
                null_mut(),
                bytes,
                ProtFlags::empty(),
                MapFlags::SHARED,
                file,
                0,
            )
        };
        Some(Mapping {
            address: start.ok()?.addr(),
            bytes,
        })
    }

    /// Whether the bytes from `start` to `end` are cached; `None` if they are not mapped.
    fn has(&self, start: usize, end: usize) -> Option<bool> {
        let page = rustix::param::page_size();
        let start = start - start % page;
        (end <= self.bytes).then(|| {
            let mut pages = vec![0_u8; (end - start).div_ceil(page)];
            let first = without_provenance_mut(self.address + start);
            // SAFETY: mincore writes one byte for each page of the range, and `pages` has that many.
            let status = unsafe { libc::mincore(first, end - start, pages.as_mut_ptr()) };
            status == 0 && pages.iter().all(|it| it & 1 == 1)
        })
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        // SAFETY: this value owns the mapping, and no reference points into it.
        let _cannot_fail =
            unsafe { rustix::mm::munmap(without_provenance_mut(self.address), self.bytes) };
    }
}

/// The cached part of one file.
#[derive(Debug)]
pub(crate) struct PageCache(RwLock<Option<Mapping>>);

impl PageCache {
    pub(crate) fn of(file: &File) -> PageCache {
        // An update of the access time can wait for the journal of the file system.
        let _has_other_owner = rustix::fs::fcntl_setfl(file, OFlags::NOATIME);
        let _only_advice = fadvise(file, 0, None, Advice::Random);
        PageCache(RwLock::new(None))
    }

    fn has(&self, file: &File, offset: u64, bytes: usize) -> Option<bool> {
        let start = usize::try_from(offset).ok()?;
        let end = start.checked_add(bytes)?;
        let ask = |mapping: &Option<Mapping>| mapping.as_ref()?.has(start, end);
        let known = ask(&self.0.read().unwrap_or_else(PoisonError::into_inner));
        known.or_else(|| {
            let mut mapping = self.0.write().unwrap_or_else(PoisonError::into_inner);
            *mapping = Mapping::new(file, end.checked_next_power_of_two()?);
            ask(&mapping)
        })
    }

    /// Fills `buffer` if all its bytes are cached.
    pub(crate) fn read(&self, file: &File, buffer: &mut [u8], offset: u64) -> bool {
        if self.has(file, offset, buffer.len()) != Some(true) {
            return false;
        }
        // On XFS, a plain read waits for a write to the same file.
        match preadv2(
            file,
            &mut [IoSliceMut::new(buffer)],
            offset,
            ReadWriteFlags::NOWAIT,
        ) {
            Err(Errno::OPNOTSUPP) => file.read_exact_at(buffer, offset).is_ok(),
            read => read == Ok(buffer.len()),
        }
    }

    /// Requests the next blocks if this thread has just entered a block from the one before it.
    pub(crate) fn read_ahead(file: &File, offset: u64) {
        let block = offset / BLOCK_BYTES;
        if LAST_BLOCK.replace(block) + 1 == block {
            for next in block..block + 3 {
                let _only_advice = fadvise(
                    file,
                    next * BLOCK_BYTES,
                    NonZeroU64::new(BLOCK_BYTES),
                    Advice::WillNeed,
                );
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_miss_loads_nothing_and_a_written_page_is_found() {
        let file = tempfile::tempfile().expect("a file");
        file.set_len(1 << 20).expect("a hole");
        let (cache, mut bytes) = (PageCache::of(&file), [0; 2]);
        assert!(!cache.read(&file, &mut bytes, 0));
        assert_eq!(cache.has(&file, 0, 2), Some(false));
        file.write_all_at(b"ab", (1 << 19) - 1).expect("a write");
        assert!(cache.read(&file, &mut bytes, (1 << 19) - 1));
        assert_eq!(&bytes, b"ab");
    }
}
