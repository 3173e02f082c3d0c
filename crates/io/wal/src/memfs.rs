//! An in-memory disk that simulates crashes: data that was not synced is lost, kept or partly kept, depending on a
//! seed.
//!
//! It serves simulators and crash tests. After a crash, data survives in whole 512-byte sectors. Names that were
//! created, renamed or removed survive in order up to some point, unless their directory was synced. A countdown
//! makes the n-th modifying operation fail, which may still write a part of its data, or rename its file. Another
//! countdown makes a number of reads fail.
//!
//! As on Linux, a failed sync leaves sectors that reads return and that no later sync writes.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::fs::{Fs, LogFile, OpenMode};
use crate::record::SECTOR_BYTES;

type FileId = u64;

#[derive(Default)]
struct Inode {
    /// The contents that processes read.
    data: Vec<u8>,
    /// The contents that survive a crash.
    durable: Vec<u8>,
    /// The sectors that a failed sync has dropped. They reach the disk only if they are written again.
    dropped: BTreeSet<usize>,
    locked: bool,
}

#[derive(Clone, Debug)]
enum NameChange {
    Link(PathBuf, FileId),
    Unlink(PathBuf),
    Rename(PathBuf, PathBuf),
    MakeDir(PathBuf),
}

impl NameChange {
    /// Whether syncing this directory makes the change durable.
    fn touches(&self, dir: &Path) -> bool {
        match self {
            NameChange::Link(path, _) | NameChange::Unlink(path) | NameChange::MakeDir(path) => {
                path.parent() == Some(dir)
            }
            NameChange::Rename(from, to) => from.parent() == Some(dir) || to.parent() == Some(dir),
        }
    }
}

#[derive(Clone, Default)]
struct Names {
    files: BTreeMap<PathBuf, FileId>,
    dirs: BTreeSet<PathBuf>,
}

impl Names {
    fn apply(&mut self, change: &NameChange) {
        match change {
            NameChange::Link(path, id) => {
                self.files.insert(path.clone(), *id);
            }
            NameChange::Unlink(path) => {
                self.files.remove(path);
            }
            NameChange::MakeDir(path) => {
                self.dirs.insert(path.clone());
            }
            NameChange::Rename(from, to) => {
                if let Some(id) = self.files.remove(from) {
                    self.files.insert(to.clone(), id);
                    return;
                }
                let moved = |path: &Path| path.strip_prefix(from).map(|rest| to.join(rest)).ok();
                let files = std::mem::take(&mut self.files);
                self.files = files
                    .into_iter()
                    .map(|(path, id)| (moved(&path).unwrap_or(path), id))
                    .collect();
                let dirs = std::mem::take(&mut self.dirs);
                self.dirs = dirs
                    .into_iter()
                    .map(|path| moved(&path).unwrap_or(path))
                    .collect();
            }
        }
    }
}

struct State {
    inodes: BTreeMap<FileId, Inode>,
    names: Names,
    durable_names: Names,
    pending: Vec<NameChange>,
    next_id: FileId,
    /// Modifying operations left before one fails.
    countdown: Option<u64>,
    /// The next rename to this path takes effect and reports an error.
    bad_rename: Option<PathBuf>,
    /// Read operations left before some fail, and how many of them fail.
    bad_reads: Option<(u64, u64)>,
    failed_reads: u64,
    /// Number of bytes by which files can still grow.
    free_bytes: Option<u64>,
    operations: u64,
    rng: u64,
    /// Incremented by each crash. File handles of earlier runs are invalid.
    run: u64,
}

impl State {
    fn random(&mut self) -> u64 {
        // xorshift64*: small, seeded, and random enough to choose sectors.
        self.rng ^= self.rng >> 12;
        self.rng ^= self.rng << 25;
        self.rng ^= self.rng >> 27;
        self.rng.wrapping_mul(0x2545_f491_4f6c_dd1d)
    }

    /// Counts a modifying operation. It fails once the countdown has expired.
    fn check_write_fault(&mut self) -> io::Result<()> {
        self.operations += 1;
        if let Some(left) = &mut self.countdown {
            if *left == 0 {
                return Err(io::Error::other("injected failure"));
            }
            *left -= 1;
        }
        Ok(())
    }

