//! Where the files of one member are, and how they are written.

use std::path::PathBuf;
use std::sync::Arc;

use ferrite_metrics::Metrics;

use crate::files::DatabaseFiles;

/// A data directory. The paths need not exist.
#[derive(Debug, Clone)]
pub struct DataDir {
    /// `--data-dir`.
    pub path: PathBuf,
    /// Directory of the write-ahead log, if it is not in the data directory.
    pub wal_dir: Option<PathBuf>,
    /// Skip every fsync.
    pub no_fsync: bool,
    /// Size of the database's page cache in bytes.
    pub cache_bytes: usize,
    /// The metrics of this process.
    pub metrics: Arc<Metrics>,
}

/// Options for opening the database file.
#[derive(Debug, Clone, Copy)]
pub struct DatabaseOptions {
    /// Skip every fsync.
    pub no_sync: bool,
    /// Size of the page cache in bytes. Other reads go to the operating system's page cache.
    pub cache_bytes: usize,
}

impl DataDir {
    /// Options for opening the database file.
    pub fn database_options(&self) -> DatabaseOptions {
        DatabaseOptions {
            no_sync: self.no_fsync,
            cache_bytes: self.cache_bytes,
        }
    }

    /// `<data-dir>/member`.
    pub fn member_dir(&self) -> PathBuf {
        self.path.join("member")
    }

    /// Directory of the `.snap` files and the database.
    pub fn snap_dir(&self) -> PathBuf {
        self.member_dir().join("snap")
    }

    /// Directory of the write-ahead log.
    pub fn wal_dir(&self) -> PathBuf {
        self.wal_dir
            .clone()
            .unwrap_or_else(|| self.member_dir().join("wal"))
    }

    /// The database file.
    pub fn database(&self) -> PathBuf {
        self.files().database
    }

    /// The database file and the files that belong to it.
    pub fn files(&self) -> DatabaseFiles {
        DatabaseFiles::of(&self.path)
    }
}
