//! Keeps the old files and installs the new ones, so that a kill at any moment leaves the old state, the new one, or a guard.
//!
//! The log may be on another file system, and each directory may be a mount point, so no single rename can replace a member:
//!
//! 1. `salvage.tmp` gets the new files and a link to each old one, and is renamed to `before-salvage-N`.
//! 2. The *guard*, a symbolic link to that directory, replaces the database. Neither etcd nor Ferrite can open it.
//! 3. The new files replace the others. The next run repeats this step if it finds the guard.
//! 4. The new database replaces the guard.
//!
//! A recovery has `recover` in place of `salvage` in the names of both directories.

use std::ffi::OsString;
use std::fs::{self, DirBuilder, File, Metadata, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, lchown, symlink};
use std::path::{Path, PathBuf};

use ferrite_datadir::files::{DatabaseFiles, FORCED_FILE};
use ferrite_proto::LogIndex;
use ferrite_wal::names::wal_name;

use super::error::SalvageError;
use crate::error::Error;
use crate::restore::{Output, Restore, make_dir, sync_dir};

/// The file with the IDs of a member. A log with its own directory has a copy beside it.
pub const HISTORY_FILE: &str = "history";
/// In the staging directory: the new data directory, and in that a link to the directory of the log.
const NEW: &str = "new";
const WAL_LINK: &str = "wal-dir";
/// The name of a file before its rename.
const TEMPORARY: &str = "db.tmp.salvage";

/// The command that replaces the files. Only that command finishes an interrupted replacement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// `verify --accept-damage`.
    Salvage,
    /// `recover`.
    Recover,
}

impl Purpose {
    fn name(self) -> &'static str {
        match self {
            Purpose::Salvage => "salvage",
            Purpose::Recover => "recover",
        }
    }

    /// What the names of the directories with old files begin with.
    fn kept(self) -> String {
        format!("before-{}-", self.name())
    }

    /// The message for a command that finds the guard and cannot continue.
    pub fn interruption(self) -> &'static str {
        match self {
            Purpose::Salvage => {
                "a salvage was interrupted; run etcdutl verify --accept-damage to finish it"
            }
            Purpose::Recover => {
                "a recovery was interrupted; run etcdutl recover without --dry-run to finish it"
            }
        }
    }
}

/// The files that a salvage or a recovery replaces.
pub struct Target {
    purpose: Purpose,
    /// The data directory, or the directory of a single file.
    dir: PathBuf,
    /// What the names of new directories in `dir` begin with.
    prefix: OsString,
    pub(super) database: PathBuf,
    pub(super) index: PathBuf,
    /// The directory of the log; `None` for a single file.
    pub(super) wal_dir: Option<PathBuf>,
}

impl Target {
    /// The files of a data directory, or a single file. The database of a member stands for its data directory, because the
    /// old log must not continue the new history.
    ///
    /// # Errors
    /// The directory does not exist.
    pub fn of(path: &Path, wal_dir: Option<&Path>, purpose: Purpose) -> Result<Self, Error> {
        let absolute = |path| std::path::absolute(path).map_err(Error::io("stat", path));
        let data_dir_of = |path: &Path| {
            path.ancestors()
                .nth(3)
                .filter(|_| path.ends_with("member/snap/db"))
                .map(Path::to_owned)
        };
        let real = path.canonicalize().map_err(Error::io("stat", path))?;
        let data_dir = data_dir_of(&absolute(path)?).or_else(|| data_dir_of(&real));
        let Some(dir) = data_dir.or_else(|| real.is_dir().then(|| real.clone())) else {
            let mut prefix = real.file_name().unwrap_or_default().to_owned();
            prefix.push(".");
            return Ok(Target {
                purpose,
                dir: real.with_file_name(""),
                prefix,
                index: real.with_file_name("index"),
                database: real,
                wal_dir: None,
            });
        };
        let files = DatabaseFiles::of(&dir);
        let wal_dir = Some(wal_dir.map_or_else(|| Ok(dir.join("member/wal")), absolute)?);
        Ok(Target {
            purpose,
            dir,
            prefix: OsString::new(),
            index: files.index(),
            database: files.database,
            wal_dir,
        })
    }

    /// The directory `member` of a data directory.
    pub(super) fn member_dir(&self) -> PathBuf {
        self.dir.join("member")
    }

    fn sibling(&self, name: &str) -> PathBuf {
        let mut prefixed = self.prefix.clone();
        prefixed.push(name);
        self.dir.join(prefixed)
    }

    /// The directory to which the guard leads, if it is in place.
    fn guarded(&self, purpose: Purpose) -> Option<PathBuf> {
        let link = self.database.read_link().ok()?;
        let name = link.file_name()?.to_str()?;
        name.starts_with(&purpose.kept())
            .then(|| self.dir.join(name))
    }

