//! Tests that the log does not wait while the file system frees removed segments.

use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use ferrite_proto::{LogIndex, MemberId, Term};
use ferrite_wal::fs::{Fs, LogFile, OpenMode};
use ferrite_wal::memfs::MemFs;
use ferrite_wal::{FileUpkeep, Options, Wal};

use crate::common::{DIR, disk, entry, metadata, options, snapshot, state};

const DEADLINE: Duration = Duration::from_secs(20);

/// A disk on which closing a file that was opened for reading blocks until the test allows it.
struct SlowClose {
    disk: MemFs,
    allowed: Arc<Mutex<mpsc::Receiver<()>>>,
    /// Reports for each closed file whether the test allowed that before the deadline.
    closed: mpsc::Sender<bool>,
}

struct SlowFile {
    file: Box<dyn LogFile>,
    allowed: Arc<Mutex<mpsc::Receiver<()>>>,
    closed: mpsc::Sender<bool>,
}

impl Drop for SlowFile {
    fn drop(&mut self) {
        let allowed = self.allowed.lock().expect("no panic");
        let _ = self.closed.send(allowed.recv_timeout(DEADLINE).is_ok());
    }
}

impl LogFile for SlowFile {
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        self.file.read_at(offset, buf)
    }

    fn write_at(&self, _: u64, _: &[u8]) -> io::Result<()> {
        Err(io::ErrorKind::PermissionDenied.into())
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }

    fn evict(&self, bytes: u64) -> io::Result<()> {
        self.file.evict(bytes)
    }

    fn set_len(&self, _: u64) -> io::Result<()> {
        Err(io::ErrorKind::PermissionDenied.into())
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn try_lock(&self) -> io::Result<()> {
        self.file.try_lock()
    }
}

impl Fs for SlowClose {
    fn open(&self, path: &Path, how: OpenMode) -> io::Result<Box<dyn LogFile>> {
        let file = self.disk.open(path, how)?;
        if how != OpenMode::Read {
            return Ok(file);
        }
        Ok(Box::new(SlowFile {
            file,
            allowed: Arc::clone(&self.allowed),
            closed: self.closed.clone(),
        }))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.disk.list(dir)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk.rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.disk.remove_file(path)
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.disk.create_dir_all(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.disk.sync_dir(path)
    }
}

#[test]
fn appends_continue_while_removed_segments_are_freed() {
    let disk = disk(1);
    let (allow, allowed) = mpsc::channel();
    let (closed, closes) = mpsc::channel();
    let slow = Options {
        fs: Arc::new(SlowClose {
            disk: disk.clone(),
            allowed: Arc::new(Mutex::new(allowed)),
            closed,
        }),
        upkeep: FileUpkeep::Threads,
        ..options(&disk, 1000)
    };
    let mut wal = Wal::create(Path::new(DIR), &metadata(), slow).expect("creates");
    let append = |wal: &mut Wal, index| {
        let entries = [entry(index, Term(1), &[7; 100])];
        wal.save(Some(&state(Term(1), MemberId(11), index)), &entries, true)
            .expect("saves");
    };
    (1..=30).for_each(|index| append(&mut wal, LogIndex(index)));
    wal.save_snapshot(&snapshot(LogIndex(30), Term(1)))
        .expect("saves");
    wal.release_to(LogIndex(30));

    let removed = wal.purge(1).expect("purges");
    append(&mut wal, LogIndex(31));

    let left = disk.list(Path::new(DIR)).expect("lists");
    assert!(removed.len() > 1);
    for name in &removed {
        assert!(!left.contains(name), "{name} is still there");
        allow.send(()).expect("the disk exists");
        assert_eq!(closes.recv_timeout(DEADLINE), Ok(true), "{name}");
    }
}
