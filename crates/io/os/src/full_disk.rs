//! Lets a thread wait for space instead of failing a write.
//!
//! A write that the file system refuses for lack of space may be repeated. A sync may not: its error means that data is lost.

use std::cell::RefCell;
use std::io;

type MakeRoom = Box<dyn Fn() -> bool>;

thread_local! {
    static MAKE_ROOM: RefCell<Option<MakeRoom>> = const { RefCell::new(None) };
}

/// Whether the error says that the file system, or the user's quota in it, is full.
#[must_use]
pub fn is_full(error: &io::Error) -> bool {
    use io::ErrorKind::{QuotaExceeded, StorageFull};
    matches!(error.kind(), StorageFull | QuotaExceeded)
}

/// Sets what [`with_room`] calls on this thread before it repeats a write. `make_room` returns `false` to fail the write.
pub fn on_this_thread(make_room: impl Fn() -> bool + 'static) {
    MAKE_ROOM.set(Some(Box::new(make_room)));
}

/// Runs a write. While the disk is full, it repeats the write if [`on_this_thread`] was called.
///
/// # Errors
/// The last error of `write`.
pub fn with_room<T>(mut write: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    let make_room = || MAKE_ROOM.with_borrow(|it| it.as_ref().is_some_and(|it| it()));
    loop {
        match write() {
            Err(error) if is_full(&error) && make_room() => {}
            written => return written,
        }
    }
}
