//! The disk of a member: access to its log, its `.snap` files and its database.
//!
//! Recovery and the stages share this value, so that the simulator can run the same code on a simulated disk. On the
//! real disk the database file is locked. On any other disk it is opened through the same [`Fs`] as the log.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use ferrite_bolt::{Db, Error as BoltError, Opening, Options, PageFile};
use ferrite_mvcc::Spill;
use ferrite_wal::fs::{Fs, LogFile, OpenMode};
use ferrite_wal::snap::SnapDir;
use ferrite_wal::{FileUpkeep, Options as WalOptions};

use super::engine::{self, Engine};
use super::index_file::Location;
use super::pinned_fs::PinnedFs;
use super::spill_files;
use crate::files::{DAMAGED_SUFFIX, DatabaseFiles};
use crate::{DataDir, DatabaseOptions};

/// A check reads each page once, so its page cache need only hold the branches above the current leaf.
const READ_ONLY_CACHE_BYTES: usize = 1 << 20;

/// Gives access to a member's files; see the module documentation.
#[derive(Clone)]
pub struct Disk {
    fs: Arc<dyn Fs>,
    segment_bytes: u64,
    upkeep: FileUpkeep,
    /// Overrides the configured size of the database's page cache, in bytes.
    cache_bytes: Option<usize>,
    /// Set on the real disk.
    real: Option<Arc<PinnedFs>>,
}

impl Disk {
    /// The operating system's files.
    pub fn real() -> Disk {
        let options = WalOptions::default();
        let fs = Arc::new(PinnedFs::default());
        Disk {
            fs: fs.clone(),
            segment_bytes: options.segment_bytes,
            upkeep: options.upkeep,
            cache_bytes: None,
            real: Some(fs),
        }
    }

    /// A disk behind `fs`, with log segments of `segment_bytes`. It starts no threads.
    #[cfg(feature = "simulated-disk")]
    pub fn with_fs(fs: Arc<dyn Fs>, segment_bytes: u64) -> Disk {
        Disk {
            fs,
            segment_bytes,
            upkeep: FileUpkeep::Inline,
            cache_bytes: None,
            real: None,
        }
    }

    /// Limits the database's page cache to `bytes`. With zero, every page is read from the disk.
    #[must_use]
    #[cfg(feature = "simulated-disk")]
    pub fn with_cache_bytes(self, bytes: usize) -> Disk {
        Disk {
            cache_bytes: Some(bytes),
            ..self
        }
    }

    fn cached(&self, options: DatabaseOptions) -> DatabaseOptions {
        DatabaseOptions {
            cache_bytes: self.cache_bytes.unwrap_or(options.cache_bytes),
            ..options
        }
    }

    /// Pins the directories of the member that exist. If another one appears at their paths, all operations of this disk fail.
    pub fn pin_directories(&self, data_dir: &DataDir) {
        if let Some(fs) = &self.real {
            for dir in [
                data_dir.path.clone(),
                data_dir.member_dir(),
                data_dir.snap_dir(),
                data_dir.wal_dir(),
            ] {
                fs.pin(dir);
            }
        }
    }

    /// A number that differs between copies of a real disk. It is 0 on a simulated one, so that a seed repeats its run.
    pub fn nonce(&self) -> io::Result<u64> {
        match self.real {
            Some(_) => getrandom::u64().map_err(io::Error::other),
            None => Ok(0),
        }
    }

    /// Lets the paths lead to any directories again.
    pub fn unpin_directories(&self) {
        self.real.iter().for_each(|fs| fs.unpin_all());
    }

    /// Checks that the paths lead to the pinned directories.
    ///
    /// # Errors
    /// A volume was mounted over one of them.
    pub fn check_directories(&self) -> io::Result<()> {
        self.real.as_ref().map_or(Ok(()), |fs| fs.check())
    }

    /// Its file operations.
    pub fn fs(&self) -> &Arc<dyn Fs> {
        &self.fs
    }

    /// Options for opening the log on this disk.
    pub fn wal_options(&self, data_dir: &DataDir, zeroing_pause: Duration) -> WalOptions {
        WalOptions {
            fs: Arc::clone(&self.fs),
            segment_bytes: self.segment_bytes,
            no_fsync: data_dir.no_fsync,
            upkeep: self.upkeep,
            zeroing_pause,
            metrics: Arc::clone(&data_dir.metrics),
        }
    }

    /// The directory of the `.snap` files.
    pub fn snap_dir(&self, dir: &Path) -> SnapDir {
        SnapDir::new(Arc::clone(&self.fs), dir)
    }

    /// The temporary files for compacted pairs that responses need. A simulated disk has none.
    pub fn spill(
        &self,
        data_dir: &DataDir,
        bytes_max: u64,
        memory_bytes_max: usize,
    ) -> Option<Spill> {
        let fs = Arc::clone(self.real.as_ref()?);
        Some(spill_files::of(fs, data_dir, bytes_max, memory_bytes_max))
    }

