//! `.snap` files: each holds a raft snapshot with a checksum, next to the database.
//!
//! This module also names and removes other files in that directory (`.snap.db`, orphans). It does not handle the
//! database itself or decide when to take a snapshot.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use ferrite_metrics::Metrics;
use ferrite_proto::{LogIndex, Term};
use ferrite_proto::{raftpb, snappb, walpb};
use prost::Message;

use crate::error::{Error, io};
use crate::fs::{Fs, OpenMode, RealFs, read_all};
use crate::names::{SNAP_DB_SUFFIX, SNAP_SUFFIX, parse_snap_index};
pub use crate::names::{snap_db_name, snap_name};

/// The result of a search for a usable snapshot.
#[derive(Debug, Default)]
pub struct Loaded {
    /// The newest snapshot that is readable and matches.
    pub snapshot: Option<raftpb::Snapshot>,
    /// Errors of the damaged files, which were renamed to `.snap.broken`.
    pub broken: Vec<Error>,
}

/// The directory of `.snap` files on some file system.
#[derive(Clone)]
pub struct SnapDir {
    fs: Arc<dyn Fs>,
    dir: PathBuf,
    metrics: Option<Arc<Metrics>>,
}

impl SnapDir {
    /// Uses the directory `dir`, which must exist.
    pub fn new(fs: Arc<dyn Fs>, dir: &Path) -> SnapDir {
        SnapDir {
            fs,
            dir: dir.into(),
            metrics: None,
        }
    }

    /// Records in `metrics` how long saving takes.
    pub fn with_metrics(self, metrics: Arc<Metrics>) -> SnapDir {
        SnapDir {
            metrics: Some(metrics),
            ..self
        }
    }

    /// Saves a snapshot and returns its path. The file is durable on return. An empty snapshot (index 0) is not
    /// saved.
    pub fn save(&self, snapshot: &raftpb::Snapshot) -> Result<Option<PathBuf>, Error> {
        let (term, index) = position(snapshot);
        if index == LogIndex::ZERO {
            return Ok(None);
        }
        let started = Instant::now();
        let data = snapshot.encode_to_vec();
        let envelope = snappb::Snapshot {
            crc: crc32c::crc32c(&data),
            data: Some(data.into()),
        };
        let bytes = envelope.encode_to_vec();
        if let Some(metrics) = &self.metrics {
            metrics.snap_marshalling.observe(started.elapsed());
        }
        let name = snap_name(term, index);
        let path = self.dir.join(&name);
        // After a crash before the rename, the prefix marks the file as an orphan to remove. The name must not end in
        // `.snap`, or etcd and Ferrite would treat it as a snapshot.
        let temporary = self.dir.join(format!("tmp.{name}.part"));
        let written = Instant::now();
        let file = self
            .fs
            .open(&temporary, OpenMode::CreateShared)
            .map_err(io("create", &temporary))?;
        file.write_at(0, &bytes).map_err(io("write", &temporary))?;
        file.sync().map_err(io("sync", &temporary))?;
        if let Some(metrics) = &self.metrics {
            metrics.snap_fsync.observe(written.elapsed());
        }
        self.fs
            .rename(&temporary, &path)
            .map_err(io("rename", &temporary))?;
        self.fs.sync_dir(&self.dir).map_err(io("sync", &self.dir))?;
        if let Some(metrics) = &self.metrics {
            metrics.snap_save.observe(started.elapsed());
        }
        Ok(Some(path))
    }

    /// Reads and verifies one file.
    pub fn load(&self, path: &Path) -> Result<raftpb::Snapshot, Error> {
        decode(path, &read_all(&*self.fs, path).map_err(io("read", path))?)
    }

    /// Names of the `.snap` files, newest first.
    pub fn names(&self) -> Result<Vec<String>, Error> {
        let mut names = self.fs.list(&self.dir).map_err(io("list", &self.dir))?;
        names.retain(|name| name.ends_with(SNAP_SUFFIX));
        names.reverse();
        Ok(names)
    }

    /// The newest valid snapshot that has a record in the log. Damaged files are renamed.
    ///
    /// # Errors
    /// The I/O error.
    pub fn load_newest_matching(&self, records: &[walpb::Snapshot]) -> Result<Loaded, Error> {
        let matches = |at| {
            records
                .iter()
                .any(|record| (record.term, record.index) == at)
        };
        let mut loaded = Loaded::default();
        for name in self.names()? {
            let path = self.dir.join(name);
            match self.load(&path) {
                Ok(snapshot) if matches(position(&snapshot)) => {
                    loaded.snapshot = Some(snapshot);
                    break;
                }
                Ok(_) => {}
                // The file may be valid and readable at the next attempt.
                Err(error @ Error::Io { .. }) => return Err(error),
                Err(error) => {
                    let mut aside = path.clone().into_os_string();
                    aside.push(".broken");
                    self.fs
                        .rename(&path, Path::new(&aside))
                        .map_err(io("rename", &path))?;
                    loaded.broken.push(error);
                }
            }
        }
        Ok(loaded)
    }