    /// Counts a read operation, and makes it fail if the countdown says so.
    fn check_read_fault(&mut self) -> io::Result<()> {
        match &mut self.bad_reads {
            Some((left @ 1.., _)) => *left -= 1,
            Some((_, fail @ 1..)) => {
                *fail -= 1;
                self.failed_reads += 1;
                return Err(io::Error::other("injected failure to read"));
            }
            _ => self.bad_reads = None,
        }
        Ok(())
    }

    /// Takes the bytes by which a file grows from the free space.
    fn grow(&mut self, bytes: u64) -> io::Result<()> {
        match &mut self.free_bytes {
            Some(free) if bytes > *free => {
                *free = 0;
                Err(io::ErrorKind::StorageFull.into())
            }
            Some(free) => {
                *free -= bytes;
                Ok(())
            }
            None => Ok(()),
        }
    }

    fn rename_pending(&mut self, change: NameChange) {
        self.names.apply(&change);
        self.pending.push(change);
    }
}

/// The durable contents of a disk at one moment, like a volume snapshot.
#[derive(Clone)]
pub struct VolumeCopy {
    files: BTreeMap<FileId, Vec<u8>>,
    names: Names,
}

/// An in-memory disk. Clones share it.
#[derive(Clone)]
pub struct MemFs(Arc<Mutex<State>>);

struct MemFile {
    fs: MemFs,
    id: FileId,
    run: u64,
    holds_lock: std::sync::atomic::AtomicBool,
}

fn not_found() -> io::Error {
    io::ErrorKind::NotFound.into()
}

