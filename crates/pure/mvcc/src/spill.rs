//! Copies of compacted pairs that unfinished responses still need.
//!
//! These pairs cannot stay in the database. etcd counts the records of a key to compute its version, so that an old record before
//! a gap would give it wrong versions. The copies go into temporary files, each of which is closed with its last needed copy.
//! The space of a copy is reused, so that a stopped reader holds no more than its own copies. While the disk takes no copies, a
//! limited number of bytes stays in memory.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::error::Error;
use crate::version::Version;

/// Size in bytes from which a file does not grow, so that it can be closed although other responses go on.
const FILE_BYTES: u64 = 64 << 20;

/// A temporary file that is removed when it is dropped.
pub trait SpillFile: Send + Sync {
    /// Writes `pair` at `offset`.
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
    /// Largest size of the copies that stay in memory because the disk is full or has failed, in bytes.
    pub memory_bytes_max: usize,
}

impl Default for Spill {
    fn default() -> Self {
        Spill {
            create: Box::new(|| Ok(Arc::new(InMemory::default()))),
            bytes_max: u64::MAX,
            memory_bytes_max: 0,
        }
    }
}

/// Writes copies to the files of a [`Spill`].
#[derive(Default)]
pub(crate) struct SpillWriter {
    pub(crate) spill: Spill,
    /// The files with their lengths, the oldest first. The copies own them.
    files: Vec<(Weak<OpenFile>, u64)>,
    /// The size of the copies in memory, in bytes.
    memory_bytes: Arc<AtomicUsize>,
}

impl SpillWriter {
    pub(crate) fn write(&mut self, pair: &[u8]) -> io::Result<SpilledPair> {
        let error = match self.write_to_file(pair) {
            Ok(extent) => return Ok(SpilledPair(Arc::new(Place::File(extent)))),
            Err(error) => error,
        };
        let needed = self.memory_bytes.load(Ordering::Relaxed) + memory_of(pair);
        if error.kind() == io::ErrorKind::FileTooLarge || needed > self.spill.memory_bytes_max {
            return Err(error);
        }
        (self.memory_bytes).fetch_add(memory_of(pair), Ordering::Relaxed);
        Ok(SpilledPair(Arc::new(Place::Memory(MemoryCopy {
            // A slice would keep its page in memory.
            pair: Bytes::copy_from_slice(pair),
            total: Arc::clone(&self.memory_bytes),
        }))))
    }

    fn write_to_file(&mut self, pair: &[u8]) -> io::Result<Extent> {
        self.files.retain(|(file, _)| file.strong_count() > 0);
        let length = pair.len() as u64;
        let reused = self.files.iter().find_map(|(file, _)| {
            let file = file.upgrade()?;
            let offset = file.gaps.lock().take(length)?;
            Some((file, offset))
        });
        let (file, offset) = reused.map_or_else(|| self.grow(length), Ok)?;
        let extent = Extent {
            file,
            offset,
            length,
        };
        extent.file.bytes.write(offset, pair)?;
        Ok(extent)
    }

    /// Returns a place at the end of the files.
    fn grow(&mut self, length: u64) -> io::Result<(Arc<OpenFile>, u64)> {
        let total: u64 = self.files.iter().map(|(_, length)| length).sum();
        if total + length > self.spill.bytes_max {
            let reason = "the copies would exceed the quota";
            return Err(io::Error::new(io::ErrorKind::FileTooLarge, reason));
        }
        let newest = self.files.pop_if(|(_, length)| *length < FILE_BYTES);
        let (file, offset) = match newest.and_then(|(file, end)| Some((file.upgrade()?, end))) {
            Some(open) => open,
            None => {
                let (bytes, gaps) = ((self.spill.create)()?, Mutex::default());
                (Arc::new(OpenFile { bytes, gaps }), 0)
            }
        };
        self.files.push((Arc::downgrade(&file), offset + length));
        Ok((file, offset))
    }
}

struct OpenFile {
    bytes: Arc<dyn SpillFile>,
    gaps: Mutex<Gaps>,
}

