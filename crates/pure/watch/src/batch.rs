//! Batches of events, shared by all watchers that receive them.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use ferrite_mvcc::kv::INLINE_BYTES;
use ferrite_mvcc::{EventKind, EventRef, Events};
use ferrite_proto::mvccpb::{self, KeyValue};

use crate::selection::Selection;

/// Looks up the previous value of an event.
pub type PrevKvLookup<'a, E> = dyn Fn(EventRef<'_>) -> Result<Option<KeyValue>, E> + 'a;

/// Approximate size of a sent event besides its key and value, in bytes.
const EVENT_OVERHEAD: usize = 64;

/// Most events of a batch whose previous values are kept. The values of further ones would hardly fit.
const CACHED_EVENTS_MAX: usize = INLINE_BYTES / EVENT_OVERHEAD;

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
    events: Events,
    /// The part of their memory that the values take.
    value_bytes: usize,
    /// Set if several watchers want the previous values.
    previous: Option<PreviousCache>,
    /// Number of queued deliveries of this batch. It changes only under the lock of the registry.
    pub(crate) queued: AtomicUsize,
}

/// The previous values that watchers have looked up.
#[derive(Debug)]
struct PreviousCache {
    /// One for each of the first events.
    cells: Box<[OnceLock<Option<KeyValue>>]>,
    /// Bytes of keys and values that it can still take.
    free_bytes: AtomicUsize,
}

/// Bytes of previous values that a batch keeps. A value is usually about as large as the one that replaces it.
fn cache_bytes(event_memory: usize) -> usize {
    event_memory.saturating_mul(2).min(INLINE_BYTES)
}

fn length_of(pair: Option<&KeyValue>) -> usize {
    pair.map_or(0, |pair| pair.key.len() + pair.value.len())
}

impl PreviousCache {
    /// Keeps the previous value of the event at `index`, if it fits.
    fn offer(&self, index: usize, pair: Option<&KeyValue>) {
        let take = |free: usize| free.checked_sub(length_of(pair));
        let taken = (self.free_bytes).try_update(Ordering::Relaxed, Ordering::Relaxed, take);
        if let (Ok(_), Some(cell)) = (taken, self.cells.get(index)) {
            // A slice of the stored pair would keep its whole page in memory.
            cell.get_or_init(|| {
                pair.map(|pair| KeyValue {
                    key: Bytes::copy_from_slice(&pair.key),
                    value: Bytes::copy_from_slice(&pair.value),
                    ..*pair
                })
            });
        }
    }
}

impl Batch {
    /// Creates a batch from events in order, for this number of watchers that want previous values.
    pub fn new(events: Events, prev_kv_watchers: usize) -> Self {
        let cached = events.iter().take(CACHED_EVENTS_MAX);
        let previous = (prev_kv_watchers > 1).then(|| PreviousCache {
            cells: cached.map(|_| OnceLock::new()).collect(),
            free_bytes: AtomicUsize::new(cache_bytes(events.memory())),
        });
        Batch {
            value_bytes: events.iter().map(EventRef::value_length).sum(),
            events,
            previous,
            queued: AtomicUsize::new(0),
        }
    }

    /// The memory of all events in bytes. A delivery keeps them alive, however few it selects.
    pub(crate) fn event_memory(&self) -> usize {
        self.events.memory()
    }

    /// The most memory that the batch takes with its previous values, in bytes.
    pub fn memory(&self) -> usize {
        let previous = self.previous.as_ref().map_or(0, |cache| {
            size_of_val(&*cache.cells) + cache_bytes(self.events.memory())
        });
        size_of::<Batch>() + self.events.memory() + previous
    }

    /// The memory of a copy without the values, in bytes; `None` if such a copy would save little.
    pub fn detached_memory(&self) -> Option<usize> {
        let rest = size_of::<Batch>() + self.events.memory() - self.value_bytes;
        // The store does not find a put that its own transaction has replaced.
        let mut seen = std::collections::BTreeSet::new();
        let mut changes = self.events.iter().map(|it| (it.revision, it.key));
        let saves = self.memory() > INLINE_BYTES && rest < self.value_bytes;
        (saves && changes.all(|change| seen.insert(change))).then_some(rest)
    }

    /// The events.
    pub fn events(&self) -> &Events {
        &self.events
    }

    /// Number of selected events.
    pub fn count(&self, selection: &Selection) -> usize {
        selection.spans(self.events.len()).map(|it| it.len()).sum()
    }

    /// The selected events.
    pub fn selected_events<'a>(
        &'a self,
        selection: &'a Selection,
    ) -> impl Iterator<Item = EventRef<'a>> + Clone + Send {
        (selection.spans(self.events.len())).flat_map(|span| self.events.range(span))
    }

    /// Approximate size of the selected events in bytes.
    pub fn bytes(&self, selection: &Selection) -> usize {
        self.selected_events(selection)
            .map(|event| event.key.len() + event.value_length() + EVENT_OVERHEAD)
            .sum()
    }

    /// Converts the selected events to protobuf, without previous values.
    pub fn to_proto(&self, selection: &Selection) -> Vec<mvccpb::Event> {
        let mut events = Vec::with_capacity(self.count(selection));
        let selected = self.selected_events(selection);
        events.extend(selected.map(|event| mvccpb::Event::from(event.to_event())));
        events
    }

    /// Converts the selected events to protobuf, with the previous value of each. Returns `None` if these values take more than
    /// `bytes_max`. The results of `find` are kept for other watchers while they fit.
    ///
    /// # Errors
    /// The error of `find`. An unreadable value must not look like a missing one.
    pub fn to_proto_with_previous<E>(
        &self,
        selection: &Selection,
        find: &PrevKvLookup<'_, E>,
        bytes_max: usize,
    ) -> Result<Option<Vec<mvccpb::Event>>, E> {
        let mut events = Vec::with_capacity(self.count(selection));
        let mut bytes = 0;
        let positions = selection.spans(self.events.len()).flatten();
        for (index, event) in positions.zip(self.selected_events(selection)) {
            let mut sent = mvccpb::Event::from(event.to_event());
            if !event.creates_key() {
                let known = (self.previous.as_ref()).and_then(|it| it.cells.get(index)?.get());
                sent.prev_kv = match known {
                    Some(known) => known.clone(),
                    None => find(event)?,
                };
                if let (Some(cache), None) = (&self.previous, known) {
                    cache.offer(index, sent.prev_kv.as_ref());
                }
                bytes += length_of(sent.prev_kv.as_ref());
                if bytes > bytes_max {
                    return Ok(None);
                }
            }
            events.push(sent);
        }
        Ok(Some(events))
    }
}
