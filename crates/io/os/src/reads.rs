//! Reads of files by threads that must not wait for a device.

use std::cell::Cell;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::PageCache;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    MayWait,
    CacheOnly,
    /// A read was refused.
    Missed,
}

thread_local! {
    static MODE: Cell<Mode> = const { Cell::new(Mode::MayWait) };
}

static WAITING_READS: AtomicUsize = AtomicUsize::new(0);

/// Runs `read`, in which [`Reader::read_exact_at`] fails unless the system has the bytes in its cache. Returns `None` if that has happened.
pub fn from_cache<T>(read: impl FnOnce() -> T) -> Option<T> {
    let outer = MODE.replace(Mode::CacheOnly);
    let result = read();
    (MODE.replace(outer) == Mode::CacheOnly).then_some(result)
}

/// Runs a read that may wait for the device.
///
/// # Errors
/// `WouldBlock` within [`from_cache`], and otherwise the error of `read`.
pub fn from_device<T>(read: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    if MODE.get() != Mode::MayWait {
        MODE.set(Mode::Missed);
        return Err(io::ErrorKind::WouldBlock.into());
    }
    WAITING_READS.fetch_add(1, Ordering::Relaxed);
    let result = read();
    WAITING_READS.fetch_sub(1, Ordering::Relaxed);
    result
}

/// Whether any thread is within [`from_device`].
pub fn is_device_read() -> bool {
    WAITING_READS.load(Ordering::Relaxed) > 0
}

/// Reads one open file.
#[derive(Debug)]
pub struct Reader(PageCache);

impl Reader {
    /// Prepares the reads of this file.
    pub fn of(file: &File) -> Reader {
        Reader(PageCache::of(file))
    }

    /// Fills `buffer` from `offset` of that file.
    ///
    /// # Errors
    /// As for [`from_device`].
    pub fn read_exact_at(&self, file: &File, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        if MODE.get() != Mode::MayWait && self.0.read(file, buffer, offset) {
            return Ok(());
        }
        from_device(|| {
            PageCache::read_ahead(file, offset);
            file.read_exact_at(buffer, offset)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_miss_counts_only_for_the_innermost_attempt() {
        let read = || from_device(|| Ok(7)).ok();
        assert_eq!(from_cache(read), None);
        assert_eq!(from_cache(|| from_cache(read)), Some(None));
        assert_eq!(read(), Some(7));
    }
}
