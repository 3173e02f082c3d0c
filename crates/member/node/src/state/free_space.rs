//! What a member does when its disk fills.
//!
//! A write of the log or of the database that finds the disk full waits for space. To the cluster, that is a disk that hangs: the
//! other members go on without it. The only voter has no others. So it refuses the writes that add data while there is still
//! space for deletions and compactions, and it keeps a reserve for them in case another program fills the disk.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use ferrite_datadir::volume::Volume;
use parking_lot::Mutex;

/// Pause before a write is repeated. It is the longest delay after an operator has freed space.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// A value is written to the log and to the database.
const COPIES: u64 = 2;
/// The budget of a member that refuses no write.
const UNLIMITED: u64 = u64::MAX;

/// How full the disk is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fullness {
    /// More than the margin is free.
    Sufficient,
    /// At most the margin is free.
    Low,
    /// A write waits for space.
    Full,
}

/// The free space of a member's file systems.
#[derive(Debug)]
pub struct FreeSpace {
    volumes: Mutex<Vec<Volume>>,
    /// The bytes that clients may add until the next measurement.
    budget: AtomicU64,
    /// The result of the last measurement, or [`UNLIMITED`].
    free: AtomicU64,
    is_low: AtomicBool,
    waiting_writes: AtomicUsize,
    is_stopping: AtomicBool,
}

impl FreeSpace {
    pub(crate) fn new(volumes: Vec<Volume>) -> Arc<Self> {
        Arc::new(FreeSpace {
            volumes: Mutex::new(volumes),
            budget: UNLIMITED.into(),
            free: UNLIMITED.into(),
            is_low: false.into(),
            waiting_writes: 0.into(),
            is_stopping: false.into(),
        })
    }

    /// Measures the free space, and renews the budget. `unwritten` is the size of the admitted writes that are not in the
    /// database file. This blocks.
    pub(crate) fn measure(&self, is_only_voter: bool, unwritten: u64) {
        let free = (self.volumes.lock().iter_mut())
            .filter_map(|volume| volume.measure(is_only_voter))
            .min();
        self.free.store(free.unwrap_or(UNLIMITED), Relaxed);
        self.is_low.store(free == Some(0), Relaxed);
        let budget =
            (free.filter(|_| is_only_voter)).map(|free| (free / COPIES).saturating_sub(unwritten));
        self.budget.store(budget.unwrap_or(UNLIMITED), Relaxed);
    }

    /// Takes the bytes that a write adds from the budget. Returns `false` if the write must be refused.
    pub fn admit(&self, growth: u64) -> bool {
        let take = |budget: u64| budget.checked_sub(growth);
        let is_admitted = self.budget.load(Relaxed) == UNLIMITED
            || self.budget.try_update(Relaxed, Relaxed, take).is_ok();
        if !is_admitted {
            self.is_low.store(true, Relaxed);
        }
        is_admitted
    }

    /// The bytes that were free beyond the margin at the last measurement, if the system reports a size.
    pub fn free_bytes(&self) -> Option<u64> {
        Some(self.free.load(Relaxed)).filter(|bytes| *bytes != UNLIMITED)
    }

    /// How full the disk is.
    pub fn fullness(&self) -> Fullness {
        match (self.waiting_writes.load(Relaxed), self.is_low.load(Relaxed)) {
            (0, false) => Fullness::Sufficient,
            (0, true) => Fullness::Low,
            _ => Fullness::Full,
        }
    }

    /// Returns when a write waits for space.
    pub async fn until_full(&self) {
        while self.fullness() != Fullness::Full {
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// Returns `run` with the change that its writes wait for space. It must be the body of a thread.
    pub(crate) fn waiting_in(
        self: &Arc<Self>,
        run: impl FnOnce() + Send + 'static,
    ) -> impl FnOnce() + Send + 'static {
        let space = Arc::clone(self);
        move || {
            ferrite_os::full_disk::on_this_thread(move || space.make_room());
            run();
        }
    }

    /// Frees a part of the reserve, or else waits. Returns `false` if the write must fail.
    fn make_room(&self) -> bool {
        // The write does not tell its file system.
        let released = (self.volumes.lock().iter_mut())
            .map(Volume::release)
            .filter(|is_released| *is_released)
            .count();
        if released > 0 {
            return true;
        }
        self.waiting_writes.fetch_add(1, Relaxed);
        std::thread::sleep(RETRY_PAUSE);
        self.waiting_writes.fetch_sub(1, Relaxed);
        !self.is_stopping.load(Relaxed)
    }

    /// Lets the writes fail that find no space. The member then ends as after a kill.
    pub fn stop(&self) {
        self.is_stopping.store(true, Relaxed);
    }
}
