//! The data directory of a member that rejoins its cluster with a new ID.

use std::io::ErrorKind;
use std::path::Path;

use ferrite_datadir::disk::Disk;
use ferrite_datadir::engine::DatabaseView;
use ferrite_datadir::fault_marker::Marker;
use ferrite_datadir::files::DAMAGED_SUFFIX;
use ferrite_datadir::metadata::DatabaseMetadata;
use ferrite_proto::LogIndex;
use ferrite_wal::fs::OpenMode;
use ferrite_wal::names::{SNAP_DB_SUFFIX, SNAP_SUFFIX, WAL_SUFFIX};

use super::error::{StartError, io};
use crate::config::Config;

/// Size of a database before its first commit: four pages.
const NEW_DATABASE_BYTES: u64 = 4 * 4096;

/// Whether a data directory without a log shows that its member has run.
///
/// # Errors
/// The directory cannot be read.
pub fn has_remains(disk: &Disk, config: &Config) -> Result<bool, StartError> {
    let marker = Marker::of(disk, &config.directory());
    let is_marked = marker.read().map_err(io("read", marker.path()))?.is_some();
    // A crash may have come between `set_aside` and the new log.
    let kept = disk.damaged_database(&config.files());
    let was_set_aside = disk.exists(&kept).map_err(io("open", &kept))?;
    Ok(is_marked || was_set_aside || has_entries(disk, &config.database())?)
}

/// A crash during the first start may leave a database without entries, or only a part of one.
fn has_entries(disk: &Disk, database: &Path) -> Result<bool, StartError> {
    let bytes = match (disk.fs().open(database, OpenMode::Read)).and_then(|file| file.len()) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(false),
        bytes => bytes.map_err(io("open", database))?,
    };
    match (disk.open_read_only(database)).and_then(|db| DatabaseView::open(&db)) {
        Ok(view) => {
            Ok(!DatabaseMetadata::read(&view).is_ok_and(|it| it.progress.index == LogIndex::ZERO))
        }
        Err(error) if error.is_damage() => Ok(bytes > NEW_DATABASE_BYTES),
        Err(source) => Err(StartError::Database {
            path: database.into(),
            source,
        }),
    }
}

/// Keeps any later start from using the log, whose ID a rejoin has replaced.
///
/// # Errors
/// The I/O error.
pub fn mark_replaced(marker: &Marker) -> Result<(), StartError> {
    (marker.write("its ID was replaced by a new one")).map_err(io("write", marker.path()))
}

/// Renames a file, if it exists. The files of an unfinished rejoin must not replace those that it has kept, which may have
/// the last copy of a value. They get a number instead.
fn keep(disk: &Disk, path: &Path, kept: &Path) -> Result<(), StartError> {
    let (mut unused, mut number) = (kept.to_owned(), 1);
    while disk.exists(&unused).map_err(io("open", &unused))? {
        number += 1;
        unused = kept.with_extension(format!("{number}{DAMAGED_SUFFIX}"));
    }
    match disk.rename(path, &unused) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        renamed => renamed.map_err(io("rename", path)),
    }
}

/// Renames the log and the database of the old ID, so that the member can join as a new one. The marker `log-fault` keeps a
/// start from using what a crash leaves of them.
///
/// # Errors
/// The I/O error.
pub fn set_aside(disk: &Disk, config: &Config) -> Result<(), StartError> {
    let (fs, marker) = (disk.fs(), Marker::of(disk, &config.directory()));
    let list = |dir: &Path| match fs.list(dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        names => names.map_err(io("read the folder", dir)),
    };
    let (wal_dir, snap_dir) = (config.wal_dir(), config.snap_dir());
    let mut segments = list(&wal_dir)?;
    segments.retain(|name| name.ends_with(WAL_SUFFIX));
    let is_used = !segments.is_empty() || has_remains(disk, config)?;
    if !segments.is_empty() {
        mark_replaced(&marker)?;
    }
    for name in segments {
        let path = wal_dir.join(&name);
        keep(disk, &path, &wal_dir.join(name + DAMAGED_SUFFIX))?;
    }
    let names = list(&snap_dir)?;
    let mut kept = disk.damaged_database(&config.files());
    if !is_used {
        // An interrupted first start has left this database. Under the usual name, it would make the directory count as used.
        kept.set_extension(format!("empty{DAMAGED_SUFFIX}"));
    }
    keep(disk, &config.database(), &kept)?;
    for name in names
        .iter()
        .filter(|name| name.ends_with(SNAP_SUFFIX) || name.ends_with(SNAP_DB_SUFFIX))
    {
        let path = snap_dir.join(name);
        fs.remove_file(&path)
            .map_err(io("remove the file", &path))?;
    }
    if !names.is_empty() {
        fs.sync_dir(&snap_dir)
            .map_err(io("sync the folder", &snap_dir))?;
    }
    // The marker must not outlive a crash that leaves the log of the new ID.
    if marker.read().map_err(io("read", marker.path()))?.is_some() {
        marker
            .remove()
            .map_err(io("remove the file", marker.path()))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kept_file_is_never_replaced() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = |name| dir.path().join(name);
        let names = ["db.damaged", "db.2.damaged", "db.3.damaged"];
        for content in names {
            std::fs::write(path("db"), content).expect("a file");
            keep(&Disk::real(), &path("db"), &path("db.damaged")).expect("a rename");
        }
        for name in names {
            assert_eq!(std::fs::read_to_string(path(name)).expect("a file"), name);
        }
    }
}
