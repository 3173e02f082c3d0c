//! A helper thread that writes zeros ahead of the log's tail and prepares the next segment.
//!
//! A sync of bytes that already exist costs half as much as one that must allocate them. Space from the file system's
//! preallocation does not help, because it consists of unwritten extents. So the helper writes real zeros, in small
//! steps with pauses instead of a whole segment at once. It writes only at or after
//! [`PreallocatedSegment::zeroed_to`], under the segment's lock. The appender writes only before that offset.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use crate::error::{Error, io};
use crate::fs::{Fs, LogFile, OpenMode};
use crate::options::{FileUpkeep, Options};

/// The helper keeps this many bytes of zeros ahead of the tail, and at the start of the next segment.
/// At 40 MB/s this is a tenth of a second.
const AHEAD_BYTES: u64 = 4 << 20;
/// Bytes written between two pauses. The step is small, so that an append's own fsync hardly waits for it.
const STEP_BYTES: u64 = 256 << 10;
/// If the helper is late or absent, the appender writes zeros up to the next multiple of this offset.
const INLINE_BYTES: u64 = 64 << 10;

/// The zeros of one write. Linux may cache them as one unit, and then counts all of it as dirty for each small append.
static ZEROS: [u8; 16 << 10] = [0; _];

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // No code panics in the middle of a change while it holds these locks.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A segment that is filled with zeros in advance.
pub(crate) struct PreallocatedSegment {
    file: Box<dyn LogFile>,
    /// Must be held while writing zeros.
    write_lock: Mutex<()>,
    zeroed_to: AtomicU64,
    limit: u64,
}

impl PreallocatedSegment {
    /// Opens a segment that exists up to `zeroed_to` and is to be filled with zeros up to `limit`.
    pub(crate) fn open(
        fs: &dyn Fs,
        path: &Path,
        how: OpenMode,
        zeroed_to: u64,
        limit: u64,
    ) -> Result<Arc<PreallocatedSegment>, Error> {
        let file = fs.open(path, how).map_err(io("open", path))?;
        Ok(Arc::new(PreallocatedSegment {
            file,
            write_lock: Mutex::new(()),
            zeroed_to: AtomicU64::new(zeroed_to),
            limit,
        }))
    }

    /// Offset up to which the file has zeros or belongs to the appender.
    pub(crate) fn zeroed_to(&self) -> u64 {
        self.zeroed_to.load(Ordering::Acquire)
    }

    /// Writes zeros up to `target` or the limit.
    fn zero_to(&self, target: u64) -> std::io::Result<()> {
        let _gate = locked(&self.write_lock);
        let mut at = self.zeroed_to();
        let end = target.min(self.limit);
        while at < end {
            let len = (end - at).min(ZEROS.len() as u64);
            self.file.write_at(at, &ZEROS[..len as usize])?;
            at += len;
            self.zeroed_to.store(at, Ordering::Release);
        }
        Ok(())
    }

    /// Called by the appender before it writes up to `end`. Afterwards the helper writes nothing before that offset. If there are
    /// not enough zeros, the append allocates its own bytes, and only those after it are zeroed here.
    pub(crate) fn make_room(&self, end: u64) -> std::io::Result<()> {
        let last = end.min(self.limit);
        if self.zeroed_to() >= last {
            return Ok(());
        }
        let lock = locked(&self.write_lock);
        self.zeroed_to.fetch_max(last, Ordering::AcqRel);
        drop(lock);
        self.zero_to(end.next_multiple_of(INLINE_BYTES))
    }
}

/// The next segment, still under its temporary name.
pub(crate) struct Spare {
    pub path: PathBuf,
    pub region: Arc<PreallocatedSegment>,
}

struct State {
    tail: Arc<PreallocatedSegment>,
    /// Offset up to which the tail should have zeros; the segment's limit applies too.
    target: u64,
    spare_wanted: bool,
    spare: Option<Spare>,
    /// Number of prepared segments so far. Their names alternate.
    made: u64,
    /// A write of zeros failed, probably because the disk is full. The appender will report the error.
    gave_up: bool,
    stop: bool,
}

struct Shared {
    state: Mutex<State>,
    wake: Condvar,
    failed: AtomicBool,
    fsync: bool,
    pause: Duration,
}

/// Owns the helper thread.
pub(crate) struct Preallocator {
    fs: Arc<dyn Fs>,
    dir: PathBuf,
    segment_bytes: u64,
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

impl Preallocator {
    /// Starts the helper for a tail that is written up to `written`. A simulator has no helper thread.
    pub(crate) fn start(
        options: &Options,
        dir: &Path,
        tail: Arc<PreallocatedSegment>,
        written: u64,
    ) -> Result<Preallocator, Error> {
        let segment_bytes = options.segment_bytes;
        let shared = Arc::new(Shared {
            state: Mutex::new(State {
                tail,
                target: written + AHEAD_BYTES,
                spare_wanted: written >= segment_bytes / 2,
                spare: None,
                made: 0,
                gave_up: false,
                stop: false,
            }),
            wake: Condvar::new(),
            failed: AtomicBool::new(false),
            fsync: !options.no_fsync,
            pause: options.zeroing_pause,
        });
        let mut preallocator = Preallocator {
            fs: options.fs.clone(),
            dir: dir.into(),
            segment_bytes,
            shared,
            thread: None,
        };
        if options.upkeep == FileUpkeep::Threads {
            let (fs, dir, shared) = (
                preallocator.fs.clone(),
                preallocator.dir.clone(),
                preallocator.shared.clone(),
            );
            let thread = std::thread::Builder::new()
                .name("wal-zeros".into())
                .spawn(move || run(&*fs, &dir, segment_bytes, &shared))
                .map_err(io("start the zeroing thread for", &preallocator.dir))?;
            preallocator.thread = Some(thread);
        }
        Ok(preallocator)
    }

