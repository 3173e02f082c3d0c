//! The disk on systems without seccomp. It adds no time to a sync, and refuses to inject faults.
//!
//! The tests of the quick tier hold at any sync time, so they run on it. The other tiers need Linux.

use std::io;
use std::path::Path;
use std::process::{Child, Command};
use std::time::Duration;

/// Starts processes on the machine's own disk.
#[derive(Debug)]
pub struct SlowDisk(());

fn needs_linux<T>() -> io::Result<T> {
    Err(io::Error::new(
        io::ErrorKind::Unsupported,
        "faults of a disk need Linux",
    ))
}

impl SlowDisk {
    /// Creates the disk. It never fails.
    pub fn new(_sync_time: Duration) -> io::Result<Self> {
        Ok(SlowDisk(()))
    }

    /// Always fails.
    pub fn with_faulty_reads(_sync_time: Duration) -> io::Result<Self> {
        needs_linux()
    }

    /// Has no effect.
    pub fn set_sync_time(&self, _sync_time: Duration) {}

    /// Always fails.
    pub fn fail_reads(&self, _file: &Path, _offset: u64, _times: u64) -> io::Result<()> {
        needs_linux()
    }

    /// Always fails.
    pub fn fail_rename(&self, _from: &Path, _to: &Path) -> io::Result<()> {
        needs_linux()
    }

    /// Always 0.
    #[must_use]
    pub fn failed_reads(&self) -> u64 {
        0
    }

    /// Starts a process, as [`Command::spawn`] does.
    pub fn spawn(&self, mut command: Command) -> io::Result<Child> {
        command.spawn()
    }
}
