//! Creates the directories of a member, and checks that it can write to them.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use ferrite_datadir::disk::Disk;
use ferrite_wal::fs::OpenMode;

use super::error::{StartError, io};
use crate::config::Config;

/// Warns if other users can enter the data directory.
pub fn warn_of_permissions(config: &Config) {
    let directory = std::fs::metadata(&config.data_dir)
        .ok()
        .filter(|it| it.is_dir());
    let mode = directory.map(|it| it.permissions().mode() & 0o777);
    if let Some(mode) = mode.filter(|mode| *mode != 0o700) {
        tracing::warn!(
            dir = %config.data_dir.display(),
            permission = %format!("{mode:o}"),
            "check file permission: the data folder should have mode 700"
        );
    }
}

/// Creates the directories with mode 0700, and checks that they are writable.
///
/// # Errors
/// The I/O error with its path.
pub fn create(disk: &Disk, config: &Config) -> Result<(), StartError> {
    let (member_dir, snap_dir, wal_dir) =
        (config.member_dir(), config.snap_dir(), config.wal_dir());
    for dir in [&*config.data_dir, &member_dir, &snap_dir]
        .into_iter()
        .chain(wal_dir.parent())
    {
        make(disk, dir)?;
    }
    if !config.no_fsync {
        // Sync the parent directories too, so that a crash does not lose the names of these directories.
        // If the process may not read or sync the parent directory, it has created nothing there either.
        if let Some(above) = config.data_dir.parent()
            && let Err(error) = disk.fs().sync_dir(above)
            && error.raw_os_error() == Some(rustix::io::Errno::IO.raw_os_error())
        {
            return Err(io("sync the folder", above)(error));
        }
        for dir in [&config.data_dir, &member_dir] {
            disk.fs()
                .sync_dir(dir)
                .map_err(io("sync the folder", dir))?;
        }
    }
    probe(disk, &member_dir, b"")
}

/// Checks that a new log can be stored. An empty data directory stays empty, so that a snapshot can be restored into it.
///
/// # Errors
/// The I/O error with its path.
pub fn check_writable(disk: &Disk, config: &Config) -> Result<(), StartError> {
    let member_dir = config.member_dir();
    let nearest = match disk.fs().list(&member_dir) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => &config.data_dir,
        _ => &member_dir,
    };
    make(disk, nearest)?;
    if let Some(wal_dir) = config.wal_dir.as_deref() {
        let is_there = wal_dir.is_symlink() || disk.fs().list(wal_dir).is_ok();
        let nearest = wal_dir.parent().filter(|_| !is_there).unwrap_or(wal_dir);
        make(disk, nearest)?;
        probe(disk, nearest, b"\n")?;
    }
    probe(disk, nearest, b"\n")
}

fn make(disk: &Disk, dir: &Path) -> Result<(), StartError> {
    (disk.fs().create_dir_all(dir)).map_err(io("create the folder", dir))
}

fn probe(disk: &Disk, dir: &Path, content: &[u8]) -> Result<(), StartError> {
    let (fs, path) = (disk.fs(), dir.join(".touch"));
    let written = (fs.open(&path, OpenMode::Create)).and_then(|file| file.write_at(0, content));
    (written.and(fs.remove_file(&path))).map_err(io("write to the folder", dir))
}