    /// Whether an fsync of the helper failed. The log must not be used after that.
    pub(crate) fn sync_failed(&self) -> bool {
        self.shared.failed.load(Ordering::Acquire)
    }

    /// Reports how far the tail is written.
    pub(crate) fn written(&self, tail: &PreallocatedSegment, written: u64) {
        let short = tail.zeroed_to() < (written + AHEAD_BYTES / 2).min(tail.limit);
        let half = written >= self.segment_bytes / 2;
        if self.thread.is_none() || !(short || half) {
            return;
        }
        let mut state = locked(&self.shared.state);
        let wanted_before = state.spare_wanted;
        state.spare_wanted |= half;
        if short || !wanted_before {
            state.target = written + AHEAD_BYTES;
            drop(state);
            self.shared.wake.notify_one();
        }
    }

    /// Returns the prepared segment, or creates one now.
    pub(crate) fn take_spare(&self) -> Result<Spare, Error> {
        let mut state = locked(&self.shared.state);
        match state.spare.take() {
            Some(spare) => Ok(spare),
            None => {
                let spare = make_spare(&*self.fs, &self.dir, self.segment_bytes, state.made)?;
                state.made += 1;
                Ok(spare)
            }
        }
    }

    /// Makes this segment the tail.
    pub(crate) fn set_tail(&self, tail: Arc<PreallocatedSegment>, written: u64) {
        let mut state = locked(&self.shared.state);
        state.tail = tail;
        state.target = written + AHEAD_BYTES;
        state.spare_wanted = false;
        state.gave_up = false;
        drop(state);
        self.shared.wake.notify_one();
    }
}

impl Drop for Preallocator {
    fn drop(&mut self) {
        locked(&self.shared.state).stop = true;
        self.shared.wake.notify_one();
        if let Some(thread) = self.thread.take() {
            // A panic of the helper is already printed, and the log itself is intact.
            let _ = thread.join();
        }
        if let Some(spare) = locked(&self.shared.state).spare.take() {
            // A leftover file is harmless: the next segment with that name truncates it.
            let _ = self.fs.remove_file(&spare.path);
        }
    }
}

fn make_spare(fs: &dyn Fs, dir: &Path, limit: u64, made: u64) -> Result<Spare, Error> {
    let path = dir.join(format!("{}.tmp", made % 2));
    let region = PreallocatedSegment::open(fs, &path, OpenMode::Create, 0, limit)?;
    Ok(Spare { path, region })
}

fn run(fs: &dyn Fs, dir: &Path, segment_bytes: u64, shared: &Shared) {
    let mut state = locked(&shared.state);
    let mut last_target = state.target;
    while !state.stop {
        let target = state.target.min(state.tail.limit);
        let job = if state.gave_up {
            None
        } else if state.tail.zeroed_to() < target {
            Some((state.tail.clone(), target))
        } else if state.spare_wanted {
            if state.spare.is_none() {
                // Hold the lock, so that the appender cannot create the same file.
                match make_spare(fs, dir, segment_bytes, state.made) {
                    Ok(spare) => {
                        state.made += 1;
                        state.spare = Some(spare);
                    }
                    Err(_) => state.gave_up = true,
                }
            }
            let spare = state.spare.as_ref().map(|spare| spare.region.clone());
            spare
                .filter(|region| region.zeroed_to() < region.limit.min(AHEAD_BYTES))
                .map(|region| (region, AHEAD_BYTES))
        } else {
            None
        };
        let Some((region, target)) = job else {
            state = shared
                .wake
                .wait(state)
                .unwrap_or_else(PoisonError::into_inner);
            continue;
        };
        // A log that grows by more than a step in one pause overtakes the zeros, which would only add to its writes.
        let is_outrun =
            state.target > std::mem::replace(&mut last_target, state.target) + STEP_BYTES;
        if !is_outrun {
            drop(state);
            let step = (region.zeroed_to() + STEP_BYTES).min(target);
            let written = region.zero_to(step).is_ok();
            // Sync without the write lock, so that the appender does not wait for it.
            if written && shared.fsync && region.file.sync().is_err() {
                shared.failed.store(true, Ordering::Release);
            }
            state = locked(&shared.state);
            state.gave_up |= !written || shared.failed.load(Ordering::Acquire);
        }
        if !state.stop {
            let (guard, _) = shared
                .wake
                .wait_timeout(state, shared.pause)
                .unwrap_or_else(PoisonError::into_inner);
            state = guard;
        }
    }
}