impl MemFs {
    /// Creates an empty disk. The seed determines what a crash keeps.
    pub fn new(seed: u64) -> MemFs {
        MemFs(Arc::new(Mutex::new(State {
            inodes: BTreeMap::new(),
            names: Names::default(),
            durable_names: Names::default(),
            pending: Vec::new(),
            next_id: 1,
            countdown: None,
            bad_rename: None,
            bad_reads: None,
            failed_reads: 0,
            free_bytes: None,
            operations: 0,
            rng: seed | 1,
            run: 0,
        })))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Lets this many modifying operations (write, sync, resize, rename, create, remove) succeed, and all later ones
    /// fail. `None` removes the limit. Ends [`MemFs::fail_rename_to`].
    pub fn fail_after(&self, operations: Option<u64>) {
        let mut state = self.state();
        (state.countdown, state.bad_rename) = (operations, None);
    }

    /// Lets the next rename to this path take effect and report an error. All other operations succeed.
    pub fn fail_rename_to(&self, path: &Path) {
        self.state().bad_rename = Some(path.into());
    }

    /// Lets `after` read operations (read, length, list, open of an existing file) succeed and the `fail` next ones
    /// fail, like a temporary read error. `None` removes the limit. Returns the previous setting.
    pub fn fail_reads(&self, after: Option<(u64, u64)>) -> Option<(u64, u64)> {
        std::mem::replace(&mut self.state().bad_reads, after)
    }

    /// Number of read operations that have failed.
    pub fn failed_reads(&self) -> u64 {
        self.state().failed_reads
    }

    /// Lets files grow by this many bytes; then the disk is full until the next call. `None` removes the limit.
    pub fn set_free_bytes(&self, bytes: Option<u64>) {
        self.state().free_bytes = bytes;
    }

    /// Flips one bit of a file, also in the durable contents. Returns false if the file has no such byte.
    pub fn flip_bit(&self, path: &Path, offset: u64, bit: u8) -> bool {
        let mut state = self.state();
        let Some(id) = state.names.files.get(path).copied() else {
            return false;
        };
        let Some(inode) = state.inodes.get_mut(&id) else {
            return false;
        };
        let at = offset as usize;
        let mut flipped = false;
        for copy in [&mut inode.data, &mut inode.durable] {
            if let Some(byte) = copy.get_mut(at) {
                *byte ^= 1 << (bit % 8);
                flipped = true;
            }
        }
        flipped
    }

    /// Number of modifying operations so far, including failed ones.
    pub fn operations(&self) -> u64 {
        self.state().operations
    }

    /// Simulates a power loss. Every open file becomes invalid and all locks are released. Each unsynced sector is
    /// randomly kept or lost. Removes the countdowns.
    pub fn crash(&self) {
        let mut state = self.state();
        state.run += 1;
        state.countdown = None;
        state.bad_rename = None;
        state.bad_reads = None;
        let ids: Vec<FileId> = state.inodes.keys().copied().collect();
        for id in ids {
            let mode = state.random() % 4;
            let mut draws: Vec<bool> = Vec::new();
            let len = state
                .inodes
                .get(&id)
                .map_or(0, |inode| inode.data.len().max(inode.durable.len()));
            for _ in 0..len.div_ceil(SECTOR_BYTES as usize) {
                // Keep all sectors, none, or a random selection.
                draws.push(match mode {
                    0 => true,
                    1 => false,
                    _ => state.random() & 1 == 0,
                });
            }
            let size_kept = state.random() & 1 == 0;
            if let Some(inode) = state.inodes.get_mut(&id) {
                inode.crash(&draws, size_kept);
            }
        }
        let pending = std::mem::take(&mut state.pending);
        let kept = state.random() as usize % (pending.len() + 1);
        for change in &pending[..kept] {
            state.durable_names.apply(change);
        }
        state.names = state.durable_names.clone();
    }

    /// Copies the durable contents.
    pub fn volume_copy(&self) -> VolumeCopy {
        let state = self.state();
        let files = state.inodes.iter();
        VolumeCopy {
            files: files
                .map(|(id, inode)| (*id, inode.durable.clone()))
                .collect(),
            names: state.durable_names.clone(),
        }
    }

    /// Restores an earlier copy of the disk. Every open file becomes invalid, as after a crash.
    pub fn restore(&self, copy: &VolumeCopy) {
        let mut state = self.state();
        state.run += 1;
        state.countdown = None;
        state.bad_rename = None;
        state.bad_reads = None;
        state.pending.clear();
        state.names = copy.names.clone();
        state.durable_names = copy.names.clone();
        let inode = |data: &Vec<u8>| Inode {
            data: data.clone(),
            durable: data.clone(),
            ..Inode::default()
        };
        let files = copy.files.iter();
        state.inodes = files.map(|(id, data)| (*id, inode(data))).collect();
        // The copy may be that of another disk.
        state.next_id += state.inodes.keys().max().map_or(0, |last| last + 1);
    }

    /// The contents of a file as a process reads them.
    pub fn content(&self, path: &Path) -> Option<Vec<u8>> {
        let state = self.state();
        state
            .names
            .files
            .get(path)
            .and_then(|id| state.inodes.get(id))
            .map(|inode| inode.data.clone())
    }

    /// Stores a durable file.
    pub fn put(&self, path: &Path, data: &[u8]) {
        let mut state = self.state();
        let id = state.next_id;
        state.next_id += 1;
        state.inodes.insert(
            id,
            Inode {
                data: data.to_vec(),
                durable: data.to_vec(),
                ..Inode::default()
            },
        );
        for names in [
            NameChange::MakeDir(path.parent().unwrap_or(Path::new("")).into()),
            NameChange::Link(path.into(), id),
        ] {
            state.names.apply(&names);
            state.durable_names.apply(&names);
        }
    }
}

/// The bytes of a sector in a file of this length.
fn bytes_of(sector: usize, len: usize) -> std::ops::Range<usize> {
    let size = SECTOR_BYTES as usize;
    (sector * size).min(len)..((sector + 1) * size).min(len)
}

impl Inode {
    fn sync(&mut self) {
        let mut durable = self.data.clone();
        self.reset_dropped(&mut durable, usize::MAX);
        self.durable = durable;
    }

    /// Drops about half of the sectors that wait for the disk. Each bit of `choice` decides about every 64th sector.
    fn fail_sync(&mut self, choice: u64) {
        for sector in 0..self.data.len().div_ceil(SECTOR_BYTES as usize) {
            let bytes = bytes_of(sector, self.data.len());
            let waits = self.durable.get(bytes.clone()) != Some(&self.data[bytes]);
            if waits && choice >> (sector % 64) & 1 == 1 {
                self.dropped.insert(sector);
            }
        }
    }

