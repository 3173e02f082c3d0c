//! A backup in a local directory.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use bytes::Bytes;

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
        *self.prepared.lock().unwrap_or_else(PoisonError::into_inner) = Some(identity);
        Ok(())
    }

    /// Fails if the path leads to another directory than the prepared one, and the backup is not there. This is so while
    /// the disk of the backup is not mounted.
    fn check(&self) -> io::Result<()> {
        let mut prepared = self.prepared.lock().unwrap_or_else(PoisonError::into_inner);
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

    pub fn list(&self) -> io::Result<Vec<Stored>> {
        let mut found = Vec::new();
        self.visit(&mut |name, bytes| {
            if !name.ends_with(PART) {
                found.push(Stored { name, bytes });
            }
            Ok(())
        })?;
        Ok(found)
    }

    pub fn clean(&self) -> io::Result<()> {
        self.visit(&mut |name, _| {
            if name.strip_suffix(PART).is_some_and(is_backup_file) {
                self.delete(&name)?;
            }
            Ok(())
        })
    }

    /// Visits the files in the backup's directory and in the directories of its series.
    fn visit(&self, found: &mut dyn FnMut(String, u64) -> io::Result<()>) -> io::Result<()> {
        self.check()?;
        for (path, name) in entries(&self.path)? {
            // A file may be deleted while the directory is read.
            let Ok(metadata) = fs::metadata(&path) else {
                continue;
            };
            if !metadata.is_dir() {
                found(name, metadata.len())?;
                continue;
            }
            if names::series_number(&name).is_none() {
                continue;
            }
            for (path, below) in entries(&path)? {
                if let Ok(metadata) = fs::metadata(&path) {
                    found(format!("{name}/{below}"), metadata.len())?;
                }
            }
        }
        Ok(())
    }

    pub fn put(&self, name: &str, content: &Content) -> io::Result<()> {
        self.check()?;
        let path = self.path.join(name);
        let parent = path.parent().unwrap_or(&self.path);
        // Create only the directory of a series. If the backup's own directory is missing, its disk may not be mounted.
        if parent != self.path && !parent.is_dir() {
            DirBuilder::new().mode(0o700).create(parent)?;
            File::open(&self.path)?.sync_all()?;
        }
        let part = self.path.join(format!("{name}{PART}"));
        let written = write(&part, content).and_then(|()| fs::rename(&part, &path));
        if let Err(error) = written {
            // Delete the partial file: the disk may be full.
            let _ = fs::remove_file(&part);
            return Err(error);
        }
        File::open(parent)?.sync_all()
    }

    pub fn get(&self, name: &str) -> io::Result<Option<Bytes>> {
        match fs::read(self.path.join(name)) {
            Ok(content) => Ok(Some(content.into())),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    pub fn open(&self, name: &str) -> io::Result<File> {
        File::open(self.path.join(name))
    }

    pub fn delete(&self, name: &str) -> io::Result<()> {
        let path = self.path.join(name);
        match fs::remove_file(&path) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            _ => {}
        }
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
        Some((_, name)) => {
            name == names::SERIES || names::FileName::parse(names::without_mark(name)).is_some()
        }
        None => path == names::STATE,
    }
}

/// Returns the entries of a directory whose names are valid UTF-8. A missing directory has none.
fn entries(folder: &Path) -> io::Result<Vec<(PathBuf, String)>> {
    let entries = match fs::read_dir(folder) {
        Ok(entries) => entries,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(error),
    };
    let mut found = Vec::new();
    for entry in entries {
        let entry = entry?;
        if let Ok(name) = entry.file_name().into_string() {
            found.push((entry.path(), name));
        }
    }
    Ok(found)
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
        assert!(folder.list().is_ok_and(|files| files.is_empty()));
    }
}
