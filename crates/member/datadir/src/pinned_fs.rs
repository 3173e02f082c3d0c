//! The real file system, guarded against a volume that is mounted over the directory of a running member.
//!
//! The member keeps its log and its database open, but it creates, renames and removes files by their paths. After such a mount these
//! paths lead to the files of another data directory, which a new segment, a scrub or a defragmentation would destroy.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use ferrite_wal::fs::{Fs, LogFile, OpenMode, RealFs};
use parking_lot::Mutex;

/// Refuses every operation once the path of a pinned directory leads to another one.
#[derive(Default)]
pub(super) struct PinnedFs {
    /// An open directory keeps its inode number, also on file systems that make those up.
    directories: Mutex<Vec<(PathBuf, File)>>,
}

impl PinnedFs {
    /// Pins the directory at this path, if it exists and the path is not pinned.
    pub(super) fn pin(&self, path: PathBuf) {
        let mut directories = self.directories.lock();
        if directories.iter().all(|(pinned, _)| *pinned != path) {
            directories.extend(File::open(&path).ok().map(|open| (path, open)));
        }
    }

    pub(super) fn unpin_all(&self) {
        self.directories.lock().clear();
    }

    /// A directory that cannot be found passes, because operations in it fail by themselves.
    pub(super) fn check(&self) -> io::Result<()> {
        for (path, open) in &*self.directories.lock() {
            if let (Ok(found), Ok(own)) = (path.metadata(), open.metadata())
                && (found.dev(), found.ino()) != (own.dev(), own.ino())
            {
                return Err(io::Error::other(format!(
                    "another data directory is mounted at {}; start this member again to use it",
                    path.display()
                )));
            }
        }
        Ok(())
    }

    fn checked(&self) -> io::Result<RealFs> {
        self.check().map(|()| RealFs)
    }
}

impl Fs for PinnedFs {
    fn open(&self, path: &Path, how: OpenMode) -> io::Result<Box<dyn LogFile>> {
        self.checked()?.open(path, how)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.checked()?.list(dir)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.checked()?.rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.checked()?.remove_file(path)
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.checked()?.create_dir_all(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.checked()?.sync_dir(path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_files_of_another_directory_at_a_pinned_path_are_not_touched() {
        let root = tempfile::tempdir().expect("a temporary directory");
        let (dir, fs) = (root.path().join("member"), PinnedFs::default());
        let file = dir.join("db");
        fs.create_dir_all(&dir).expect("a directory");
        fs.pin(dir.clone());
        fs.open(&file, OpenMode::Create).expect("the own directory");
        std::fs::rename(&dir, root.path().join("covered")).expect("a directory");
        std::fs::create_dir(&dir).expect("a volume");
        std::fs::write(&file, "data").expect("its file");
        fs.pin(dir.clone());
        assert!(fs.open(&file, OpenMode::Create).is_err() && fs.remove_file(&file).is_err());
        assert!(fs.rename(&file, &dir.join("other")).is_err());
        assert_eq!(std::fs::read(&file).expect("the file"), b"data");
    }
}
