//! The values of a watcher's events, which are read while the events are sent, so that a slow client does not keep them in memory.

use std::sync::Arc;

use crate::error::Error;
use crate::events::{EventRef, Events, Put};
use crate::need::Need;
use crate::pairs::{Entry, Page};
use crate::pin::Pin;
use crate::store::Store;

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
    pub fn detach_values(&self, events: &Events) -> Result<(Events, EventValues<'_>), Error> {
        let need = Need::of_events(events.iter());
        let values = EventValues {
            store: self,
            pin: self.pins.pin(&self.state.read(), need)?.into(),
        };
        let mut copies = Events::default();
        for event in events.iter() {
            match (values.find(event)?, event.put) {
                (Some(_), Some(put)) => copies.push_put(Put::new(event.key, &[], put.numbers)),
                _ => copies.push(event.to_event()),
            }
        }
        Ok((copies, values))
    }
}

impl EventValues<'_> {
    /// The length of what [`EventValues::page`] selects; `None` if the event is complete without it.
    ///
    /// # Errors
    /// [`Error::Compacted`] if the member has ended this reader.
    pub fn length(&self, event: EventRef<'_>) -> Result<Option<usize>, Error> {
        Ok(self.find(event)?.map(|(_, version)| version.stored_bytes()))
    }

    /// Selects the pair of an event.
    ///
    /// # Errors
    /// As for [`EventValues::length`].
    pub fn page(&self, event: EventRef<'_>) -> Result<Page, Error> {
        Ok(Page::of(&self.pin, Vec::from_iter(self.find(event)?)))
    }

    /// A put that its own transaction has replaced is not found.
    fn find(&self, event: EventRef<'_>) -> Result<Option<Entry>, Error> {
        let Some([_, revision, number, _]) = event.put.map(|put| put.numbers) else {
            return Ok(None);
        };
        let state = self.store.state.read();
        let (state, _) = self.pin.locate(&state, &self.store.backend)?;
        let version = state.index.version_at(event.key, revision);
        let own = version.filter(|it| (it.main, it.version) == (revision, number));
        Ok(own.map(|version| (event.key.into(), *version)))
    }
}
