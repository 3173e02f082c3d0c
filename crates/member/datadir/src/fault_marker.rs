//! The marker that keeps a member with lost log entries from joining the cluster again.
//!
//! The marker is the file `log-fault` in the member directory and holds the reason as text. Only Ferrite knows it;
//! etcd ignores it.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fmt, io};

use ferrite_wal::fs::{Fs, OpenMode, read_all};

use crate::DataDir;
use crate::disk::Disk;
use crate::history_file::HistoryFile;

/// Name of the marker in the member directory.
pub const FILE: &str = "log-fault";
/// The words in a marker which say that the data directory may hold the only copy of acknowledged writes.
pub const ONLY_COPY: &str = "other members have lost acknowledged writes";

/// The marker file of one member.
#[derive(Clone)]
pub struct Marker {
    fs: Arc<dyn Fs>,
    path: PathBuf,
    /// The history of the running member that the marker is about.
    owner: Option<Arc<HistoryFile>>,
}

impl fmt::Debug for Marker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Marker").field(&self.path).finish()
    }
}

impl Marker {
    /// The marker of the member with this configuration.
    pub fn of(disk: &Disk, data_dir: &DataDir) -> Marker {
        Marker {
            fs: Arc::clone(disk.fs()),
            path: data_dir.member_dir().join(FILE),
            owner: None,
        }
    }

    /// The same for a running member. It is written only into the data directory that this member has opened.
    pub fn of_running(disk: &Disk, data_dir: &DataDir, owner: &Arc<HistoryFile>) -> Marker {
        Marker {
            owner: Some(Arc::clone(owner)),
            ..Marker::of(disk, data_dir)
        }
    }

    /// A marker with the same form and another meaning.
    pub fn at(disk: &Disk, path: PathBuf) -> Marker {
        Marker {
            fs: Arc::clone(disk.fs()),
            path,
            owner: None,
        }
    }

    /// The path of the marker, whether it exists or not.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the reason if the data directory is marked. An empty marker, which a crash can leave, also counts.
    ///
    /// # Errors
    /// The I/O error.
    pub fn read(&self) -> io::Result<Option<String>> {
        match read_all(&*self.fs, &self.path) {
            Ok(text) if text.is_empty() => Ok(Some("its log lacks acknowledged entries".into())),
            Ok(text) => Ok(Some(String::from_utf8_lossy(&text).trim_end().to_owned())),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Marks the data directory. The marker is durable on return.
    ///
    /// # Errors
    /// The I/O error.
    pub fn write(&self, reason: &str) -> io::Result<()> {
        self.owner
            .as_ref()
            .map_or(Ok(()), |it| it.check_markable())?;
        let file = self.fs.open(&self.path, OpenMode::Create)?;
        self.sync_dir()?;
        file.write_at(0, format!("{reason}\n").as_bytes())?;
        file.sync()
    }

    /// Removes the marker, if it exists.
    ///
    /// # Errors
    /// The I/O error.
    pub fn remove(&self) -> io::Result<()> {
        match self.fs.remove_file(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(error),
            Ok(()) => self.sync_dir(),
        }
    }

    fn sync_dir(&self) -> io::Result<()> {
        match self.path.parent() {
            Some(dir) => self.fs.sync_dir(dir),
            None => Ok(()),
        }
    }
}
