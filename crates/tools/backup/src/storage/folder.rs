//! A backup in a local directory.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use parking_lot::Mutex;

use super::mounts::missing_mount;
use super::{Content, Stored};
use crate::names;

/// Suffix of an incomplete file.
const PART: &str = ".part";
/// Size of the copy buffer in bytes.
const COPY_BYTES: usize = 1 << 20;

#[derive(Debug)]
pub struct Folder {
    path: PathBuf,
    /// The directory that was prepared at the path.
    prepared: Mutex<Option<Identity>>,
}

/// Device and inode of a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Identity(u64, u64);

impl Identity {
    fn of(path: &Path) -> io::Result<Self> {
        let metadata = fs::metadata(path)?;
        Ok(Self(metadata.dev(), metadata.ino()))
    }
}

impl Folder {
    pub fn new(path: PathBuf) -> Self {
        Self {
            path,
            prepared: Mutex::default(),
        }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Creates the directory if it is missing, and remembers it for `check`. Fails instead of beginning a new backup while the
    /// disk of the directory is not mounted.
    pub fn prepare(&self) -> io::Result<()> {
        if !self.path.join(names::STATE).is_file()
            && let Some(place) = missing_mount(&self.path)
        {
            let place = place.display();
            let reason = format!("no disk is mounted at {place}, although /etc/fstab names one");
            return Err(io::Error::new(ErrorKind::NotFound, reason));
        }
        // A backup contains secrets, so that only its owner may read it.
        let mut builder = DirBuilder::new();
        builder.recursive(true).mode(0o700).create(&self.path)?;
        let identity = Identity::of(&self.path)?;
        *self.prepared.lock() = Some(identity);
        Ok(())
    }

    /// Fails if the path leads to another directory than the prepared one, and the backup is not there. This is so while
    /// the disk of the backup is not mounted.
    fn check(&self) -> io::Result<()> {
        let mut prepared = self.prepared.lock();
        if prepared.is_none() {
            return Ok(());
        }
        let found = Some(Identity::of(&self.path)?);
        if *prepared != found && !self.path.join(names::STATE).is_file() {
            let path = self.path.display();
            let reason =
                format!("{path} is another folder than before; its disk may not be mounted");
            return Err(io::Error::new(ErrorKind::NotFound, reason));
        }
        // A disk can have another device number when it is mounted again.
        *prepared = found;
        Ok(())
    }

    pub fn list(&self, directory: Option<&str>) -> io::Result<Vec<Stored>> {
        let names = self.names(directory)?.into_iter();
        let examine = |name: String| {
            let path = self.path.join(&name);
            let bytes = match fs::metadata(&path) {
                // The file was deleted during the listing. The target of a link may be on a disk that is not mounted.
                Err(error) if error.kind() == ErrorKind::NotFound && !path.is_symlink() => {
                    return None;
                }
                found => found
                    .map(|file| file.len())
                    .map_err(|error| error.to_string()),
            };
            Some(Stored { name, bytes })
        };
        Ok(names
            .filter(|name| is_backup_file(name))
            .filter_map(examine)
            .collect())
    }

    pub fn clean(&self) -> io::Result<()> {
        let is_partial = |name: &&String| name.strip_suffix(PART).is_some_and(is_backup_file);
        let names = self.names(None)?;
        names
            .iter()
            .filter(is_partial)
            .try_for_each(|name| self.delete(name))
    }

    /// Returns the paths in one directory, or in the backup's directory and in all that belong to it.
    fn names(&self, directory: Option<&str>) -> io::Result<Vec<String>> {
        self.check()?;
        let top = match directory {
            Some(directory) => vec![directory.to_owned()],
            None => entries(&self.path)?,
        };
        let mut found = Vec::new();
        for name in top {
            if name != names::STATES && names::series_number(&name).is_none() {
                found.push(name);
                continue;
            }
            match entries(&self.path.join(&name)) {
                // A file of another program has this name.
                Err(error) if error.kind() == ErrorKind::NotADirectory => {}
                Err(error) => return Err(io::Error::new(error.kind(), format!("{name}: {error}"))),
                Ok(below) => found.extend(below.iter().map(|below| format!("{name}/{below}"))),
            }
        }
        Ok(found)
    }

    pub fn put(&self, name: &str, content: &Content) -> io::Result<()> {
        self.check()?;
        let path = self.path.join(name);
        let parent = path.parent().unwrap_or(&self.path);
        // Create only the directory of a series. If the backup's own directory is missing, its disk may not be mounted.
        if parent != self.path && !parent.is_dir() {
            DirBuilder::new().mode(0o700).create(parent)?;
            sync_directory(&self.path)?;
        }
        let part = self.path.join(format!("{name}{PART}"));
        let written = write(&part, content).and_then(|()| fs::rename(&part, &path));
        if let Err(error) = written {
            // Delete the partial file: the disk may be full.
            let _ = fs::remove_file(&part);
            return Err(error);
        }
        sync_directory(parent)
    }

    pub fn get(&self, name: &str) -> io::Result<Option<Bytes>> {
        Ok(if_present(fs::read(self.path.join(name)))?.map(Bytes::from))
    }

    pub fn open(&self, name: &str) -> io::Result<Option<File>> {
        if_present(File::open(self.path.join(name)))
    }

    pub fn delete(&self, name: &str) -> io::Result<()> {
        let path = self.path.join(name);
        if_present(fs::remove_file(&path))?;
        if let Some(parent) = path.parent().filter(|parent| *parent != self.path) {
            // Fails unless the directory of the series is empty.
            let _ = fs::remove_dir(parent);
        }
        Ok(())
    }
}

/// Whether a run writes files with this path. Other programs may keep their files in the same directory.
fn is_backup_file(path: &str) -> bool {
    match path.split_once('/') {
        Some((names::STATES, _)) => names::is_numbered_state(path),
        Some((_, name)) => {
            name == names::SERIES
                || names::SeriesMark::is_one(name)
                || names::FileName::parse(names::without_mark(name)).is_some()
        }
        None => path == names::STATE,
    }
}

/// Turns the answer that a file does not exist into `None`, and keeps every other error.
fn if_present<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Returns the names in a directory that are valid UTF-8. A missing directory has none, unless a link leads to it.
fn entries(folder: &Path) -> io::Result<Vec<String>> {
    let entries = match fs::read_dir(folder) {
        Err(error) if folder.is_symlink() => return Err(error),
        opened => if_present(opened)?,
    };
    let mut found = Vec::new();
    for entry in entries.into_iter().flatten() {
        found.extend(entry?.file_name().into_string());
    }
    Ok(found)
}

/// Makes the names in a directory durable. Some shares do not have this call, and leave it to their server.
fn sync_directory(path: &Path) -> io::Result<()> {
    match File::open(path)?.sync_all() {
        Err(error)
            if matches!(
                error.kind(),
                ErrorKind::InvalidInput | ErrorKind::Unsupported
            ) =>
        {
            Ok(())
        }
        synced => synced,
    }
}

fn write(path: &Path, content: &Content) -> io::Result<()> {
    let mut file = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(path)?;
    match content {
        Content::Bytes(bytes) => file.write_all(bytes)?,
        Content::File(source) => {
            let mut buffer = vec![0; COPY_BYTES];
            let mut at = 0;
            loop {
                let read = source.read_at(&mut buffer, at)?;
                if read == 0 {
                    break;
                }
                file.write_all(&buffer[..read])?;
                at += read as u64;
            }
        }
    }
    file.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_disk_leaves_the_old_content() {
        let dir = tempfile::tempdir().expect("a folder");
        let folder = Folder::new(dir.path().to_owned());
        let put = |text: &'static str| folder.put("state.json", &Content::Bytes(text.into()));
        put("old").expect("there is space");
        // Writes to this device fail as on a full disk.
        let part = dir.path().join("state.json.part");
        std::os::unix::fs::symlink("/dev/full", &part).expect("a link");
        let error = put("new").expect_err("the disk is full");
        assert_eq!(error.kind(), ErrorKind::StorageFull);
        let stored = || folder.get("state.json").expect("it can be read");
        assert_eq!(stored().as_deref(), Some(&b"old"[..]));
        assert!(part.symlink_metadata().is_err(), "the part takes no space");
        put("new").expect("there is space again");
        assert_eq!(stored().as_deref(), Some(&b"new"[..]));
    }

    #[test]
    fn a_missing_backup_directory_is_not_created() {
        let dir = tempfile::tempdir().expect("a folder");
        let folder = Folder::new(dir.path().join("not-mounted"));
        let written = folder.put("00000001-r/f", &Content::Bytes("x".into()));
        assert_eq!(
            written.expect_err("it is missing").kind(),
            ErrorKind::NotFound
        );
        assert!(folder.list(None).is_ok_and(|files| files.is_empty()));
    }
}