    /// Forgets the dropped sectors before `end`.
    fn evict(&mut self, end: usize) {
        let mut data = std::mem::take(&mut self.data);
        self.reset_dropped(&mut data, end);
        self.data = data;
        self.dropped = self.dropped.split_off(&end);
    }

    /// Gives the dropped sectors before `end` the contents that the disk has.
    fn reset_dropped(&self, contents: &mut [u8], end: usize) {
        for sector in self.dropped.range(..end) {
            for at in bytes_of(*sector, contents.len()) {
                contents[at] = self.durable.get(at).copied().unwrap_or(0);
            }
        }
    }

    fn crash(&mut self, keep_new: &[bool], size_kept: bool) {
        self.evict(usize::MAX);
        let sector = SECTOR_BYTES as usize;
        let len = if size_kept {
            self.data.len()
        } else {
            self.durable.len()
        };
        let mut after = vec![0; len];
        for (number, piece) in after.chunks_mut(sector).enumerate() {
            let source = if keep_new.get(number).copied().unwrap_or(false) {
                &self.data
            } else {
                &self.durable
            };
            let start = (number * sector).min(source.len());
            let end = (start + piece.len()).min(source.len());
            piece[..end - start].copy_from_slice(&source[start..end]);
        }
        self.data = after.clone();
        self.durable = after;
        self.locked = false;
    }
}

impl MemFile {
    fn with<T>(&self, action: impl FnOnce(&mut State) -> io::Result<T>) -> io::Result<T> {
        let mut state = self.fs.state();
        if state.run != self.run {
            return Err(io::Error::other("the file was open before the crash"));
        }
        action(&mut state)
    }

    fn inode<'a>(&self, state: &'a mut State) -> io::Result<&'a mut Inode> {
        state.inodes.get_mut(&self.id).ok_or_else(not_found)
    }
}

impl LogFile for MemFile {
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        self.with(|state| {
            state.check_read_fault()?;
            let inode = self.inode(state)?;
            let start = (offset as usize).min(inode.data.len());
            let len = buf.len().min(inode.data.len() - start);
            buf[..len].copy_from_slice(&inode.data[start..start + len]);
            Ok(len)
        })
    }

    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.with(|state| {
            let held = self.inode(state)?.data.len() as u64;
            let grows = (offset + data.len() as u64).saturating_sub(held);
            let answer = state.check_write_fault().and_then(|()| state.grow(grows));
            let data = match &answer {
                Ok(()) => data,
                // A failed write may have written a part of its data, up to the end of some sector, because the
                // system and the disk write whole pages and sectors.
                Err(_) => {
                    let end = offset + state.random() % (data.len() as u64 + 1);
                    let done = (end - end % SECTOR_BYTES).saturating_sub(offset) as usize;
                    &data[..done]
                }
            };
            let inode = self.inode(state)?;
            let start = offset as usize;
            let end = start + data.len();
            if inode.data.len() < end {
                inode.data.resize(end, 0);
            }
            inode.data[start..end].copy_from_slice(data);
            let written = start / SECTOR_BYTES as usize..end.div_ceil(SECTOR_BYTES as usize);
            inode.dropped.retain(|sector| !written.contains(sector));
            answer
        })
    }

    fn sync(&self) -> io::Result<()> {
        self.with(|state| {
            let (answer, choice) = (state.check_write_fault(), state.rng);
            match answer {
                Ok(()) => self.inode(state)?.sync(),
                Err(_) => self.inode(state)?.fail_sync(choice),
            }
            answer
        })
    }

    fn evict(&self, bytes: u64) -> io::Result<()> {
        self.with(|state| {
            self.inode(state)?.evict((bytes / SECTOR_BYTES) as usize);
            Ok(())
        })
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.with(|state| {
            state.check_write_fault()?;
            let held = self.inode(state)?.data.len() as u64;
            state.grow(len.saturating_sub(held))?;
            let inode = self.inode(state)?;
            inode.data.resize(len as usize, 0);
            // The system writes the zeros after the new end, and with them the whole sector.
            let end = (len / SECTOR_BYTES) as usize;
            inode.dropped.retain(|sector| *sector < end);
            Ok(())
        })
    }

    fn len(&self) -> io::Result<u64> {
        self.with(|state| {
            state.check_read_fault()?;
            Ok(self.inode(state)?.data.len() as u64)
        })
    }

    fn try_lock(&self) -> io::Result<()> {
        self.with(|state| {
            let inode = self.inode(state)?;
            if inode.locked {
                return Err(io::ErrorKind::WouldBlock.into());
            }
            inode.locked = true;
            self.holds_lock
                .store(true, std::sync::atomic::Ordering::Relaxed);
            Ok(())
        })
    }
}

