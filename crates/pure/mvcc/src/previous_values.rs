//! The previous values of a watcher's events, which are measured first and read while the events are sent.

use std::sync::Arc;

use bytes::Bytes;
use ferrite_proto::mvccpb::KeyValue;

use crate::error::Error;
use crate::events::EventRef;
use crate::need::Need;
use crate::pairs::{Entry, Page};
use crate::pin::Pin;
use crate::range::RangeOptions;
use crate::store::Store;

/// Looks up the pair that each event has replaced. A compaction does not change the results while this value exists.
pub struct PreviousValues<'a> {
    store: &'a Store,
    pin: Arc<Pin>,
    /// The oldest revision that can be read. An event of this revision or an older one has no previous value.
    oldest: i64,
}

impl Store {
    /// Returns the pair of an event's key at the revision before the event.
    ///
    /// # Errors
    /// As for [`Store::range`].
    pub fn previous_value(&self, event: EventRef<'_>) -> Result<Option<KeyValue>, Error> {
        let (key, at) = (event.key, event.revision - 1);
        match event.put.and_then(|put| put.replaces) {
            Some(revision) => self.get_known(key, revision, at).map(Some),
            None => self.get(key, at),
        }
    }

    /// Reads keys, each at its revision, so that the caches have them. Ends after `bytes_max`, or at a pair that is unreadable.
    pub fn load_values<'k>(&self, keys: impl Iterator<Item = &'k (Bytes, i64)>, bytes_max: usize) {
        let mut bytes = 0;
        for (key, revision) in keys {
            let options = RangeOptions {
                revision: *revision,
                ..RangeOptions::default()
            };
            match self.range_uncounted(key, &[], options) {
                Ok(found) => bytes += found.kvs.first().map_or(0, |it| it.value.len()),
                Err(Error::Damaged(_)) => return,
                Err(_) => {}
            }
            if bytes >= bytes_max {
                return;
            }
        }
    }

    /// Pins the previous values of these events, which are in the order of their revisions, except those that are compacted.
    ///
    /// # Errors
    /// The values cannot be pinned.
    pub fn previous_values<'e>(
        &self,
        events: impl Iterator<Item = EventRef<'e>> + Clone,
    ) -> Result<PreviousValues<'_>, Error> {
        let written = Need::of_events(events);
        let state = self.state.read();
        let oldest = (written.replaced_after - 1).max(state.compacted);
        let need = Need {
            replaced_after: oldest,
            replaced_by: written.written_by,
            ..written
        };
        Ok(PreviousValues {
            store: self,
            pin: self.pins.pin(&state, need)?.into(),
            oldest,
        })
    }
}

impl PreviousValues<'_> {
    /// The length of what [`PreviousValues::page`] selects.
    ///
    /// # Errors
    /// As for [`PreviousValues::page`].
    pub fn length(&self, event: EventRef<'_>) -> Result<Option<usize>, Error> {
        Ok(self.find(event)?.map(|(_, version)| version.stored_bytes()))
    }

    /// Selects the previous pair of an event.
    ///
    /// # Errors
    /// [`Error::Compacted`] if the member has ended this reader.
    pub fn page(&self, event: EventRef<'_>) -> Result<Page, Error> {
        self.store.counters.ranges.inc();
        Ok(Page::of(&self.pin, Vec::from_iter(self.find(event)?)))
    }

    fn find(&self, event: EventRef<'_>) -> Result<Option<Entry>, Error> {
        let (key, revision) = (event.key, event.revision - 1);
        if event.creates_key() || revision < self.oldest {
            return Ok(None);
        }
        let state = self.store.state.read();
        let (state, _) = self.pin.locate(&state, &self.store.backend)?;
        let version = state.index.version_at(key, revision);
        let live = version.filter(|version| !version.tombstone);
        Ok(live.map(|version| (key.into(), *version)))
    }
}
