//! macOS. It has no huge pages to manage, and cannot lock all memory of a process.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

/// macOS has no read that is limited to its cache, so every read counts as one from the device.
#[derive(Debug)]
pub(crate) struct PageCache;

impl PageCache {
    pub(crate) fn of(_file: &File) -> PageCache {
        PageCache
    }

    pub(crate) fn read(&self, _file: &File, _buffer: &mut [u8], _offset: u64) -> bool {
        false
    }

    pub(crate) fn read_ahead(_file: &File, _offset: u64) {}
}

/// Takes the write lock on a whole file without waiting, with flock(2) as etcd does. Closing the file releases the lock.
///
/// # Errors
/// `WouldBlock` if another open file holds the lock.
pub fn try_lock(file: &File) -> io::Result<()> {
    Ok(file.try_lock()?)
}

/// Does nothing, because macOS has no call that removes a file from the cache.
///
/// # Errors
/// None.
pub fn evict(_file: &File, _bytes: u64) -> io::Result<()> {
    Ok(())
}

/// Returns a path for a file without a name. It is valid while the file is open.
#[must_use]
pub fn path_of(file: &File) -> PathBuf {
    PathBuf::from(format!("/dev/fd/{}", file.as_raw_fd()))
}

/// Returns the address of a unix socket.
///
/// # Errors
/// The name is too long.
pub fn socket_address(name: &OsStr) -> io::Result<SocketAddr> {
    SocketAddr::from_pathname(Path::new(name))
}

/// Returns the ID of a running process that has this argument.
#[must_use]
pub fn find_process(argument: &str) -> Option<u32> {
    let listed = Command::new("/bin/ps")
        .args(["-axwwo", "pid=,args="])
        .output()
        .ok()?;
    let word = format!(" {argument} ");
    String::from_utf8_lossy(&listed.stdout)
        .lines()
        .find_map(|line| {
            let (id, arguments) = line.trim_start().split_once(' ')?;
            format!("{arguments} ")
                .contains(&word)
                .then(|| id.parse().ok())?
        })
}

/// Returns the ID of each process that has not ended, and the ID of its parent.
#[must_use]
pub fn process_parents() -> Vec<(u32, u32)> {
    let listed = Command::new("/bin/ps")
        .args(["-axo", "state=,pid=,ppid="])
        .output();
    let listed = listed.map(|listed| listed.stdout).unwrap_or_default();
    String::from_utf8_lossy(&listed)
        .lines()
        .filter_map(|line| {
            let mut fields = line.split_ascii_whitespace();
            fields.next().filter(|state| !state.starts_with('Z'))?;
            Some((fields.next()?.parse().ok()?, fields.next()?.parse().ok()?))
        })
        .collect()
}

/// Does nothing: macOS has no signal for the end of a parent.
pub fn terminate_with_parent(_command: &mut Command) {}

/// Returns the memory of the machine in bytes.
#[must_use]
pub fn machine_memory() -> Option<u64> {
    // SAFETY: the call only takes and returns integers.
    let pages = unsafe { libc::sysconf(libc::_SC_PHYS_PAGES) };
    u64::try_from(pages)
        .ok()?
        .checked_mul(u64::try_from(rustix::param::page_size()).ok()?)
}

/// Does nothing.
pub fn allow_huge_pages(_is_allowed: bool) {}

/// Does nothing.
pub fn drop_clean_code_pages() {}

/// Refuses to lock the memory of the process.
///
/// # Errors
/// Always.
pub fn lock_memory() -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}