/// The unused parts of a file. No two are adjacent.
#[derive(Default)]
struct Gaps {
    lengths_by_offset: BTreeMap<u64, u64>,
    /// Pairs of a length and an offset.
    by_length: BTreeSet<(u64, u64)>,
}

impl Gaps {
    /// Takes the beginning of the smallest gap that is long enough, and returns its offset.
    fn take(&mut self, length: u64) -> Option<u64> {
        let (_, offset) = *self.by_length.range((length, 0)..).next()?;
        let rest = self.remove(offset) - length;
        if rest > 0 {
            self.add(offset + length, rest);
        }
        Some(offset)
    }

    fn add(&mut self, mut offset: u64, mut length: u64) {
        length += self.remove(offset + length);
        if let Some((&before, bytes)) = self.lengths_by_offset.range(..offset).next_back()
            && before + bytes == offset
        {
            (offset, length) = (before, length + self.remove(before));
        }
        self.lengths_by_offset.insert(offset, length);
        self.by_length.insert((length, offset));
    }

    /// Returns the length of the gap that began at `offset`; 0 if there was none.
    fn remove(&mut self, offset: u64) -> u64 {
        let length = self.lengths_by_offset.remove(&offset).unwrap_or(0);
        self.by_length.remove(&(length, offset));
        length
    }
}

/// A used part of a file.
struct Extent {
    file: Arc<OpenFile>,
    offset: u64,
    length: u64,
}

impl Drop for Extent {
    fn drop(&mut self) {
        self.file.gaps.lock().add(self.offset, self.length);
    }
}

/// A copy that the disk did not take.
struct MemoryCopy {
    pair: Bytes,
    total: Arc<AtomicUsize>,
}

fn memory_of(pair: &[u8]) -> usize {
    size_of::<Place>() + pair.len()
}

impl Drop for MemoryCopy {
    fn drop(&mut self) {
        (self.total).fetch_sub(memory_of(&self.pair), Ordering::Relaxed);
    }
}

enum Place {
    File(Extent),
    Memory(MemoryCopy),
}

/// The place of a copy.
#[derive(Clone)]
pub(crate) struct SpilledPair(Arc<Place>);

impl SpilledPair {
    /// Reads the pair of `version`. If the copy is lost, the version is simply compacted: the database is not damaged.
    pub(crate) fn read(&self, version: &Version) -> Result<Bytes, Error> {
        let extent = match &*self.0 {
            Place::File(extent) => extent,
            Place::Memory(copy) => return Ok(copy.pair.clone()),
        };
        let mut pair = vec![0; version.stored_bytes()];
        match extent.file.bytes.read(extent.offset, &mut pair) {
            Ok(()) if crc32c::crc32c(&pair) == version.checksum => Ok(pair.into()),
            _ => Err(Error::Compacted),
        }
    }
}

#[derive(Default)]
struct InMemory(Mutex<Vec<u8>>);

impl SpillFile for InMemory {
    fn write(&self, offset: u64, pair: &[u8]) -> io::Result<()> {
        let mut bytes = self.0.lock();
        let mut cursor = io::Cursor::new(&mut *bytes);
        cursor.set_position(offset);
        io::Write::write_all(&mut cursor, pair)
    }

    fn read(&self, offset: u64, pair: &mut [u8]) -> io::Result<()> {
        let bytes = self.0.lock();
        let mut rest = (usize::try_from(offset).ok().and_then(|at| bytes.get(at..))).unwrap_or(&[]);
        io::Read::read_exact(&mut rest, pair)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_that_stay_do_not_keep_the_space_of_others() {
        let mut writer = SpillWriter::default();
        writer.spill.bytes_max = 3000;
        let mut write = |pair: Vec<u8>| (writer.write(&pair).expect("space"), pair);
        let mut lasting = Vec::new();
        for round in 1..100 {
            lasting.push(write(vec![round; 5]));
            // Growing copies fit only into gaps that were merged.
            let passing = Vec::from_iter((0..10).map(|n| write(vec![n; round.into()])));
            for (copy, pair) in lasting.iter().chain(&passing) {
                let read = copy.read(&Version::new((1, 0), None, pair));
                assert_eq!(read.expect("a copy"), pair);
            }
        }
    }
}