    /// The command that has begun to replace the files, and has not finished.
    pub fn interrupted(&self) -> Option<Purpose> {
        [Purpose::Salvage, Purpose::Recover]
            .into_iter()
            .find(|purpose| self.guarded(*purpose).is_some())
    }

    /// The directories with the old files of earlier runs in a data directory.
    pub fn kept_dirs(&self) -> Result<Vec<PathBuf>, Error> {
        let (mut found, prefix) = (entries(&self.dir)?, self.purpose.kept());
        found.retain(|entry| entry.file_name().to_string_lossy().starts_with(&prefix));
        Ok(found.iter().map(fs::DirEntry::path).collect())
    }

    /// Excludes other salvages and recoveries while the result is open.
    pub fn lock(&self) -> Result<File, SalvageError> {
        let dir = File::open(&self.dir).map_err(Error::io("open", &self.dir))?;
        match dir.try_lock() {
            Err(TryLockError::WouldBlock) => Err(SalvageError::Busy(self.dir.clone())),
            // Some network file systems cannot lock a directory.
            Ok(()) | Err(TryLockError::Error(_)) => Ok(dir),
        }
    }

    /// Takes steps 3 and 4 if the guard is in place. Returns the directory of the old files.
    pub fn resume(&self) -> Result<Option<PathBuf>, Error> {
        let Some(kept) = self.guarded(self.purpose) else {
            return Ok(None);
        };
        let new = kept.join(NEW);
        let link = new.join(WAL_LINK);
        let wal_dir = self
            .dir
            .join(link.read_link().map_err(Error::io("read", &link))?);
        for (part, dir) in self.parts(&wal_dir) {
            let from = new.join(part);
            let names = files(&from, part)?;
            // New files come first: a member without a log would bootstrap or rejoin.
            for name in names.iter().filter(|name| dir.join(name) != self.database) {
                replace(&from.join(name), &dir.join(name))?;
            }
            // Without its record, a `--force-new-cluster` that was left in the flags would be executed again.
            for name in files(&dir, part)?
                .iter()
                .filter(|name| !names.contains(name) && *name != FORCED_FILE)
            {
                remove(&dir.join(name))?;
            }
            sync_dir(&dir)?;
        }
        replace(&DatabaseFiles::of(&new).database, &self.database)?;
        self.conclude(&kept)?;
        Ok(Some(kept))
    }

    /// Makes step 4 durable, and removes the staged files.
    pub fn conclude(&self, kept: &Path) -> Result<(), Error> {
        sync_dir(&self.database.with_file_name(""))?;
        remove(&kept.join(NEW))
    }

    /// The directories of a member: their usual paths in a data directory, and their actual ones.
    fn parts(&self, wal_dir: &Path) -> [(&'static str, PathBuf); 3] {
        let usual = |part| (part, self.dir.join(part));
        [
            ("member/wal", wal_dir.to_owned()),
            usual("member/snap"),
            usual("member"),
        ]
    }
}

/// The directory in which the result is built. It is deleted unless it is installed.
pub(crate) struct Staging<'a> {
    target: &'a Target,
    path: PathBuf,
}

