//! The file `trust`, by which `etcdutl trust` gives its order to a running member. See `docs/reference/formats/join.md`.
//!
//! A member without a leader cannot check a password, so the right to write its directory stands for one. The order holds only while
//! its command runs and locks the file. The member removes the file when the order has taken effect.

use std::fs::{self, File, Permissions, TryLockError};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

const FILE: &str = "trust";
/// Most bytes of the file that are read.
const BYTES_MAX: u64 = 4096;

/// An order that stands until it is dropped.
pub struct Order {
    path: PathBuf,
    _locked: File,
}

impl Order {
    /// Gives the order to believe the member at `url`.
    ///
    /// # Errors
    /// The I/O error; [`io::ErrorKind::WouldBlock`] if another order stands.
    pub fn give(member_dir: &Path, url: &str) -> io::Result<Order> {
        if read(member_dir).is_some() {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        confirm(member_dir);
        let path = member_dir.join(FILE);
        let mut file = File::create_new(&path)?;
        // The member may run as another user than this command.
        file.set_permissions(Permissions::from_mode(0o644))?;
        file.write_all(url.as_bytes())?;
        file.lock()?;
        Ok(Order {
            path,
            _locked: file,
        })
    }

    /// Whether the member has taken the order.
    pub fn is_taken(&self) -> bool {
        matches!(self.path.try_exists(), Ok(false))
    }
}

impl Drop for Order {
    fn drop(&mut self) {
        // Without the lock, the file means nothing.
        let _left = fs::remove_file(&self.path);
    }
}

/// Returns the URL of the order that stands. This blocks.
pub fn read(member_dir: &Path) -> Option<String> {
    let (file, mut url) = (File::open(member_dir.join(FILE)).ok()?, String::new());
    let is_locked = matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock));
    file.take(BYTES_MAX).read_to_string(&mut url).ok()?;
    is_locked.then_some(url)
}

/// Removes the file. This blocks.
pub fn confirm(member_dir: &Path) {
    // The command then reports that its order was not taken, and a repetition is harmless.
    let _left = fs::remove_file(member_dir.join(FILE));
}
