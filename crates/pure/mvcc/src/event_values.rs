//! The values of a watcher's events, which are read while the events are sent, so that a slow client does not keep them in memory.

use std::sync::Arc;

use bytes::Bytes;
use ferrite_proto::mvccpb::KeyValue;

use crate::error::Error;
use crate::need::Need;
use crate::pairs::{Entry, Page};
use crate::pin::Pin;
use crate::store::Store;
use crate::write::{Event, EventKind};

/// Looks up the pair that each event has written. A compaction does not change the results while this value exists.
pub struct EventValues<'a> {
    store: &'a Store,
    pin: Arc<Pin>,
}

impl Store {
    /// Pins the values of these events, which are in the order of their revisions. Returns copies of the events without them.
    ///
    /// # Errors
    /// [`Error::Compacted`].
    pub fn detach_values(&self, events: &[Event]) -> Result<(Vec<Event>, EventValues<'_>), Error> {
        let need = Need::of_pairs(events.iter().map(|event| &event.kv));
        let values = EventValues {
            store: self,
            pin: self.pins.pin(&self.state.read(), need)?.into(),
        };
        let mut copies = Vec::with_capacity(events.len());
        for Event { kind, kv, .. } in events {
            // A key may be a slice of its stored pair.
            let (key, value) = (Bytes::copy_from_slice(&kv.key), Bytes::new());
            let mut copy = Event::new(*kind, KeyValue { key, value, ..*kv });
            if values.find(&copy)?.is_none() {
                copy.kv.value = kv.value.clone();
            }
            copies.push(copy);
        }
        Ok((copies, values))
    }
}

impl EventValues<'_> {
    /// The length of what [`EventValues::page`] selects; `None` if the event is complete without it.
    ///
    /// # Errors
    /// [`Error::Compacted`] if the member has ended this reader.
    pub fn length(&self, event: &Event) -> Result<Option<usize>, Error> {
        Ok(self.find(event)?.map(|(_, version)| version.stored_bytes()))
    }

    /// Selects the pair of an event.
    ///
    /// # Errors
    /// As for [`EventValues::length`].
    pub fn page(&self, event: &Event) -> Result<Page, Error> {
        Ok(Page::of(&self.pin, Vec::from_iter(self.find(event)?)))
    }

    /// A put that its own transaction has replaced is not found.
    fn find(&self, event: &Event) -> Result<Option<Entry>, Error> {
        let (kv, state) = (&event.kv, self.store.state.read());
        let (state, _) = self.pin.locate(&state, &self.store.backend)?;
        let version = state.index.version_at(&kv.key, kv.mod_revision);
        let own = version.filter(|it| {
            event.kind == EventKind::Put && (it.main, it.version) == (kv.mod_revision, kv.version)
        });
        Ok(own.map(|version| (kv.key[..].into(), *version)))
    }
}
