//! Gives a restored database its own log, and no other one.
//!
//! A restore without `--wal-dir` puts the log into the data directory, and leaves the old log in the member's `--wal-dir`. The first
//! start moves the old log into a subdirectory, copies the new one there, and deletes its source last. After a crash it begins again.

use std::io::ErrorKind;
use std::ops::ControlFlow;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use ferrite_datadir::disk::Disk;
use ferrite_datadir::engine::{DatabaseView, Engine};
use ferrite_datadir::history_file;
use ferrite_datadir::metadata::DatabaseMetadata;
use ferrite_lifecycle::directory::LogOfRestore;
use ferrite_membership::bootstrap::BOOTSTRAP_TERM;
use ferrite_mvcc::FileView;
use ferrite_mvcc::schema::Bucket;
use ferrite_proto::{LogIndex, MemberId, walpb};
use ferrite_wal::Wal;
use ferrite_wal::fs::{OpenMode, read_all};
use ferrite_wal::names::{WAL_SUFFIX, wal_name};

use super::error::{StartError, io};
use crate::config::Config;

/// Moves the log of a restore that has never run to `--wal-dir`.
///
/// # Errors
/// A file operation failed, or a running member uses the old log.
pub fn move_to_wal_dir(disk: &Disk, config: &Config) -> Result<(), StartError> {
    let (fs, from, to) = (disk.fs(), config.member_dir().join("wal"), config.wal_dir());
    if config.is_witness
        || !is_unrecorded(disk, config)?
        || !Wal::exists_on(&**fs, &from)?
        || is_same_directory(&from, &to)?
        || !is_unused_log_of_database(disk, config, &from)?
    {
        return Ok(());
    }
    fs.create_dir_all(&to)
        .map_err(io("create the folder", &to))?;
    if let Some(parent) = to.parent() {
        match fs.sync_dir(parent) {
            // The parent directory existed before this member and belongs to another user.
            Err(error) if error.kind() == ErrorKind::PermissionDenied => {}
            synced => synced.map_err(io("sync the folder", parent))?,
        }
    }
    if let Some(kept) = set_aside(disk, &to)? {
        tracing::warn!(path = %kept.display(), "the log in --wal-dir is from before the restore, and was moved aside");
    }
    let name = wal_name(0, LogIndex::ZERO);
    let (source, temporary) = (from.join(&name), to.join("restored.tmp"));
    let copy = || {
        let file = fs.open(&temporary, OpenMode::Create)?;
        file.write_at(0, &read_all(&**fs, &source)?)?;
        file.sync()?;
        disk.rename(&temporary, &to.join(&name))?;
        fs.remove_file(&source)?;
        fs.sync_dir(&from)
    };
    copy().map_err(io("move the log of the restore to", &to))?;
    let _not_empty = std::fs::remove_dir(&from);
    tracing::info!(path = %to.display(), "moved the log of the restore to --wal-dir");
    Ok(())
}

/// See [`LogOfRestore::is_unrecorded`].
fn is_unrecorded(disk: &Disk, config: &Config) -> Result<bool, StartError> {
    let has_run = || {
        history_file::has_run(disk, &config.directory())
            .map_err(io("read the history file in", &config.member_dir()))
    };
    Ok(config.wal_dir.is_some() && !has_run()?)
}

/// A link or a mount can give one directory two paths.
fn is_same_directory(one: &Path, other: &Path) -> Result<bool, StartError> {
    let inode = |path: &Path| match path.metadata() {
        Ok(found) => Ok(Some((found.dev(), found.ino()))),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(io("open", path)(error)),
    };
    Ok(inode(one)? == inode(other)?)
}

/// Whether `dir` has the log of a restore, and both it and the database are as the restore has left them. Otherwise it is a
/// leftover, from which an operator has copied the log in `--wal-dir`.
fn is_unused_log_of_database(disk: &Disk, config: &Config, dir: &Path) -> Result<bool, StartError> {
    let log = match Wal::read_on(&**disk.fs(), dir, &walpb::Snapshot::default()) {
        Err(error @ ferrite_wal::Error::Io { .. }) => return Err(error.into()),
        Err(_) => return Ok(false),
        Ok(log) => log,
    };
    let state = log.hard_state;
    if state.term != BOOTSTRAP_TERM || state.vote == MemberId::NONE {
        return Ok(false);
    }
    let path = config.database();
    let view = match disk
        .open_read_only(&path)
        .and_then(|db| DatabaseView::open(&db))
    {
        // The recovery reports or repairs that.
        Err(error) if error.is_damage() || matches!(disk.exists(&path), Ok(false)) => {
            return Ok(false);
        }
        view => view.map_err(|source| StartError::Database { path, source })?,
    };
    let last = log.entries.last().map(|entry| entry.index);
    Ok(DatabaseMetadata::read(&view)
        .is_ok_and(|it| Some(it.progress.index) == last && !it.has_begun()))
}

/// Moves the files of a log into a subdirectory, which no member deletes. Returns its path if there were any.
fn set_aside(disk: &Disk, dir: &Path) -> Result<Option<PathBuf>, StartError> {
    let fs = disk.fs();
    let mut names = fs.list(dir).map_err(io("read the folder", dir))?;
    names.retain(|name| name.ends_with(WAL_SUFFIX) || name == history_file::FILE);
    if names.is_empty() {
        return Ok(None);
    }
    let mut locks = Vec::new();
    for path in names.iter().map(|name| dir.join(name)) {
        let file = fs.open(&path, OpenMode::Write).map_err(io("open", &path))?;
        file.try_lock()
            .map_err(io("lock, perhaps because another member runs,", &path))?;
        locks.push(file);
    }
    let (mut number, mut kept) = (1, dir.join("before-restore-1"));
    while disk.exists(&kept).map_err(io("open", &kept))? {
        number += 1;
        kept = dir.join(format!("before-restore-{number}"));
    }
    let keep = || {
        fs.create_dir_all(&kept)?;
        fs.sync_dir(dir)?;
        for name in &names {
            disk.rename(&dir.join(name), &kept.join(name))?;
        }
        fs.sync_dir(dir)
    };
    keep().map_err(io("move the old log to", &kept))?;
    Ok(Some(kept))
}

/// Refuses a log that would undo a restore. `record` is its newest snapshot.
pub(super) fn check_origin(
    disk: &Disk,
    config: &Config,
    engine: &Engine,
    facts: &DatabaseMetadata,
    record: &walpb::Snapshot,
) -> Result<(), StartError> {
    if facts.progress.term != BOOTSTRAP_TERM || facts.has_begun() || !has_keys(engine) {
        return Ok(());
    }
    let dir = config.wal_dir();
    let log = Wal::read_on(&**disk.fs(), &dir, record)?;
    let last = log.entries.last().map_or(record.index, |entry| entry.index);
    let log = LogOfRestore {
        has_snapshot: record.index > LogIndex::ZERO,
        is_unrecorded: is_unrecorded(disk, config)?,
        is_ahead: last > facts.progress.index,
    };
    match log.has_other_origin() {
        true => Err(StartError::LogBeforeRestore(dir)),
        false => Ok(()),
    }
}

/// A database that has applied only a bootstrap has no keys. The recovery reports one that cannot be read.
fn has_keys(engine: &Engine) -> bool {
    let mut has_keys = false;
    if let Ok(view) = engine.view() {
        let _unreadable = view.scan(Bucket::Key, &[], None, &mut |_, _| {
            has_keys = true;
            ControlFlow::Break(())
        });
    }
    has_keys
}
