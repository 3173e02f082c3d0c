//! Copies of compacted pairs that unfinished responses still need.
//!
//! These pairs cannot stay in the database. etcd counts the records of a key to compute its version, so that an old record before
//! a gap would give it wrong versions. The copies go into temporary files, each of which is closed with its last needed copy.

use std::io;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::error::Error;
use crate::version::Version;

/// Size in bytes from which a file takes no further copies, so that it can be closed although other responses go on.
const FILE_BYTES: u64 = 64 << 20;

/// A temporary file that is removed when it is dropped.
pub trait SpillFile: Send + Sync {
    /// Writes `pair` at `offset`, which is the end of the file.
    ///
    /// # Errors
    /// The disk has no room, or has failed.
    fn write(&self, offset: u64, pair: &[u8]) -> io::Result<()>;

    /// Fills `pair` from `offset`.
    ///
    /// # Errors
    /// The disk has failed.
    fn read(&self, offset: u64, pair: &mut [u8]) -> io::Result<()>;
}

/// Creates an empty [`SpillFile`].
pub type CreateSpillFile = Box<dyn Fn() -> io::Result<Arc<dyn SpillFile>> + Send>;

/// The temporary files of a store. By default they are in memory and have no limit.
pub struct Spill {
    /// Creates the files.
    pub create: CreateSpillFile,
    /// Largest size of all files together, in bytes.
    pub bytes_max: u64,
}

impl Default for Spill {
    fn default() -> Self {
        Spill {
            create: Box::new(|| Ok(Arc::new(InMemory::default()))),
            bytes_max: u64::MAX,
        }
    }
}

/// Appends copies to the files of a [`Spill`].
#[derive(Default)]
pub(crate) struct SpillWriter {
    pub(crate) spill: Spill,
    /// The files with their lengths, the oldest first. The copies own them.
    files: Vec<(Weak<dyn SpillFile>, u64)>,
}

impl SpillWriter {
    pub(crate) fn append(&mut self, pair: &[u8]) -> io::Result<SpilledPair> {
        self.files.retain(|(file, _)| file.strong_count() > 0);
        let total: u64 = self.files.iter().map(|(_, length)| length).sum();
        if total + pair.len() as u64 > self.spill.bytes_max {
            return Err(io::Error::other("the copies would exceed the quota"));
        }
        let newest = self.files.pop_if(|(_, length)| *length < FILE_BYTES);
        let (file, offset) = match newest.and_then(|(file, end)| Some((file.upgrade()?, end))) {
            Some(open) => open,
            None => ((self.spill.create)()?, 0),
        };
        let written = file.write(offset, pair);
        let end = offset + written.as_ref().map_or(0, |()| pair.len() as u64);
        self.files.push((Arc::downgrade(&file), end));
        written.map(|()| SpilledPair { file, offset })
    }
}

/// The place of a copy.
#[derive(Clone)]
pub(crate) struct SpilledPair {
    file: Arc<dyn SpillFile>,
    offset: u64,
}

impl SpilledPair {
    /// Reads the pair of `version`. If the copy is lost, the version is simply compacted: the database is not damaged.
    pub(crate) fn read(&self, version: &Version) -> Result<Bytes, Error> {
        let mut pair = vec![0; version.stored_bytes()];
        match self.file.read(self.offset, &mut pair) {
            Ok(()) if crc32c::crc32c(&pair) == version.checksum => Ok(pair.into()),
            _ => Err(Error::Compacted),
        }
    }
}

#[derive(Default)]
struct InMemory(Mutex<Vec<u8>>);

impl SpillFile for InMemory {
    fn write(&self, _: u64, pair: &[u8]) -> io::Result<()> {
        self.0.lock().extend_from_slice(pair);
        Ok(())
    }

    fn read(&self, offset: u64, pair: &mut [u8]) -> io::Result<()> {
        let bytes = self.0.lock();
        let mut rest = (usize::try_from(offset).ok().and_then(|at| bytes.get(at..))).unwrap_or(&[]);
        io::Read::read_exact(&mut rest, pair)
    }
}
