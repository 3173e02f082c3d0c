//! Batches of events, shared by all watchers that receive them.

use std::sync::OnceLock;

use ferrite_mvcc::{Event, EventKind};
use ferrite_proto::mvccpb::{self, KeyValue};

/// Looks up the value of a key at a revision.
pub type PrevKvLookup<'a, E> = dyn Fn(&[u8], i64) -> Result<Option<KeyValue>, E> + 'a;

/// Approximate memory of an event besides its key and value, in bytes.
const EVENT_OVERHEAD: usize = 64;

/// The kinds of events that a watcher excludes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Filters {
    /// Exclude puts.
    pub no_put: bool,
    /// Exclude deletions.
    pub no_delete: bool,
}

impl Filters {
    /// Converts the filters of a request. Unknown values are ignored.
    pub fn from_request(numbers: &[i32]) -> Self {
        Filters {
            no_put: numbers.contains(&0),
            no_delete: numbers.contains(&1),
        }
    }

    /// Whether events of this kind pass the filters.
    pub fn pass(self, kind: EventKind) -> bool {
        match kind {
            EventKind::Put => !self.no_put,
            EventKind::Delete => !self.no_delete,
        }
    }
}

/// Events in order. A live batch holds one revision; a batch from history can hold many.
#[derive(Debug)]
pub struct Batch {
    events: Vec<Event>,
    /// The previous value of each event, once a watcher has requested it.
    previous: OnceLock<Box<[OnceLock<Option<KeyValue>>]>>,
}

/// The events of a batch that match one watcher.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Selection {
    /// All of them.
    All,
    /// The events at these positions, in ascending order.
    Indexes(Vec<u32>),
}

impl Batch {
    /// Creates a batch from events in order.
    pub fn new(events: Vec<Event>) -> Self {
        Batch {
            events,
            previous: OnceLock::new(),
        }
    }

    /// The events.
    pub fn events(&self) -> &[Event] {
        &self.events
    }

    /// The selected events with their positions.
    pub fn select<'a>(
        &'a self,
        selection: &'a Selection,
    ) -> impl Iterator<Item = (usize, &'a Event)> + Clone {
        let (all, indexes): (&[Event], &[u32]) = match selection {
            Selection::All => (&self.events, &[]),
            Selection::Indexes(indexes) => (&[], indexes),
        };
        all.iter().enumerate().chain(
            indexes
                .iter()
                .filter_map(|index| Some((*index as usize, self.events.get(*index as usize)?))),
        )
    }

    /// The selected events.
    pub fn selected_events<'a>(
        &'a self,
        selection: &'a Selection,
    ) -> impl Iterator<Item = &'a Event> + Clone + Send {
        self.select(selection).map(|(_, event)| event)
    }

    /// Approximate memory of the selected events in bytes.
    pub fn bytes(&self, selection: &Selection) -> usize {
        self.select(selection)
            .map(|(_, event)| event.kv.key.len() + event.kv.value.len() + EVENT_OVERHEAD)
            .sum()
    }

    /// Converts the selected events to protobuf, without previous values.
    pub fn to_proto(&self, selection: &Selection) -> Vec<mvccpb::Event> {
        self.select(selection)
            .map(|(_, event)| mvccpb::Event::from(event.clone()))
            .collect()
    }

    /// Converts the selected events to protobuf, with the previous value of each. Returns `None` if these values take more than
    /// `bytes_max`. `find` returns a key's value at a revision. The results are kept for all watchers.
    ///
    /// # Errors
    /// The error of `find`. An unreadable value must not look like a missing one.
    pub fn to_proto_with_previous<E>(
        &self,
        selection: &Selection,
        find: &PrevKvLookup<'_, E>,
        bytes_max: usize,
    ) -> Result<Option<Vec<mvccpb::Event>>, E> {
        let (mut events, mut bytes) = (Vec::new(), 0);
        for (index, event) in self.select(selection) {
            let mut sent = mvccpb::Event::from(event.clone());
            if !event.creates_key() {
                let cells = || self.events.iter().map(|_| OnceLock::new()).collect();
                let cell = &self.previous.get_or_init(cells)[index];
                let previous = match cell.get() {
                    Some(known) => known.clone(),
                    None => find(&event.kv.key, event.kv.mod_revision - 1)?,
                };
                bytes += previous
                    .as_ref()
                    .map_or(0, |kv| kv.key.len() + kv.value.len());
                if bytes > bytes_max {
                    return Ok(None);
                }
                sent.prev_kv = cell.get_or_init(|| previous).clone();
            }
            events.push(sent);
        }
        Ok(Some(events))
    }
}