impl<'a> Staging<'a> {
    pub fn create(target: &'a Target) -> Result<Self, Error> {
        let path = target.sibling(&format!("{}.tmp", target.purpose.name()));
        remove(&path)?;
        DirBuilder::new()
            .mode(0o700)
            .create(&path)
            .map_err(Error::io("mkdir", &path))?;
        Ok(Staging { target, path })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    pub fn draft(&self) -> PathBuf {
        self.path.join("draft")
    }

    pub fn new_data_dir(&self) -> PathBuf {
        self.path.join(NEW)
    }

    /// Returns the restore that makes the new data directory of the draft.
    pub fn restore(
        &self,
        name: String,
        peer_urls: Vec<String>,
        initial_cluster: String,
        token: String,
    ) -> Restore {
        Restore {
            snapshot: self.draft(),
            name,
            data_dir: self.new_data_dir(),
            wal_dir: self.new_data_dir().join("member/wal"),
            initial_cluster,
            token,
            peer_urls,
            skip_hash_check: true,
            is_prepared: true,
            bump_revision: 0,
            now: None,
            output: Output::default(),
        }
    }

    /// Checks by a trial that the directory of the log can take the new segment. It may be on another file system.
    fn check_space(&self, wal_dir: &Path) -> Result<(), Error> {
        let segment = self
            .new_data_dir()
            .join("member/wal")
            .join(wal_name(0, LogIndex::ZERO));
        let trial = wal_dir.join(TEMPORARY);
        remove(&trial)?;
        link_or_copy(&segment, &trial).and(remove(&trial))
    }

    /// Replaces the old files. Returns the directory that keeps them.
    pub fn install(self) -> Result<PathBuf, Error> {
        let Target {
            database,
            dir,
            wal_dir,
            ..
        } = self.target;
        let old = database.metadata().map_err(Error::io("stat", database))?;
        let mut parts = Vec::new();
        if let Some(wal_dir) = wal_dir {
            remove(&self.draft())?;
            self.check_space(wal_dir)?;
            let link = self.new_data_dir().join(WAL_LINK);
            symlink(wal_dir.strip_prefix(dir).unwrap_or(wal_dir), &link)
                .map_err(Error::io("create", &link))?;
            parts.extend(self.target.parts(wal_dir));
        }
        parts
            .iter()
            .try_for_each(|(part, _)| make_dir(&self.path.join(part)))?;
        hand_over(&self.path, &old).map_err(Error::io("set the owner of", &self.path))?;
        for (part, from) in &parts {
            let to = self.path.join(part);
            files(from, part)?
                .iter()
                .try_for_each(|name| link_or_copy(&from.join(name), &to.join(name)))?;
            sync_dir(&to)?;
        }
        if wal_dir.is_none() {
            link_or_copy(database, &self.path.join("db"))?;
            sync_dir(&self.path)?;
        }
        let kept = self.unused_name();
        rename(&self.path, &kept)?;
        sync_dir(dir)?;
        if wal_dir.is_none() {
            rename(&kept.join("draft"), database)?;
            return sync_dir(dir).map(|()| kept);
        }
        let guard = database.with_file_name(TEMPORARY);
        remove(&guard)?;
        // A relative link also holds where the volume is mounted at another path.
        let relative = Path::new("../..").join(kept.file_name().unwrap_or_default());
        let link = if database.with_file_name("").join(&relative).is_dir() {
            &relative
        } else {
            &kept
        };
        symlink(link, &guard).map_err(Error::io("create", &guard))?;
        rename(&guard, database)?;
        sync_dir(&database.with_file_name(""))?;
        self.target.resume().map(|_| kept)
    }

    fn unused_name(&self) -> PathBuf {
        let mut number = 1;
        loop {
            let path = self
                .target
                .sibling(&format!("{}{number}", self.target.purpose.kept()));
            if path.symlink_metadata().is_err() {
                return path;
            }
            number += 1;
        }
    }
}

impl Drop for Staging<'_> {
    fn drop(&mut self) {
        // The next run removes what is left.
        let _left = remove(&self.path);
    }
}

fn entries(dir: &Path) -> Result<Vec<fs::DirEntry>, Error> {
    let entries = dir.read_dir().and_then(Iterator::collect);
    entries.map_err(Error::io("read", dir))
}

/// The names of a member's files in one of its directories. That of the log may also hold files of others.
fn files(dir: &Path, part: &str) -> Result<Vec<OsString>, Error> {
    let mut entries = entries(dir)?;
    let is_own = |path: &Path| {
        part != "member/wal"
            || path.ends_with(HISTORY_FILE)
            || path.extension().is_some_and(|suffix| suffix == "wal")
    };
    entries.retain(|entry| is_own(&entry.path()) && !entry.path().is_dir());
    Ok(entries.iter().map(fs::DirEntry::file_name).collect())
}

/// Gives new files the mode of an old one, and its owner if root has created them. Syncs them.
fn hand_over(path: &Path, old: &Metadata) -> io::Result<()> {
    let new = path.symlink_metadata()?;
    if new.is_symlink() {
        return Ok(());
    }
    if new.is_dir() {
        path.read_dir()?
            .try_for_each(|entry| hand_over(&entry?.path(), old))?;
    } else {
        fs::set_permissions(path, old.permissions())?;
    }
    if new.uid() == 0 {
        lchown(path, Some(old.uid()), Some(old.gid()))?;
    }
    File::open(path)?.sync_all()
}

/// A hard link takes no space and reads no bad sector. Another file system gets a copy.
fn link_or_copy(from: &Path, to: &Path) -> Result<(), Error> {
    let linked = from.canonicalize().and_then(|real| fs::hard_link(real, to));
    let copied =
        linked.or_else(|_| fs::copy(from, to).and_then(|_| hand_over(to, &from.metadata()?)));
    copied.map_err(Error::io("create", to))
}

fn replace(from: &Path, to: &Path) -> Result<(), Error> {
    let temporary = to.with_file_name(TEMPORARY);
    remove(&temporary)?;
    link_or_copy(from, &temporary)?;
    rename(&temporary, to)?;
    // A rename does nothing if both names are links to one file.
    remove(&temporary)
}

fn rename(from: &Path, to: &Path) -> Result<(), Error> {
    fs::rename(from, to).map_err(Error::io("rename", from))
}

fn remove(path: &Path) -> Result<(), Error> {
    let removed = match path.symlink_metadata() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Ok(found) if found.is_dir() => fs::remove_dir_all(path),
        _ => fs::remove_file(path),
    };
    removed.map_err(Error::io("remove", path))
}
