//! Saves a received database: complete, synced and under its final name, or not at all.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use ferrite_proto::raftpb::Message;
use ferrite_proto::{LogIndex, Term};
use tokio::sync::{Mutex, OwnedMutexGuard, mpsc, oneshot, watch};

use crate::config::{Handler, SnapshotCheck};

/// Most chunks that wait for the disk. Together with the HTTP read buffer this limits the memory of a transfer.
const CHUNKS: usize = 4;

/// A sync begins whenever this many more bytes are written. A log on the same disk then never waits for gigabytes.
const SYNC_BYTES: u64 = 32 << 20;

/// The pause between two looks at an installation that a transfer waits for.
const INSTALLATION_POLL: Duration = Duration::from_millis(50);

static TEMPORARY: AtomicU64 = AtomicU64::new(0);

/// Name of the database received for a raft snapshot at `index`.
pub(crate) fn file_name(index: LogIndex) -> String {
    format!("{index:016x}.snap.db")
}

/// Lets a member have one received database at a time, from its first byte to its installation. A member whose disk hangs would
/// otherwise fill that disk with the leader's repetitions.
#[derive(Default)]
pub(crate) struct DatabaseSlot {
    lock: Arc<Mutex<Received>>,
    /// The term of the transfer that has begun last.
    last_term: watch::Sender<Term>,
}

/// The index of each database that may be on the disk, with the highest term in which it was sent.
type Received = BTreeMap<LogIndex, Term>;

/// Holds the [`DatabaseSlot`].
pub(crate) type SlotGuard = OwnedMutexGuard<Received>;

impl DatabaseSlot {
    /// Waits until the previous database is installed or given up.
    pub(crate) async fn take(&self, handler: &dyn Handler) -> SlotGuard {
        let guard = Arc::clone(&self.lock).lock_owned().await;
        while handler.is_installing() {
            tokio::time::sleep(INSTALLATION_POLL).await;
        }
        guard
    }

    /// Runs a download of this term. Drops it when a download of a later term begins, so that no deposed leader keeps the slot.
    pub(crate) async fn until_superseded<T>(
        &self,
        term: Term,
        download: impl Future<Output = T>,
    ) -> Option<T> {
        self.last_term.send_replace(term);
        let mut last_term = self.last_term.subscribe();
        tokio::select! {
            outcome = download => Some(outcome),
            _ = last_term.wait_for(|last| *last > term) => None,
        }
    }
}

/// A file that is being written. It is removed if dropped before [`Temporary::keep_as`].
struct Temporary {
    path: PathBuf,
    file: File,
    kept: bool,
}

impl Temporary {
    fn create(dir: &Path) -> io::Result<Temporary> {
        // After a crash, etcd removes files whose names begin with "tmp" at the next start.
        loop {
            let nanos = SystemTime::now()
                .duration_since(UNIX_EPOCH)
                .unwrap_or_default();
            let serial = TEMPORARY.fetch_add(1, Ordering::Relaxed);
            let unique = nanos.as_nanos() as u64 ^ (u64::from(std::process::id()) << 32);
            let path = dir.join(format!("tmp{}", unique.wrapping_add(serial)));
            match OpenOptions::new().write(true).create_new(true).open(&path) {
                Ok(file) => {
                    return Ok(Temporary {
                        path,
                        file,
                        kept: false,
                    });
                }
                Err(e) if e.kind() == io::ErrorKind::AlreadyExists => {}
                Err(e) => return Err(e),
            }
        }
    }

    /// Syncs the file and renames it to its final name. Returns the duration of the sync. A file with that name
    /// is replaced: it may be that of another cluster, from before `--force-new-cluster`.
    fn keep_as(
        mut self,
        dir: &Path,
        name: &str,
        sync_dir: impl FnOnce(&Path) -> io::Result<()>,
    ) -> io::Result<Duration> {
        let started = Instant::now();
        self.file.sync_all()?;
        let synced = started.elapsed();
        fs::rename(&self.path, dir.join(name))?;
        self.kept = true;
        sync_dir(dir)?;
        Ok(synced)
    }
}

fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

impl Drop for Temporary {
    fn drop(&mut self) {
        if !self.kept {
            let _ = fs::remove_file(&self.path);
        }
    }
}

/// Describes a saved database.
pub(crate) struct Saved {
    /// Length in bytes.
    pub(crate) bytes: u64,
    /// Total duration.
    pub(crate) took: Duration,
    /// Duration of the sync.
    pub(crate) synced: Duration,
}

/// Writes one database on a blocking thread. If dropped before [`Saver::finish`], it leaves no file.
pub(crate) struct Saver {
    chunks: mpsc::Sender<Option<Bytes>>,
    done: oneshot::Receiver<io::Result<(Saved, SlotGuard)>>,
}

