//! The state that readers share with the writer. Readers lock it for one slice of keys at a time.

use crate::error::Error;
use crate::index::Index;

/// Maximum number of keys checked under one lock, which takes some tens of microseconds.
pub(crate) const SLICE_KEYS: usize = 1024;

/// State shared by readers and the writer.
pub(crate) struct State {
    pub(crate) index: Index,
    /// Revision of the last completed write transaction.
    pub(crate) current: i64,
    /// Revision of the last compaction; −1 if there was none.
    pub(crate) compacted: i64,
    /// Versions that were visible only before this revision may be gone, even if a reader has pinned them.
    pub(crate) kept_from: i64,
    /// Changes when the whole state is replaced.
    pub(crate) epoch: u64,
}

impl State {
    /// Checks that a read at `revision` can continue.
    pub(crate) fn check_readable(&self, revision: i64) -> Result<(), Error> {
        if revision < self.compacted {
            return Err(Error::Compacted);
        }
        Ok(())
    }
}
