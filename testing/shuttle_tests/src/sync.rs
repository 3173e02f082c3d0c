//! Replaces the locks of the production code by those of `shuttle`.

use std::ops::{Deref, DerefMut};
use std::sync::PoisonError;
use std::time::Instant;

pub use shuttle::thread_local;
// The order of reference counting does not matter.
pub use std::sync::Arc;

pub use shuttle::sync::atomic::{AtomicU64, Ordering};

/// Replaces `parking_lot::Mutex`.
#[derive(Debug, Default)]
pub struct Mutex<T>(shuttle::sync::Mutex<T>);

/// Replaces `parking_lot::MutexGuard`.
pub struct MutexGuard<'a, T>(Option<shuttle::sync::MutexGuard<'a, T>>);

impl<T> Mutex<T> {
    /// Like `parking_lot`'s function.
    pub fn new(value: T) -> Self {
        Mutex(shuttle::sync::Mutex::new(value))
    }

    /// Like `parking_lot`'s function.
    pub fn lock(&self) -> MutexGuard<'_, T> {
        MutexGuard(Some(self.0.lock().unwrap_or_else(PoisonError::into_inner)))
    }

    /// Like `parking_lot`'s function.
    pub fn try_lock(&self) -> Option<MutexGuard<'_, T>> {
        Some(MutexGuard(Some(self.0.try_lock().ok()?)))
    }
}

impl<T> Deref for MutexGuard<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        match &self.0 {
            Some(guard) => guard,
            None => unreachable!("a guard is given up within a wait only"),
        }
    }
}

impl<T> DerefMut for MutexGuard<'_, T> {
    fn deref_mut(&mut self) -> &mut T {
        match &mut self.0 {
            Some(guard) => guard,
            None => unreachable!("a guard is given up within a wait only"),
        }
    }
}

/// Replaces `parking_lot::Condvar`.
#[derive(Debug, Default)]
pub struct Condvar(shuttle::sync::Condvar);

/// Replaces `parking_lot::WaitTimeoutResult`.
pub struct WaitTimeoutResult(bool);

impl WaitTimeoutResult {
    /// Like `parking_lot`'s function.
    pub fn timed_out(&self) -> bool {
        self.0
    }
}

impl Condvar {
    /// Like `parking_lot`'s function.
    pub fn new() -> Self {
        Condvar(shuttle::sync::Condvar::new())
    }

    /// Like `parking_lot`'s function.
    pub fn notify_one(&self) {
        self.0.notify_one();
    }

    /// Like `parking_lot`'s function.
    pub fn notify_all(&self) {
        self.0.notify_all();
    }

    /// Like `parking_lot`'s function.
    pub fn wait<T>(&self, guard: &mut MutexGuard<'_, T>) {
        if let Some(held) = guard.0.take() {
            let held = self.0.wait(held).unwrap_or_else(PoisonError::into_inner);
            guard.0 = Some(held);
        }
    }

    /// There is no time in these tests. The scheduler randomly decides whether the deadline passes first.
    pub fn wait_until<T>(
        &self,
        guard: &mut MutexGuard<'_, T>,
        _deadline: Instant,
    ) -> WaitTimeoutResult {
        use shuttle::rand::Rng as _;
        if shuttle::rand::thread_rng().r#gen::<bool>() {
            self.wait(guard);
            WaitTimeoutResult(false)
        } else {
            shuttle::thread::yield_now();
            WaitTimeoutResult(true)
        }
    }
}

/// Replaces `parking_lot::RwLock`.
#[derive(Debug, Default)]
pub struct RwLock<T>(shuttle::sync::RwLock<T>);

impl<T> RwLock<T> {
    /// Like `parking_lot`'s function.
    pub fn new(value: T) -> Self {
        RwLock(shuttle::sync::RwLock::new(value))
    }

    /// Like `parking_lot`'s function.
    pub fn read(&self) -> shuttle::sync::RwLockReadGuard<'_, T> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Like `parking_lot`'s function.
    pub fn write(&self) -> shuttle::sync::RwLockWriteGuard<'_, T> {
        self.0.write().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Unlocks. The scheduler chooses the next owner.
pub fn unlock_fair<T>(guard: shuttle::sync::RwLockWriteGuard<'_, T>) {
    drop(guard);
}
