//! The file of a database: a small trait that a simulator can implement, and the real file with its lock.

use crate::error::Error;
use ferrite_os::full_disk::with_room;
use ferrite_os::reads::Reader;
use std::fs::{File, OpenOptions, TryLockError};
use std::io::{self, IoSlice};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::time::{Duration, Instant};

/// Positioned I/O on one file. Calls may come from several threads at once.
pub trait PageFile: Send + Sync + 'static {
    /// Fills `buf` from `offset`. Reading beyond the end of the file is an error.
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()>;
    /// Writes all of `buf` at `offset`. Extends the file if necessary.
    fn write_at(&self, buf: &[u8], offset: u64) -> io::Result<()>;
    /// Writes all of `parts`, one directly after the other, from `offset` on.
    fn write_parts_at(&self, parts: &[&[u8]], offset: u64) -> io::Result<()> {
        self.write_at(&parts.concat(), offset)
    }
    /// Returns when all earlier writes are durable.
    fn sync(&self) -> io::Result<()>;
    /// Makes later reads of the first `bytes` return what the device has. A file without a cache needs nothing for that.
    fn evict(&self, _bytes: u64) -> io::Result<()> {
        Ok(())
    }
    /// Length in bytes.
    fn len(&self) -> io::Result<u64>;
    /// Truncates the file, or extends it with zeros, to `len` bytes.
    fn set_len(&self, len: u64) -> io::Result<()>;
    /// Whether the file is empty.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }
}

/// Interval between attempts to take the lock.
const LOCK_POLL: Duration = Duration::from_millis(50);

/// Most bytes of one write. Linux may cache them as one unit, and then counts all of it as dirty whenever one page is reused.
const WRITE_BYTES_MAX: usize = 32 << 10;

/// A file on disk. It is locked with `flock(2)` while it is open.
#[derive(Debug)]
pub struct DiskFile {
    file: File,
    reader: Reader,
}

impl DiskFile {
    /// Uses an open file without a lock.
    pub(crate) fn unlocked(file: File) -> DiskFile {
        DiskFile {
            reader: Reader::of(&file),
            file,
        }
    }

    /// Opens `path` and takes the lock: a shared one for `read_only`, otherwise an exclusive one. Without
    /// `read_only`, creates a missing file with mode 0600. While another process holds the lock, `on_wait` is called
    /// with the time waited so far; `false` gives up.
    ///
    /// # Errors
    /// [`Error::Locked`] if `on_wait` returned `false`, otherwise [`Error::Io`].
    pub fn open(
        path: &Path,
        read_only: bool,
        mut on_wait: impl FnMut(Duration) -> bool,
    ) -> Result<DiskFile, Error> {
        let fail = |what: &str, e| Error::io(format!("{what} {}", path.display()), e);
        let created = !read_only && !path.exists();
        let open = || {
            OpenOptions::new()
                .read(true)
                .write(!read_only)
                .create(!read_only)
                .truncate(false)
                .mode(0o600)
                .open(path)
                .map_err(|e| fail("open", e))
        };
        let mut file = open()?;
        let started = Instant::now();
        loop {
            let tried = if read_only {
                file.try_lock_shared()
            } else {
                file.try_lock()
            };
            match tried {
                Ok(()) if is_still_at(&file, path).map_err(|e| fail("look at", e))? => break,
                // The previous lock holder has replaced the file, as offline defragmentation does. Open the new one.
                Ok(()) => file = open()?,
                Err(TryLockError::Error(e)) => return Err(fail("lock", e)),
                Err(TryLockError::WouldBlock) => {
                    if !on_wait(started.elapsed()) {
                        return Err(Error::Locked {
                            path: path.to_path_buf(),
                        });
                    }
                    std::thread::sleep(LOCK_POLL);
                }
            }
        }
        if created {
            // Sync the directory, so that the file's name is as durable as its first commit.
            let folder = match path.parent() {
                Some(p) if !p.as_os_str().is_empty() => p,
                _ => Path::new("."),
            };
            File::open(folder)
                .and_then(|d| d.sync_all())
                .map_err(|e| Error::io(format!("sync folder {}", folder.display()), e))?;
        }
        Ok(DiskFile {
            reader: Reader::of(&file),
            file,
        })
    }
}

impl Drop for DiskFile {
    fn drop(&mut self) {
        // Closing the file would not be enough: a process started meanwhile holds copies of all open files, and with them
        // the lock, until its program is loaded.
        let _ = self.file.unlock();
    }
}

/// Whether the path still refers to the open file.
fn is_still_at(file: &File, path: &Path) -> io::Result<bool> {
    let opened = file.metadata()?;
    Ok(match std::fs::metadata(path) {
        Ok(there) => (there.dev(), there.ino()) == (opened.dev(), opened.ino()),
        Err(e) if e.kind() == io::ErrorKind::NotFound => false,
        Err(e) => return Err(e),
    })
}

impl PageFile for DiskFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        self.reader.read_exact_at(&self.file, buf, offset)
    }

    fn write_at(&self, buf: &[u8], offset: u64) -> io::Result<()> {
        self.write_parts_at(&[buf], offset)
    }

    fn write_parts_at(&self, parts: &[&[u8]], mut offset: u64) -> io::Result<()> {
        // No piece is empty, so that a write of 0 bytes is always an error.
        let pieces = parts.iter().flat_map(|part| part.chunks(WRITE_BYTES_MAX));
        let mut slices: Vec<IoSlice<'_>> = pieces.map(IoSlice::new).collect();
        let mut rest = &mut slices[..];
        while !rest.is_empty() {
            let mut bytes = 0;
            let fitting = rest.iter().take_while(|piece| {
                bytes += piece.len();
                bytes <= WRITE_BYTES_MAX
            });
            let next = &rest[..fitting.count()];
            match with_room(|| Ok(rustix::io::pwritev(&self.file, next, offset)?)) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => {
                    offset += written as u64;
                    IoSlice::advance_slices(&mut rest, written);
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn evict(&self, bytes: u64) -> io::Result<()> {
        ferrite_os::evict(&self.file, bytes)
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }
}
