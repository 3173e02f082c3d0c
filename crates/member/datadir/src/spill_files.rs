//! Temporary files beside the database, for compacted pairs that unfinished responses still need.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use ferrite_mvcc::{Spill, SpillFile};
use ferrite_wal::fs::{Fs, LogFile, OpenMode};

use crate::DataDir;

/// The name of a file until it is open. At start, a member removes files whose names begin with `db.tmp`.
const NAME: &str = "db.tmp.held";
/// Bytes of the disk that these files leave free: four segments of the log.
const RESERVE_BYTES: u64 = 256 << 20;

/// Returns files beside the database that are together at most as large as the quota.
pub(super) fn of(
    fs: Arc<dyn Fs>,
    data_dir: &DataDir,
    bytes_max: u64,
    memory_bytes_max: usize,
) -> Spill {
    let directory = data_dir.snap_dir();
    let create = move || -> io::Result<Arc<dyn SpillFile>> {
        let path = directory.join(NAME);
        let file = fs.open(&path, OpenMode::Create)?;
        fs.remove_file(&path)?;
        let directory = directory.clone();
        Ok(Arc::new(Unlinked { file, directory }))
    };
    Spill {
        create: Box::new(create),
        bytes_max,
        memory_bytes_max,
    }
}

struct Unlinked {
    file: Box<dyn LogFile>,
    directory: PathBuf,
}

impl SpillFile for Unlinked {
    fn write(&self, offset: u64, pair: &[u8]) -> io::Result<()> {
        let disk = rustix::fs::statvfs(&self.directory)?;
        if disk.f_bavail.saturating_mul(disk.f_frsize) < RESERVE_BYTES {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.file.write_at(offset, pair)
    }

    fn read(&self, offset: u64, pair: &mut [u8]) -> io::Result<()> {
        let mut filled = 0;
        while filled < pair.len() {
            let read = || {
                self.file
                    .read_at(offset + filled as u64, &mut pair[filled..])
            };
            match ferrite_os::reads::from_device(read)? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                read => filled += read,
            }
        }
        Ok(())
    }
}
