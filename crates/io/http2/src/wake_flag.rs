//! Tells a task which of its parts was woken.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Wake, Waker};

use futures_util::task::AtomicWaker;

/// Records that one part of a task was woken, and wakes the task.
pub(crate) struct WakeFlag {
    is_set: AtomicBool,
    task: Arc<AtomicWaker>,
}

impl WakeFlag {
    pub(crate) fn new(task: &Arc<AtomicWaker>) -> Arc<Self> {
        Arc::new(WakeFlag {
            is_set: AtomicBool::new(false),
            task: Arc::clone(task),
        })
    }

    pub(crate) fn is_set(&self) -> bool {
        self.is_set.load(Ordering::Acquire)
    }

    /// Clears the flag, and returns a waker that sets it.
    pub(crate) fn reset(self: &Arc<Self>) -> Waker {
        // Unlike a store, the swap makes visible what the waking thread wrote before it set the flag.
        self.is_set.swap(false, Ordering::AcqRel);
        Waker::from(Arc::clone(self))
    }
}

impl Wake for WakeFlag {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if !self.is_set.swap(true, Ordering::AcqRel) {
            self.task.wake();
        }
    }
}