impl Drop for MemFile {
    fn drop(&mut self) {
        if self.holds_lock.load(std::sync::atomic::Ordering::Relaxed) {
            // After a crash the lock is released already, so the result does not matter.
            let _ = self.with(|state| {
                self.inode(state)?.locked = false;
                Ok(())
            });
        }
    }
}

impl Fs for MemFs {
    fn free_bytes(&self) -> Option<u64> {
        self.state().free_bytes
    }

    fn open(&self, path: &Path, how: OpenMode) -> io::Result<Box<dyn LogFile>> {
        let mut state = self.state();
        let id = match (state.names.files.get(path).copied(), how) {
            (Some(id), OpenMode::Read | OpenMode::Write) => {
                state.check_read_fault()?;
                id
            }
            (None, OpenMode::Read | OpenMode::Write) => return Err(not_found()),
            (Some(id), OpenMode::Create | OpenMode::CreateShared) => {
                state.check_write_fault()?;
                if let Some(inode) = state.inodes.get_mut(&id) {
                    inode.data.clear();
                    inode.dropped.clear();
                }
                id
            }
            (None, OpenMode::Create | OpenMode::CreateShared) => {
                if !path
                    .parent()
                    .is_some_and(|dir| state.names.dirs.contains(dir))
                {
                    return Err(not_found());
                }
                state.check_write_fault()?;
                let id = state.next_id;
                state.next_id += 1;
                state.inodes.insert(id, Inode::default());
                state.rename_pending(NameChange::Link(path.into(), id));
                id
            }
        };
        let run = state.run;
        drop(state);
        Ok(Box::new(MemFile {
            fs: self.clone(),
            id,
            run,
            holds_lock: false.into(),
        }))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut state = self.state();
        if !state.names.dirs.contains(dir) {
            return Err(not_found());
        }
        state.check_read_fault()?;
        let names = state
            .names
            .files
            .keys()
            .filter(|path| path.parent() == Some(dir));
        Ok(names
            .filter_map(|path| path.file_name()?.to_str().map(str::to_owned))
            .collect())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.state();
        if !state.names.files.contains_key(from) && !state.names.dirs.contains(from) {
            return Err(not_found());
        }
        let answer = state.check_write_fault();
        if answer.is_ok() || state.random() & 1 == 0 {
            state.rename_pending(NameChange::Rename(from.into(), to.into()));
        }
        match state.bad_rename.take_if(|path| path == to) {
            Some(_) => Err(io::Error::other("injected failure")),
            None => answer,
        }
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state();
        if !state.names.files.contains_key(path) {
            return Err(not_found());
        }
        state.check_write_fault()?;
        state.rename_pending(NameChange::Unlink(path.into()));
        Ok(())
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state();
        if !state.names.dirs.contains(path) {
            state.check_write_fault()?;
            let missing: Vec<PathBuf> = path
                .ancestors()
                .filter(|dir| !state.names.dirs.contains(*dir))
                .map(PathBuf::from)
                .collect();
            for dir in missing.into_iter().rev() {
                state.rename_pending(NameChange::MakeDir(dir));
            }
        }
        Ok(())
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state();
        state.check_write_fault()?;
        // Commit everything up to the last change in this directory, because a journal commits in order.
        let last = state
            .pending
            .iter()
            .rposition(|change| change.touches(path));
        let committed: Vec<NameChange> = state
            .pending
            .drain(..last.map_or(0, |last| last + 1))
            .collect();
        for change in &committed {
            state.durable_names.apply(change);
        }
        Ok(())
    }
}