    /// Removes the oldest `.snap` files until `max` are left (0 keeps all). Files beyond the index of the `newest` record stay
    /// and are not counted: their records may follow. Returns the removed names.
    pub fn purge(&self, max: usize, newest: LogIndex) -> Result<Vec<String>, Error> {
        if max == 0 {
            return Ok(Vec::new());
        }
        let mut names = self.fs.list(&self.dir).map_err(io("list", &self.dir))?;
        names.retain(|name| name.ends_with(SNAP_SUFFIX) && parse_snap_index(name) <= Some(newest));
        names.truncate(names.len().saturating_sub(max));
        names.iter().try_for_each(|name| self.remove(name))?;
        Ok(names)
    }

    /// Removes the received databases up to the index that the database has `applied`. The installation of a later one may be queued.
    pub fn release_received(&self, applied: LogIndex) -> Result<(), Error> {
        let mut names = self.fs.list(&self.dir).map_err(io("list", &self.dir))?;
        names.retain(|name| {
            name.ends_with(SNAP_DB_SUFFIX) && parse_snap_index(name).is_some_and(|it| it <= applied)
        });
        // A failed removal must not prevent the removal of the other files.
        let outcomes = Vec::from_iter(names.iter().map(|name| self.remove(name)));
        outcomes.into_iter().collect()
    }

    /// Removes incomplete files that a crash left: `tmp*` and `db.tmp*`. Returns the removed names.
    pub fn remove_orphans(&self) -> Result<Vec<String>, Error> {
        let mut names = self.fs.list(&self.dir).map_err(io("list", &self.dir))?;
        names.retain(|name| name.starts_with("tmp") || name.starts_with("db.tmp"));
        let mut removed = Vec::new();
        for name in names {
            match self.remove(&name) {
                Ok(()) => removed.push(name),
                // No crash leaves a directory, so it is the operator's.
                Err(_) if self.fs.list(&self.dir.join(&name)).is_ok() => {}
                Err(error) => return Err(error),
            }
        }
        Ok(removed)
    }

    /// Removes the received databases and the `.snap` files beyond the index that the database has `applied`, durably. No
    /// installation may be in progress.
    pub fn remove_uninstalled(&self, applied: LogIndex) -> Result<(), Error> {
        let mut names = self.fs.list(&self.dir).map_err(io("list", &self.dir))?;
        names.retain(|name| parse_snap_index(name).is_some_and(|index| index > applied));
        if names.is_empty() {
            return Ok(());
        }
        names.iter().try_for_each(|name| self.remove(name))?;
        self.fs.sync_dir(&self.dir).map_err(io("sync", &self.dir))
    }

    fn remove(&self, name: &str) -> Result<(), Error> {
        let path = self.dir.join(name);
        match self.fs.remove_file(&path) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                Err(io("remove", path)(error))
            }
            _ => Ok(()),
        }
    }
}

/// The term and the index of a snapshot.
fn position(snapshot: &raftpb::Snapshot) -> (Term, LogIndex) {
    snapshot
        .metadata
        .as_ref()
        .map_or((Term::ZERO, LogIndex::ZERO), |metadata| {
            (metadata.term, metadata.index)
        })
}

/// Decodes the content of a `.snap` file.
pub fn decode(path: &Path, bytes: &[u8]) -> Result<raftpb::Snapshot, Error> {
    let broken = |detail: String| Error::BrokenSnap {
        path: path.into(),
        detail,
    };
    if bytes.is_empty() {
        return Err(broken("it is empty".into()));
    }
    let envelope =
        snappb::Snapshot::decode(bytes).map_err(|error| broken(format!("envelope: {error}")))?;
    let data = envelope.data.unwrap_or_default();
    if data.is_empty() || envelope.crc == 0 {
        return Err(broken("it holds no snapshot".into()));
    }
    let computed = crc32c::crc32c(&data);
    if computed != envelope.crc {
        return Err(broken(format!(
            "crc mismatch: file says {:#010x}, data gives {computed:#010x}",
            envelope.crc
        )));
    }
    raftpb::Snapshot::decode(&*data).map_err(|error| broken(format!("snapshot: {error}")))
}

/// Returns a directory of `.snap` files on the real file system.
pub fn on_disk(dir: &Path) -> SnapDir {
    SnapDir::new(Arc::new(RealFs), dir)
}

/// [`SnapDir::save`] on the real file system.
pub fn save(dir: &Path, snapshot: &raftpb::Snapshot) -> Result<Option<PathBuf>, Error> {
    on_disk(dir).save(snapshot)
}
