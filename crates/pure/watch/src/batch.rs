//! Batches of events, shared by all watchers that receive them.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use ferrite_mvcc::kv::INLINE_BYTES;
use ferrite_mvcc::{Event, EventKind};
use ferrite_proto::mvccpb::{self, KeyValue};

/// Looks up the previous value of an event.
pub type PrevKvLookup<'a, E> = dyn Fn(&Event) -> Result<Option<KeyValue>, E> + 'a;

/// Approximate size of a sent event besides its key and value, in bytes.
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
    /// Memory of the events in bytes.
    event_memory: usize,
    /// The part of it that the values take.
    value_bytes: usize,
    /// Set if several watchers want the previous values.
    previous: Option<PreviousCache>,
    /// Number of queued deliveries of this batch. It changes only under the lock of the registry.
    pub(crate) queued: AtomicUsize,
}

/// The previous values that watchers have looked up.
#[derive(Debug)]
struct PreviousCache {
    cells: Box<[OnceLock<Option<KeyValue>>]>,
    /// Bytes of keys and values that it can still take.
    free_bytes: AtomicUsize,
}

/// The events of a batch that match one watcher.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Selection {
    /// All of them.
    All,
    /// The events at these positions, in ascending order.
    Indexes(Vec<u32>),
}

impl Selection {
    /// Selects these positions of a batch with `events` events.
    pub(crate) fn of(mut indexes: Vec<u32>, events: usize) -> Self {
        if indexes.len() == events {
            return Selection::All;
        }
        indexes.shrink_to_fit();
        Selection::Indexes(indexes)
    }

    /// The memory of the positions in bytes.
    pub(crate) fn memory(&self) -> usize {
        match self {
            Selection::All => 0,
            Selection::Indexes(indexes) => size_of_val(&indexes[..]),
        }
    }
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
        if taken.is_ok() {
            // A slice of the stored pair would keep its whole page in memory.
            self.cells[index].get_or_init(|| {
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
    pub fn new(events: Vec<Event>, prev_kv_watchers: usize) -> Self {
        let unused = (events.capacity() - events.len()) * size_of::<Event>();
        let event_memory = events.iter().map(Event::memory).sum::<usize>() + unused;
        let previous = (prev_kv_watchers > 1).then(|| PreviousCache {
            cells: events.iter().map(|_| OnceLock::new()).collect(),
            free_bytes: AtomicUsize::new(cache_bytes(event_memory)),
        });
        Batch {
            value_bytes: events.iter().map(|event| event.kv.value.len()).sum(),
            events,
            event_memory,
            previous,
            queued: AtomicUsize::new(0),
        }
    }

    /// The memory of all events in bytes. A delivery keeps them alive, however few it selects.
    pub(crate) fn event_memory(&self) -> usize {
        self.event_memory
    }

    /// The most memory that the batch takes with its previous values, in bytes.
    pub fn memory(&self) -> usize {
        let previous = self.previous.as_ref().map_or(0, |cache| {
            size_of_val(&*cache.cells) + cache_bytes(self.event_memory)
        });
        size_of::<Batch>() + self.event_memory + previous
    }

    /// The memory of a copy without the values, in bytes; `None` if such a copy would save little.
    pub fn detached_memory(&self) -> Option<usize> {
        let rest = size_of::<Batch>() + self.event_memory - self.value_bytes;
        // The store does not find a put that its own transaction has replaced.
        let mut seen = std::collections::BTreeSet::new();
        let mut changes = self
            .events
            .iter()
            .map(|it| (it.kv.mod_revision, &it.kv.key[..]));
        let saves = self.memory() > INLINE_BYTES && rest < self.value_bytes;
        (saves && changes.all(|change| seen.insert(change))).then_some(rest)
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

    /// Approximate size of the selected events in bytes.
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
        let mut events = Vec::with_capacity(self.select(selection).count());
        let mut bytes = 0;
        for (index, event) in self.select(selection) {
            let mut sent = mvccpb::Event::from(event.clone());
            if !event.creates_key() {
                let known = self.previous.as_ref().and_then(|it| it.cells[index].get());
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
