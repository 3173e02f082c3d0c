//! Temporary files without a name. The operating system deletes them when the process ends, even after a crash. They
//! may contain the secrets of a cluster.

use std::fs::File;
use std::path::{Path, PathBuf};

use ferrite_bolt::{Db, Options};

use crate::error::Error;

/// The system's directories for temporary files. The first is usually on a disk, and the second may be in memory.
const SYSTEM_DIRS: [&str; 2] = ["/var/tmp", "/tmp"];

/// The directory for temporary files.
#[derive(Clone, Debug)]
pub struct WorkDir(PathBuf);

impl WorkDir {
    /// Uses `path`, or the system's directory for large temporary files.
    #[must_use]
    pub fn new(path: Option<PathBuf>) -> Self {
        Self::with_fallbacks(path, [])
    }

    /// Uses `path` or `$TMPDIR`. Without them, uses the first writable one of the system's directories and `fallbacks`:
    /// the root file system of a container may be read-only.
    #[must_use]
    pub fn with_fallbacks(
        path: Option<PathBuf>,
        fallbacks: impl IntoIterator<Item = PathBuf>,
    ) -> Self {
        let variable = std::env::var_os("TMPDIR").filter(|dir| !dir.is_empty());
        let chosen = path.or(variable.map(PathBuf::from)).or_else(|| {
            let mut dirs = SYSTEM_DIRS.map(PathBuf::from).into_iter().chain(fallbacks);
            dirs.find(|dir| tempfile::tempfile_in(dir).is_ok())
        });
        Self(chosen.unwrap_or_else(|| SYSTEM_DIRS[0].into()))
    }

    /// Creates a file that has no name.
    ///
    /// # Errors
    /// The directory is missing or not writable.
    pub fn file(&self) -> Result<File, Error> {
        let action = "--work-dir: cannot create a temporary file in";
        tempfile::tempfile_in(&self.0).map_err(Error::io(action, &self.0))
    }

    /// The directory.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.0
    }
}

/// Opens a database in a file without a name.
pub(crate) fn open_database(file: &File) -> Result<Db, Error> {
    let options = Options {
        read_only: true,
        ..Options::default()
    };
    Ok(Db::open_file(file, options)?)
}
