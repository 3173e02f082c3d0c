//! The order in which a stream reads history.
//!
//! A scan begins with the watchers that are furthest behind, so that they meet the others and share their pages. It does not go back
//! for a new watcher with an older revision, because such watchers may keep arriving. It ends at the revision that was current at its
//! start, because a busy watcher may never catch up.

use std::ops::Range;

/// The revisions that a stream's scan has still to read.
#[derive(Debug, Clone, Default)]
pub(crate) struct Scan(Range<i64>);

impl Scan {
    /// The revision from which the next page is read, unless the scan has ended.
    pub(crate) fn resumes_at(&self) -> Option<i64> {
        (!self.0.is_empty()).then_some(self.0.start)
    }

    /// Notes a page with these revisions. A page that does not continue the scan begins the next one.
    pub(crate) fn note_page(&mut self, revisions: Range<i64>, published: i64) {
        if self.resumes_at().is_none_or(|next| revisions.start < next) {
            self.0.end = published.saturating_add(1);
        }
        self.0.start = revisions.end;
    }
}
