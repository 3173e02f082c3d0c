//! The versions that long reads still need.
//!
//! A compaction changes at once what new reads can see, and never waits for a pin. It removes all old versions except those that
//! a pin names. A pin holds no page of the database file, so that commits go on reusing them.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use crate::backend::Backend;
use crate::error::Error;
use crate::need::{Need, end_after};
use crate::state::{Retired, State};

/// The needs of the readers, each with its number of pins.
#[derive(Debug, Default)]
pub(crate) struct Pins(Mutex<BTreeMap<Need, usize>>);

impl Pins {
    /// Pins versions. The caller holds the lock of `state`, so that no compaction can pass them meanwhile.
    pub(crate) fn pin(self: &Arc<Self>, state: &State, need: Need) -> Result<Pin, Error> {
        state.check_readable(need.replaced_after)?;
        Ok(self.add(need))
    }

    fn add(self: &Arc<Self>, need: Need) -> Pin {
        *self.0.lock().entry(need.clone()).or_default() += 1;
        Pin {
            pins: Arc::clone(self),
            need,
        }
    }

    /// Whether a reader needs a state that an installed database has replaced.
    pub(crate) fn has_readers_of(&self, old: &Retired) -> bool {
        let pins = self.0.lock();
        (pins.keys()).any(|it| (old.state.kept_from..old.until).contains(&it.replaced_after))
    }

    /// Returns the needs of the readers that a compaction at `compacted` has passed and that can still read, the oldest first.
    pub(crate) fn overtaken(&self, kept_from: i64, compacted: i64) -> Vec<Need> {
        let pins = self.0.lock();
        let needs = pins.keys().skip_while(|it| it.replaced_after < kept_from);
        let needs = needs.take_while(|it| it.replaced_after < compacted);
        needs.cloned().collect()
    }
}

/// Keeps the versions of a [`Need`] until it is dropped.
#[derive(Debug)]
pub(crate) struct Pin {
    pins: Arc<Pins>,
    need: Need,
}

impl Pin {
    /// Returns the state and the data that have these versions: the current ones, or those before an installed snapshot.
    pub(crate) fn locate<'a>(
        &self,
        state: &'a State,
        backend: &'a Backend,
    ) -> Result<(&'a State, &'a Backend), Error> {
        let (state, backend) = match &state.retired {
            Some(old) if self.need.replaced_after < old.until => (&old.state, &old.backend),
            _ => (state, backend),
        };
        self.check(state).map(|()| (state, backend))
    }

    /// Checks that `state` has these versions. The member may have needed their space.
    pub(crate) fn check(&self, state: &State) -> Result<(), Error> {
        match self.need.replaced_after < state.kept_from {
            true => Err(Error::Compacted),
            false => Ok(()),
        }
    }

    /// Returns a pin of the same versions of fewer keys. `first` and `last` must be in the range of this pin.
    pub(crate) fn narrowed(&self, first: &[u8], last: &[u8]) -> Pin {
        self.pins.add(Need {
            keys: (Bytes::copy_from_slice(first), end_after(last)),
            ..self.need
        })
    }
}

impl PartialEq for Pin {
    fn eq(&self, other: &Self) -> bool {
        self.need == other.need
    }
}

impl Drop for Pin {
    fn drop(&mut self) {
        let mut pins = self.pins.0.lock();
        if let Some(readers) = pins.get_mut(&self.need) {
            *readers -= 1;
            if *readers == 0 {
                pins.remove(&self.need);
            }
        }
    }
}
