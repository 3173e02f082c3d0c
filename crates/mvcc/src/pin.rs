//! Revisions that long reads still need.
//!
//! A compaction changes at once what new reads can see, but it deletes nothing while an older revision is pinned. A pin holds no
//! page of the database file, so that commits go on reusing them.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::error::Error;
use crate::state::State;

/// The pinned revisions, each with its number of readers.
#[derive(Debug, Default)]
pub(crate) struct Pins(Mutex<BTreeMap<i64, usize>>);

impl Pins {
    /// Pins a revision. The caller holds the lock of `state`, so that no compaction can pass the revision meanwhile.
    pub(crate) fn pin(self: &Arc<Self>, state: &State, revision: i64) -> Result<Pin, Error> {
        state.check_readable(revision)?;
        *self.0.lock().entry(revision).or_default() += 1;
        Ok(Pin {
            pins: Arc::clone(self),
            revision,
        })
    }

    /// Whether a revision from `from` up to `to`, exclusive, is pinned.
    pub(crate) fn any_between(&self, from: i64, to: i64) -> bool {
        from < to && self.0.lock().range(from..to).next().is_some()
    }
}

/// Keeps the versions that are visible at a revision or later, until it is dropped.
#[derive(Debug)]
pub(crate) struct Pin {
    pins: Arc<Pins>,
    revision: i64,
}

impl Pin {
    /// Checks that these versions are still there. The member may have stopped waiting for the reader, or installed a snapshot.
    pub(crate) fn check(&self, state: &State) -> Result<(), Error> {
        match self.revision < state.kept_from {
            true => Err(Error::Compacted),
            false => Ok(()),
        }
    }
}

impl PartialEq for Pin {
    fn eq(&self, other: &Self) -> bool {
        self.revision == other.revision
    }
}

impl Drop for Pin {
    fn drop(&mut self) {
        let mut pins = self.pins.0.lock();
        if let Some(readers) = pins.get_mut(&self.revision) {
            *readers -= 1;
            if *readers == 0 {
                pins.remove(&self.revision);
            }
        }
    }
}