impl Saver {
    /// Starts the thread, which first removes the databases that raft has ignored.
    /// It keeps the slot until it ends, which a hanging disk can delay beyond the end of the transfer.
    pub(crate) fn start(
        dir: PathBuf,
        (index, msg): (LogIndex, &Message),
        handler: &dyn Handler,
        mut slot: SlotGuard,
    ) -> Saver {
        let mut unused = Vec::new();
        slot.retain(|&index, &mut term| {
            let may_install = handler.may_install(term, index);
            unused.extend((!may_install).then(|| dir.join(file_name(index))));
            may_install
        });
        let term = slot.entry(index).or_default();
        *term = msg.term.max(*term);
        let check = handler.check_snapshot(msg);
        let (chunks, rx) = mpsc::channel(CHUNKS);
        let (tx, done) = oneshot::channel();
        tokio::task::spawn_blocking(move || {
            for path in unused {
                // An installed database has another name. The next start removes a file that stays.
                let _ = fs::remove_file(path);
            }
            let result = save(&dir, &file_name(index), rx, check);
            // The receiver is gone if the transfer was aborted.
            let _ = tx.send(result.map(|saved| (saved, slot)));
        });
        Saver { chunks, done }
    }

    /// Queues a chunk and waits while the queue is full. Returns `false` if writing has failed; `finish` then returns
    /// the error.
    pub(crate) async fn write(&mut self, chunk: Bytes) -> bool {
        self.chunks.send(Some(chunk)).await.is_ok()
    }

    /// Completes the file. Returns once it is durable under its final name.
    pub(crate) async fn finish(self) -> io::Result<(Saved, SlotGuard)> {
        let _ = self.chunks.send(None).await;
        match self.done.await {
            Ok(result) => result,
            Err(_) => Err(io::Error::other(
                "the thread that saves the database has died",
            )),
        }
    }
}

fn finish_sync(thread: Option<std::thread::JoinHandle<io::Result<()>>>) -> io::Result<()> {
    thread.map_or(Ok(()), |thread| {
        thread
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

fn save(
    dir: &Path,
    name: &str,
    mut chunks: mpsc::Receiver<Option<Bytes>>,
    mut check: Box<dyn SnapshotCheck>,
) -> io::Result<Saved> {
    let started = Instant::now();
    let mut temporary = Temporary::create(dir)?;
    let (mut written, mut syncing) = (0, None);
    loop {
        match chunks.blocking_recv() {
            Some(Some(chunk)) => {
                let database = &chunk[check.inspect(&chunk).map_err(io::Error::other)?..];
                temporary.file.write_all(database)?;
                let syncs = written / SYNC_BYTES;
                written += database.len() as u64;
                if written / SYNC_BYTES > syncs {
                    // The disk writes this part while the next one arrives.
                    finish_sync(syncing.take())?;
                    let file = temporary.file.try_clone()?;
                    syncing = Some(
                        std::thread::Builder::new()
                            .name("sync-db".into())
                            .spawn(move || file.sync_data())?,
                    );
                }
            }
            Some(None) => break,
            None => {
                // A hanging sync keeps the space of the file, so it must keep the slot too.
                finish_sync(syncing)?;
                return Err(io::Error::new(
                    io::ErrorKind::UnexpectedEof,
                    "unexpected EOF",
                ));
            }
        }
    }
    finish_sync(syncing)?;
    check.finish(&temporary.path).map_err(io::Error::other)?;
    let synced = temporary.keep_as(dir, name, sync_dir)?;
    Ok(Saved {
        bytes: written,
        took: started.elapsed(),
        synced,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// etcd 3.7.2 and 3.7.5 acknowledge the database only when its name is durable.
    #[test]
    fn the_directory_is_synced_after_the_rename_and_also_when_the_file_was_there() {
        let dir = tempfile::tempdir().expect("a folder");
        let target = dir.path().join(file_name(LogIndex(7)));
        for round in ["renamed", "there already"] {
            let temporary = Temporary::create(dir.path()).expect("a file");
            let mut synced = false;
            let kept = temporary.keep_as(dir.path(), &file_name(LogIndex(7)), |synced_dir| {
                synced = synced_dir == dir.path() && target.exists();
                Ok(())
            });
            kept.expect("it is kept");
            assert!(synced, "{round}");
            let failed = Temporary::create(dir.path()).expect("a file").keep_as(
                dir.path(),
                &file_name(LogIndex(7)),
                |_| Err(io::Error::other("no")),
            );
            assert!(failed.is_err(), "{round}");
            let names = std::fs::read_dir(dir.path()).expect("a folder").count();
            assert_eq!(names, 1, "{round}");
        }
    }
}
