//! Gives large appends to the log priority over other writes to the disk.
//!
//! An append of a megabyte takes milliseconds, and all later requests wait for it. No client waits for the database file or for the
//! zeros ahead of the log. Their writers therefore pause during such an append. Durability never depends on these pauses.

use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// Longest pause, however long the append takes.
const PAUSE_MAX: Duration = Duration::from_millis(40);
/// A pause ends this long after the append. Meanwhile a quorum stores the entry, and the requests that waited for it are written.
const AFTER_APPEND: Duration = Duration::from_millis(15);
/// After a pause, the other writers have this many times its duration without one. A series of large appends cannot starve them.
const UNPAUSED_FACTOR: u32 = 2;

/// The current or the last pause.
#[derive(Debug, Clone, Copy)]
struct Pause {
    start: Instant,
    end: Instant,
}

#[derive(Debug, Default)]
struct Shared {
    pause: Mutex<Option<Pause>>,
    shortened: Condvar,
}

/// Connects the writer of a log with the other writers of its member. Clones share the state.
#[derive(Debug, Clone, Default)]
pub struct AppendPriority(Arc<Shared>);

impl AppendPriority {
    /// Runs a large append while the other writers pause.
    pub fn run<T>(&self, append: impl FnOnce() -> T) -> T {
        self.begin_append(Instant::now());
        let result = append();
        self.end_append(Instant::now());
        result
    }

    /// Blocks until the current pause ends, if there is one. The other writers call this before each write.
    pub fn wait(&self) {
        let mut pause = self.pause();
        while let Some(left) =
            pause.and_then(|pause| pause.end.checked_duration_since(Instant::now()))
        {
            let woken = self.0.shortened.wait_timeout(pause, left);
            pause = woken.unwrap_or_else(PoisonError::into_inner).0;
        }
    }

    fn begin_append(&self, now: Instant) {
        let mut pause = self.pause();
        if pause.is_none_or(|last| now >= last.end + (last.end - last.start) * UNPAUSED_FACTOR) {
            *pause = Some(Pause {
                start: now,
                end: now + PAUSE_MAX,
            });
        }
    }

    fn end_append(&self, now: Instant) {
        if let Some(pause) = self.pause().as_mut() {
            pause.end = pause.end.min(now + AFTER_APPEND);
        }
        self.0.shortened.notify_all();
    }

    fn pause(&self) -> MutexGuard<'_, Option<Pause>> {
        self.0.pause.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_writer_pauses_during_an_append_but_does_not_depend_on_its_end() {
        let priority = AppendPriority::default();
        priority.wait();
        let start = Instant::now();
        priority.run(|| priority.wait());
        assert!(start.elapsed() >= PAUSE_MAX);
    }

    #[test]
    fn continuous_appends_leave_two_thirds_of_the_time_to_other_writers() {
        const APPEND: Duration = Duration::from_millis(5);
        let priority = AppendPriority::default();
        let mut now = Instant::now();
        let mut paused = Vec::new();
        for append in 0..24 {
            priority.begin_append(now);
            if priority.pause().is_some_and(|pause| now < pause.end) {
                paused.push(append);
            }
            now += APPEND;
            priority.end_append(now);
        }
        assert_eq!(paused, [0, 1, 2, 3, 12, 13, 14, 15]);
    }
}
