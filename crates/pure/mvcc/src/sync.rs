//! The lock type of the buffer and the index. `testing/shuttle_tests` compiles `backend.rs` with another type instead, to test
//! different thread schedules.

pub use std::sync::Arc;

pub use parking_lot::RwLock;

/// Ends one slice of a long write, and hands the lock to the threads that wait for it. After a plain unlock, the next slice
/// would take the lock before they wake.
pub fn unlock_fair<T>(guard: parking_lot::RwLockWriteGuard<'_, T>) {
    parking_lot::RwLockWriteGuard::unlock_fair(guard);
}
