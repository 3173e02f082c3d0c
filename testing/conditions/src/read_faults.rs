//! Decides which reads of a process fail.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

/// The unreadable bytes of a disk.
#[derive(Debug, Default)]
pub(crate) struct ReadFaults {
    faults: Vec<Fault>,
    /// Number of reads that have failed.
    pub(crate) failed: u64,
}

#[derive(Debug)]
struct Fault {
    /// While the file is open, no other file gets its inode.
    _file: File,
    /// The device and the inode, so that the fault follows a rename.
    identity: (u64, u64),
    offset: u64,
    reads_left: u64,
}

impl ReadFaults {
    /// Sets how many reads of a byte fail.
    pub(crate) fn set(&mut self, path: &Path, offset: u64, times: u64) -> io::Result<()> {
        let file = File::open(path)?;
        let metadata = file.metadata()?;
        let identity = (metadata.dev(), metadata.ino());
        self.faults
            .retain(|fault| (fault.identity, fault.offset) != (identity, offset));
        self.faults.push(Fault {
            _file: file,
            identity,
            offset,
            reads_left: times,
        });
        Ok(())
    }

    /// Whether a reported `pread` fails. Counts it if so.
    pub(crate) fn fails(&mut self, read: &libc::seccomp_notif) -> bool {
        let [descriptor, _, length, start, ..] = read.data.args;
        let hit = self.faults.iter_mut().find(|fault| {
            fault.reads_left > 0
                && (start..start.saturating_add(length)).contains(&fault.offset)
                && std::fs::metadata(format!("/proc/{}/fd/{descriptor}", read.pid))
                    .is_ok_and(|file| (file.dev(), file.ino()) == fault.identity)
        });
        let Some(fault) = hit else { return false };
        fault.reads_left -= 1;
        self.failed += 1;
        true
    }
}
