//! The data directory of a member that rejoins its cluster with a new ID.

use std::io::ErrorKind;
use std::path::Path;

use ferrite_wal::names::{SNAP_DB_SUFFIX, SNAP_SUFFIX, WAL_SUFFIX};

use super::error::{StartError, io};
use super::repair::keep_damaged;
use crate::config::Config;
use crate::database::disk::Disk;
use crate::database::engine::DatabaseView;
use crate::database::fault_marker::Marker;
use crate::database::metadata::DatabaseMetadata;
use crate::files::DAMAGED_SUFFIX;

/// Whether a data directory without a log shows that its member has run.
///
/// # Errors
/// The directory cannot be read.
pub fn has_remains(disk: &Disk, config: &Config) -> Result<bool, StartError> {
    let (marker, database) = (Marker::of(disk, config), config.database());
    let is_marked = marker.read().map_err(io("read", marker.path()))?.is_some();
    // A crash during the first start may leave a database without entries, or only a part of one.
    let view = disk
        .open_read_only(&database)
        .and_then(|db| DatabaseView::open(&db));
    let metadata = view
        .ok()
        .and_then(|view| DatabaseMetadata::read(&view).ok());
    Ok(is_marked || metadata.is_some_and(|metadata| metadata.progress.index > 0))
}

/// Renames the log and the database of the old ID, so that the member can join as a new one. The marker `log-fault` keeps a
/// start from using what a crash leaves of them.
///
/// # Errors
/// The I/O error.
pub fn set_aside(disk: &Disk, config: &Config) -> Result<(), StartError> {
    let (fs, marker) = (disk.fs(), Marker::of(disk, config));
    let list = |dir: &Path| match fs.list(dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        names => names.map_err(io("read the folder", dir)),
    };
    let (wal_dir, snap_dir) = (config.wal_dir(), config.snap_dir());
    let mut segments = list(&wal_dir)?;
    segments.retain(|name| name.ends_with(WAL_SUFFIX));
    if !segments.is_empty() {
        marker
            .write("its ID was replaced by a new one")
            .map_err(io("write", marker.path()))?;
    }
    for name in segments {
        let path = wal_dir.join(&name);
        disk.rename(&path, &wal_dir.join(name + DAMAGED_SUFFIX))
            .map_err(io("rename", &path))?;
    }
    let names = list(&snap_dir)?;
    keep_damaged(disk, &config.files())?;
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
