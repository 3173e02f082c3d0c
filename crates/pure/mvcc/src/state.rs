//! The state that readers share with the writer. Readers lock it for one slice of keys at a time.

use crate::backend::Backend;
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
    /// An earlier state that unfinished responses still read.
    pub(crate) retired: Option<Box<Retired>>,
}

/// A state that an installed database has replaced. That database was compacted beyond the versions that some readers need.
pub(crate) struct Retired {
    pub(crate) state: State,
    pub(crate) backend: Backend,
    /// The compacted revision of that database. Readers from this revision on do not use the retired state.
    pub(crate) until: i64,
}

impl State {
    /// Keeps the state that this one has replaced, if readers need it. Only one state is kept, so that stopped clients cannot
    /// exhaust memory. Returns what is not kept.
    pub(crate) fn retire(
        &mut self,
        mut state: State,
        backend: Backend,
        has_readers: impl FnOnce(&Retired) -> bool,
    ) -> Option<Box<Retired>> {
        self.retired = state.retired.take();
        let old = Box::new(Retired {
            state,
            backend,
            until: self.compacted,
        });
        match has_readers(&old) {
            true => self.retired.replace(old),
            false => Some(old),
        }
    }

    /// Checks that a read at `revision` can continue.
    pub(crate) fn check_readable(&self, revision: i64) -> Result<(), Error> {
        if revision < self.compacted {
            return Err(Error::Compacted);
        }
        Ok(())
    }
}