    /// Whether the file exists.
    ///
    /// # Errors
    /// The disk reports an error other than a missing file.
    pub fn exists(&self, path: &Path) -> io::Result<bool> {
        if self.real.is_some() {
            return path.try_exists();
        }
        Ok(self.open_if_there(path)?.is_some())
    }

    /// Whether the file exists and is empty.
    ///
    /// # Errors
    /// The file cannot be opened or its size cannot be read.
    pub fn is_empty(&self, path: &Path) -> io::Result<bool> {
        match self.open_if_there(path)? {
            Some(file) => file.is_empty(),
            None => Ok(false),
        }
    }

    fn open_if_there(&self, path: &Path) -> io::Result<Option<Box<dyn LogFile>>> {
        match self.fs.open(path, OpenMode::Read) {
            Ok(file) => Ok(Some(file)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Renames a file; the new name is durable on return.
    ///
    /// # Errors
    /// The I/O error of the rename or of the directory sync. The file may then have either name, also after a crash.
    pub fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.fs.rename(from, to)?;
        match to.parent() {
            Some(folder) => self.fs.sync_dir(folder),
            None => Ok(()),
        }
    }

    /// Returns the place of an index file. The slack is a share of a log segment, so that simulated disks rewrite it often.
    pub fn index_at(&self, path: PathBuf) -> Location {
        Location {
            fs: Arc::clone(&self.fs),
            path,
            slack_bytes: self.segment_bytes / 16,
        }
    }

    /// Opens a database, or creates it if it does not exist. `index` is the path of its index file.
    ///
    /// # Errors
    /// The file is damaged or unreadable.
    pub fn open_database(
        &self,
        path: &Path,
        index: PathBuf,
        options: DatabaseOptions,
    ) -> Result<Engine, BoltError> {
        Engine::indexed(
            self.lock(path, self.cached(options).engine())?.0,
            self.index_at(index),
        )
    }

    /// Like [`Disk::open_database`], but returns `None` if it had to wait for another process, which may have changed any file.
    ///
    /// # Errors
    /// The file is damaged or unreadable.
    pub fn open_unused_database(
        &self,
        path: &Path,
        index: PathBuf,
        options: DatabaseOptions,
    ) -> Result<Option<Engine>, BoltError> {
        match self.lock(path, self.cached(options).engine())? {
            (_, true) => Ok(None),
            (opening, false) => Engine::indexed(opening, self.index_at(index)).map(Some),
        }
    }

    /// See [`engine::lock`].
    fn lock(&self, path: &Path, options: Options) -> Result<(Opening, bool), BoltError> {
        let failed = |error| BoltError::Io {
            action: format!("open {}", path.display()),
            source: Arc::new(error),
        };
        if self.real.is_some() {
            self.check_directories().map_err(failed)?;
            return engine::lock(path, options);
        }
        let pages = self.pages(path).map_err(failed)?;
        Ok((Opening::on(Arc::new(pages), options)?, false))
    }

    /// Renames a received database over the member's own, and its index file too.
    ///
    /// # Errors
    /// As for [`Disk::rename`].
    pub fn install_database(&self, received: &Path, files: &DatabaseFiles) -> io::Result<()> {
        self.rename(received, &files.database)?;
        // Without it, the index file is built again.
        let _absent = self.fs.rename(&files.received_index(), &files.index());
        Ok(())
    }

    /// Renames the database, if there is one, so that no start uses it.
    ///
    /// # Errors
    /// As for [`Disk::rename`].
    pub fn keep_damaged(&self, files: &DatabaseFiles) -> io::Result<()> {
        match self.rename(&files.database, &self.damaged_database(files)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            renamed => renamed,
        }
    }

    /// Replaces the database by the one that a repair has fetched, and keeps the damaged one. A crash leaves either database
    /// in place, or none and [`Disk::replacement_database`].
    ///
    /// # Errors
    /// As for [`Disk::rename`].
    pub fn install_fetched(&self, files: &DatabaseFiles) -> io::Result<()> {
        let replacement = self.replacement_database(files);
        self.rename(&files.fetched_database(), &replacement)?;
        self.keep_damaged(files)?;
        self.rename(&replacement, &files.database)?;
        // Without it, the index file is built again.
        let _absent = self.fs.rename(&files.fetched_index(), &files.index());
        Ok(())
    }

    /// The space that this process can still use on the disk of a path, in bytes; `None` if the system does not report it.
    pub fn available_bytes(&self, path: &Path) -> Option<u64> {
        if self.real.is_none() {
            return self.fs.free_bytes();
        }
        let disk = rustix::fs::statvfs(nearest_existing(path)).ok()?;
        Some(disk.f_bavail.saturating_mul(disk.f_frsize))
    }

    /// Whether files at these paths would be on one file system.
    pub fn shares_space(&self, one: &Path, other: &Path) -> bool {
        let device = |path| Some(rustix::fs::stat(nearest_existing(path)).ok()?.st_dev);
        self.real.is_none() || device(one) == device(other)
    }

    /// A fetched database that is complete, while the damaged one is renamed.
    pub fn replacement_database(&self, files: &DatabaseFiles) -> PathBuf {
        self.renamed_database(files, "db.replacement")
    }

    /// The database that a repair has replaced.
    pub fn damaged_database(&self, files: &DatabaseFiles) -> PathBuf {
        self.renamed_database(files, &format!("db{DAMAGED_SUFFIX}"))
    }

    /// etcd warns of unknown files in the directory of the database. A renamed database stays there only if that directory is a mount,
    /// because a rename cannot leave a mount.
    fn renamed_database(&self, files: &DatabaseFiles, name: &str) -> PathBuf {
        let snap_dir = files.member_dir.join("snap");
        match self.shares_mount(&snap_dir, &files.member_dir) {
            true => files.member_dir.join(name),
            false => snap_dir.join(name),
        }
    }

    /// Whether a file can be renamed from one of these directories to the other.
    fn shares_mount(&self, one: &Path, other: &Path) -> bool {
        // A bind mount has the device of its source. Linux compares the mounts of a rename before it looks for the file.
        let is_refused = || {
            std::fs::rename(one.join("no-such-file"), other.join("no-such-file"))
                .is_err_and(|error| error.kind() == io::ErrorKind::CrossesDevices)
        };
        self.real.is_none() || (self.shares_space(one, other) && !is_refused())
    }

    /// The size of a segment of the log, in bytes.
    pub fn segment_bytes(&self) -> u64 {
        self.segment_bytes
    }

    /// The time since a file was last written or renamed. A simulated disk does not know it.
    pub fn age(&self, path: &Path) -> Option<Duration> {
        let metadata = self.real.as_ref().map(|_| std::fs::metadata(path))?.ok()?;
        let changed = u64::try_from(std::os::unix::fs::MetadataExt::ctime(&metadata)).ok()?;
        std::time::UNIX_EPOCH
            .elapsed()
            .ok()?
            .checked_sub(Duration::from_secs(changed))
    }

    /// Opens a database that no process uses, for reading.
    ///
    /// # Errors
    /// The file is missing, damaged or unreadable.
    pub fn open_read_only(&self, path: &Path) -> Result<Db, BoltError> {
        let options = Options {
            read_only: true,
            cache_bytes: READ_ONLY_CACHE_BYTES,
            ..Options::default()
        };
        let failed = |error| BoltError::Io {
            action: format!("open {}", path.display()),
            source: Arc::new(error),
        };
        if self.real.is_some() {
            self.check_directories().map_err(failed)?;
            return Db::open(path, options);
        }
        let file = self.fs.open(path, OpenMode::Read).map_err(failed)?;
        Db::open_on(Arc::new(Pages(file)), options)
    }

    /// Creates a database that is not synced before [`ferrite_bolt::Db::make_durable`]. A file that a crash left
    /// under that name is removed first.
    ///
    /// # Errors
    /// The I/O error.
    pub fn create_unsynced(
        &self,
        path: &Path,
        options: DatabaseOptions,
        page_size: usize,
    ) -> Result<Engine, BoltError> {
        let failed = |error| BoltError::Io {
            action: format!("create {}", path.display()),
            source: Arc::new(error),
        };
        match self.fs.remove_file(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(failed(error)),
            _ => {}
        }
        let options = Options {
            no_sync: true,
            page_size: Some(page_size),
            cache_bytes: self.cached(options).cache_bytes,
            ..Options::default()
        };
        Engine::with(Db::with_checksums(self.lock(path, options)?.0, None)?)
    }

    fn pages(&self, path: &Path) -> io::Result<Pages> {
        match self.fs.open(path, OpenMode::Write) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let file = self.fs.open(path, OpenMode::Create)?;
                if let Some(folder) = path.parent() {
                    self.fs.sync_dir(folder)?;
                }
                Ok(Pages(file))
            }
            opened => opened.map(Pages),
        }
    }
}

/// The path itself if it exists, or the directory in which it would be created.
fn nearest_existing(path: &Path) -> &Path {
    (path.ancestors().find(|it| it.exists())).unwrap_or(Path::new("."))
}

/// Stores a database's pages in a file of an [`Fs`].
struct Pages(Box<dyn LogFile>);

impl PageFile for Pages {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        let mut done = 0;
        while done < buf.len() {
            match self.0.read_at(offset + done as u64, &mut buf[done..])? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                n => done += n,
            }
        }
        Ok(())
    }

    fn write_at(&self, buf: &[u8], offset: u64) -> io::Result<()> {
        self.0.write_at(offset, buf)
    }

    fn sync(&self) -> io::Result<()> {
        self.0.sync()
    }

    fn evict(&self, bytes: u64) -> io::Result<()> {
        self.0.evict(bytes)
    }

    fn len(&self) -> io::Result<u64> {
        self.0.len()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }
}
