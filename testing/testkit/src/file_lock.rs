//! Locks between tests, which may be threads of one process or separate processes.
//!
//! The kernel releases the lock of a file when it is closed, so a test that is killed leaves no lock behind.

use std::fs::File;
use std::path::Path;

/// Opens the lock file with this name, without locking it.
///
/// # Panics
/// If the file cannot be created.
pub fn open_lock_file(dir: impl AsRef<Path>, name: &str) -> File {
    let path = dir.as_ref().join(format!("{name}.lock"));
    let file = std::fs::create_dir_all(dir).and_then(|()| File::create(&path));
    file.unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// Blocks until no other test holds the lock with this name. Dropping the file releases it.
///
/// # Panics
/// If the file cannot be created or locked.
#[must_use]
pub fn lock_file(dir: impl AsRef<Path>, name: &str) -> File {
    let file = open_lock_file(dir, name);
    file.lock().expect("the file system supports locks");
    file
}
