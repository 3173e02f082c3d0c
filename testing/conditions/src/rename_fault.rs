//! Lets one rename of a process take effect and report an error.

use std::fs::File;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

/// The system call behind `rename`, and the position of its first path among the arguments.
#[cfg(target_arch = "x86_64")]
pub(crate) const RENAME: (libc::c_long, usize) = (libc::SYS_rename, 0);
/// The system call behind `rename`, and the position of its first path among the arguments.
#[cfg(not(target_arch = "x86_64"))]
pub(crate) const RENAME: (libc::c_long, usize) = (libc::SYS_renameat, 1);

/// The rename that fails.
#[derive(Debug)]
pub(crate) struct RenameFault {
    pub(crate) from: PathBuf,
    pub(crate) to: PathBuf,
}

impl RenameFault {
    /// Executes a reported rename if it is this one. Returns whether it did.
    pub(crate) fn execute(&self, call: &libc::seccomp_notif) -> bool {
        let expected = [self.from.as_os_str().as_bytes(), b"\0"].concat();
        let mut found = vec![0; expected.len()];
        let read = File::open(format!("/proc/{}/mem", call.pid))
            .and_then(|memory| memory.read_exact_at(&mut found, call.data.args[RENAME.1]));
        read.is_ok() && found == expected && std::fs::rename(&self.from, &self.to).is_ok()
    }
}
