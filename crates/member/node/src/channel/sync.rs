//! Re-exports locks, atomics and thread-locals. `testing/shuttle_tests` compiles the files that import this module
//! with its own versions, which explore different thread schedules.

pub use std::sync::Arc;
pub use std::sync::atomic::{AtomicU64, Ordering};
pub use std::thread_local;

pub use parking_lot::{Condvar, Mutex};
