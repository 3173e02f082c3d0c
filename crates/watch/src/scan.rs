//! The order in which a stream reads history.
//!
//! The watchers that are furthest behind read first, so that they meet the others and share their pages. Each new watcher with an old
//! revision moves that point back. So the scan that it has interrupted gets every second page, and reaches the end.

use std::ops::Range;

/// The scan of a stream that has come furthest.
#[derive(Debug, Clone, Default)]
pub(crate) struct Scan {
    /// The revision after its last page.
    next: i64,
    /// Whether the stream's last page was an earlier one.
    is_interrupted: bool,
}

impl Scan {
    /// The revision from which the next page must be read, if it is this scan's turn.
    pub(crate) fn resumes_at(&self) -> Option<i64> {
        self.is_interrupted.then_some(self.next)
    }

    /// Notes a page with these revisions. `foremost` is the highest revision that a watcher has to read next.
    pub(crate) fn note_page(&mut self, revisions: Range<i64>, foremost: Option<i64>) {
        self.is_interrupted = revisions.start < self.next && foremost >= Some(self.next);
        if !self.is_interrupted {
            self.next = revisions.end;
        }
    }
}
