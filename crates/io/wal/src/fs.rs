//! The file operations that a log needs, as a trait that a simulated disk can implement, and the real implementation.

use std::fs::{File, OpenOptions};
use std::io;
use std::path::Path;

use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};

use ferrite_os::full_disk::with_room;

/// How a file is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenMode {
    /// Read only. Changes nothing.
    Read,
    /// Read and write. The file must exist.
    Write,
    /// Read and write. Creates the file with mode 0600, or truncates an existing one.
    Create,
    /// Like `Create`, but with mode 0666 minus the process's umask.
    CreateShared,
}

/// An open file. Dropping it closes it and releases its lock.
pub trait LogFile: Send + Sync {
    /// Reads up to `buf.len()` bytes at `offset`. Returns 0 at the end of the file.
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize>;
    /// Writes all of `data` at `offset`, and extends the file if necessary.
    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()>;
    /// Makes the data, and the length needed to read it, durable (`fdatasync`).
    fn sync(&self) -> io::Result<()>;
    /// Makes later reads of the first `bytes` return what the device has. Call it after a sync. The cache may hold data whose
    /// write has failed in an earlier process, and no later sync writes that data.
    fn evict(&self, bytes: u64) -> io::Result<()>;
    /// Truncates the file, or extends it with zeros.
    fn set_len(&self, len: u64) -> io::Result<()>;
    /// The file's length in bytes.
    fn len(&self) -> io::Result<u64>;
    /// Whether the file is empty.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }
    /// Takes the write lock without waiting. Returns `WouldBlock` if another open file holds it.
    fn try_lock(&self) -> io::Result<()>;
}

/// A file system. Paths are passed on unchanged.
pub trait Fs: Send + Sync {
    /// Opens a file.
    fn open(&self, path: &Path, how: OpenMode) -> io::Result<Box<dyn LogFile>>;
    /// Lists the names in a directory, sorted.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;
    /// Renames a file or directory and replaces an existing target. After an error, the rename may have taken effect.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Removes a file.
    fn remove_file(&self, path: &Path) -> io::Result<()>;
    /// Creates a directory with mode 0700, and its parents.
    fn create_dir_all(&self, path: &Path) -> io::Result<()>;
    /// Makes the names that were created, renamed or removed in this directory durable.
    fn sync_dir(&self, path: &Path) -> io::Result<()>;
    /// The free space of a simulated disk in bytes; `None` if it has no limit.
    fn free_bytes(&self) -> Option<u64> {
        None
    }
}

/// Reads a whole file.
pub fn read_all(fs: &dyn Fs, path: &Path) -> io::Result<Vec<u8>> {
    let file = fs.open(path, OpenMode::Read)?;
    let mut bytes = vec![0; usize::try_from(file.len()?).map_err(io::Error::other)?];
    let mut at = 0;
    while at < bytes.len() {
        match file.read_at(at as u64, &mut bytes[at..])? {
            0 => break,
            n => at += n,
        }
    }
    bytes.truncate(at);
    Ok(bytes)
}

/// The operating system's file system.
#[derive(Clone, Copy, Debug, Default)]
pub struct RealFs;

struct RealFile(File);

impl LogFile for RealFile {
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        loop {
            match self.0.read_at(buf, offset) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                answer => return answer,
            }
        }
    }

    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        with_room(|| self.0.write_all_at(data, offset))
    }

    fn sync(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    fn evict(&self, bytes: u64) -> io::Result<()> {
        ferrite_os::evict(&self.0, bytes)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        with_room(|| self.0.set_len(len))
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    fn try_lock(&self) -> io::Result<()> {
        ferrite_os::try_lock(&self.0)
    }
}

impl Fs for RealFs {
    fn open(&self, path: &Path, how: OpenMode) -> io::Result<Box<dyn LogFile>> {
        let mut options = OpenOptions::new();
        options.read(true);
        match how {
            OpenMode::Read => {}
            OpenMode::Write => {
                options.write(true);
            }
            OpenMode::Create => {
                options.write(true).create(true).truncate(true).mode(0o600);
            }
            OpenMode::CreateShared => {
                options.write(true).create(true).truncate(true).mode(0o666);
            }
        }
        Ok(Box::new(RealFile(with_room(|| options.open(path))?)))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in std::fs::read_dir(dir)? {
            // Skip names that are not UTF-8: a log has none.
            if let Ok(name) = entry?.file_name().into_string() {
                names.push(name);
            }
        }
        names.sort_unstable();
        Ok(names)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        with_room(|| std::fs::rename(from, to))
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        std::fs::remove_file(path)
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        std::fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        // The empty path is the parent of a relative path with one component.
        File::open(Path::new(".").join(path))?.sync_all()
    }
}
