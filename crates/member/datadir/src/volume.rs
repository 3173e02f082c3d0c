//! The free space of a file system that holds files of a member, and a reserve in it.
//!
//! The reserve is a file without a name. So no copy of the data directory contains it, and it ends with the process.

use std::fs::File;
use std::path::PathBuf;

use rustix::fs::{FallocateFlags, fallocate, statvfs};

use crate::DataDir;
use crate::disk::Disk;

/// The space that stays free for deletions and compactions: one segment of the log. A small volume keeps a quarter of its size.
const MARGIN_BYTES: u64 = 64 << 20;
/// The share of the margin that the reserve holds, so that no other program can take it.
const RESERVE_DIVISOR: u64 = 4;
/// The reserve is released in steps, because a program that has filled the disk takes whatever the member does not use at once.
const RELEASE_BYTES: u64 = 256 << 10;

/// One file system.
#[derive(Debug)]
pub struct Volume {
    directory: PathBuf,
    reserve: Option<File>,
    reserved_bytes: u64,
}

impl Volume {
    /// The file systems of the database and of the log, which are often the same.
    pub fn all_of(disk: &Disk, data_dir: &DataDir) -> Vec<Volume> {
        let mut directories = vec![data_dir.snap_dir(), data_dir.wal_dir()];
        directories.dedup_by(|one, other| disk.shares_space(one, other));
        let volume = |directory| Volume {
            directory,
            reserve: None,
            reserved_bytes: 0,
        };
        directories.into_iter().map(volume).collect()
    }

    /// Returns the bytes that are free beyond the margin; `None` if the system reports no size. Fills the reserve if there is
    /// space for it, or gives it up. This blocks.
    pub fn measure(&mut self, keeps_reserve: bool) -> Option<u64> {
        if !keeps_reserve {
            (self.reserve, self.reserved_bytes) = (None, 0);
        }
        let found = statvfs(&self.directory).ok().filter(|it| it.f_blocks > 0)?;
        let available = found.f_bavail.saturating_mul(found.f_frsize);
        let margin = MARGIN_BYTES.min(found.f_blocks.saturating_mul(found.f_frsize) / 4);
        // A defragmentation gives up its copy before the disk is full.
        let copy = self.directory.join(crate::defrag::TEMPORARY).metadata();
        let own = self.reserved_bytes + copy.map_or(0, |it| it.len());
        let target = margin / RESERVE_DIVISOR;
        if keeps_reserve && self.reserved_bytes < target && available >= 2 * target {
            // Without a reserve, a full disk makes deletions wait too.
            let _not_supported = self.reserve(target);
        }
        Some(available.saturating_add(own).saturating_sub(margin))
    }

    fn reserve(&mut self, bytes: u64) -> std::io::Result<()> {
        let file = match &self.reserve {
            Some(file) => file,
            None => self.reserve.insert(tempfile::tempfile_in(&self.directory)?),
        };
        fallocate(file, FallocateFlags::empty(), 0, bytes)?;
        self.reserved_bytes = bytes;
        Ok(())
    }

    /// Frees a part of the reserve. Returns `false` if nothing is left of it.
    pub fn release(&mut self) -> bool {
        let Some(file) = self.reserve.as_ref().filter(|_| self.reserved_bytes > 0) else {
            return false;
        };
        self.reserved_bytes = self.reserved_bytes.saturating_sub(RELEASE_BYTES);
        file.set_len(self.reserved_bytes).is_ok()
    }
}
