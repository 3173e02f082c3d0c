//! Changes as watchers receive them.
//!
//! One request can delete any number of keys. So a list of events stores a deletion as its key alone, and shares that key with the index.
//! A put is kept as the database stores it, which is also how a watcher receives it.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use ferrite_proto::mvccpb::{self, KeyValue};

use crate::changes::Deletions;
use crate::error::Error;
use crate::indexed_fields::IndexedFields;
use crate::pair_encoding::{put_pair, stored_length};
use crate::schema::{BucketKey, Revision};

/// Most keys in one [`Deletions`]. A longer list would be copied each time that it grows.
const DELETIONS_MAX: usize = 1024;

/// The type of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventKind {
    /// A key was created or updated.
    Put,
    /// A key was deleted.
    Delete,
}

/// A change.
#[derive(Clone, Debug, PartialEq)]
pub struct Event {
    /// The type of the change.
    pub kind: EventKind,
    /// The new key-value pair; after a deletion, only the key and `mod_revision`.
    pub kv: KeyValue,
}

impl Event {
    /// Creates an event.
    pub fn new(kind: EventKind, kv: KeyValue) -> Event {
        Event { kind, kv }
    }
}

impl From<Event> for mvccpb::Event {
    fn from(event: Event) -> Self {
        let kind = match event.kind {
            EventKind::Put => mvccpb::event::EventType::Put,
            EventKind::Delete => mvccpb::event::EventType::Delete,
        };
        Self {
            r#type: kind as i32,
            kv: Some(event.kv),
            prev_kv: None,
        }
    }
}

/// The change of a put.
#[derive(Clone, Debug)]
pub(crate) struct Put {
    /// The encoded pair. Its bytes do not belong to the request's buffer.
    pub(crate) stored: Bytes,
    /// The places of the key and the value in `stored`.
    key: Range<usize>,
    value: Range<usize>,
    /// The create revision, the revision of the change, the version and the lease.
    pub(crate) numbers: [i64; 4],
    /// The revision of the previous value, if the writer has seen it. It saves a search in the index.
    pub(crate) replaces: Option<Revision>,
}

impl Put {
    /// Encodes a pair.
    pub(crate) fn new(key: &[u8], value: &[u8], numbers: [i64; 4]) -> Put {
        let mut stored = Vec::with_capacity(stored_length(key, value, numbers));
        let [key_end, value_end] = put_pair(key, value, numbers, &mut stored);
        Put {
            stored: stored.into(),
            key: key_end - key.len()..key_end,
            value: value_end - value.len()..value_end,
            numbers,
            replaces: None,
        }
    }

    fn revision(&self) -> i64 {
        self.numbers[1]
    }
}

/// An event in a list of [`Events`].
#[derive(Clone, Copy, Debug)]
pub struct EventRef<'a> {
    /// The key that has changed.
    pub key: &'a [u8],
    /// The main revision of the change.
    pub revision: i64,
    /// `None` for a deletion.
    pub(crate) put: Option<&'a Put>,
}

impl<'a> EventRef<'a> {
    /// The type of the change.
    pub fn kind(self) -> EventKind {
        self.put.map_or(EventKind::Delete, |_| EventKind::Put)
    }

    /// The length of the new value; 0 for a deletion.
    pub fn value_length(self) -> usize {
        self.put.map_or(0, |put| put.value.len())
    }

    /// The encoded pair of a put.
    pub fn stored(self) -> Option<&'a [u8]> {
        self.put.map(|put| &put.stored[..])
    }

    /// The length of the encoded pair in bytes.
    pub fn pair_length(self) -> usize {
        let of_deletion = || stored_length(self.key, &[], [0, self.revision, 0, 0]);
        self.stored().map_or_else(of_deletion, <[u8]>::len)
    }

    /// Appends the encoded pair.
    pub fn put_pair(self, out: &mut Vec<u8>) {
        match self.stored() {
            Some(stored) => out.extend_from_slice(stored),
            None => _ = put_pair(self.key, &[], [0, self.revision, 0, 0], out),
        }
    }

    /// Whether the event is the first put of its key, so that it has no previous value.
    pub fn creates_key(self) -> bool {
        self.put.is_some_and(|put| put.numbers[0] == self.revision)
    }

    /// Returns an event that does not borrow from the list.
    pub fn to_event(self) -> Event {
        let Some(put) = self.put else {
            let kv = KeyValue {
                key: Bytes::copy_from_slice(self.key),
                mod_revision: self.revision,
                ..KeyValue::default()
            };
            return Event::new(EventKind::Delete, kv);
        };
        let [create_revision, mod_revision, version, lease] = put.numbers;
        let kv = KeyValue {
            key: put.stored.slice(put.key.clone()),
            create_revision,
            mod_revision,
            version,
            value: put.stored.slice(put.value.clone()),
            lease,
        };
        Event::new(EventKind::Put, kv)
    }
}

#[derive(Clone, Debug)]
enum Part {
    Put(Put),
    Deletions(Arc<Deletions>),
}

/// A list of events.
#[derive(Clone, Debug, Default)]
pub struct Events {
    /// Each part has the position of its first event.
    parts: Vec<(usize, Part)>,
    len: usize,
    /// The memory of the keys and values, in bytes.
    held_bytes: usize,
}

impl Events {
    /// Number of events.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether there is no event.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The memory that the list keeps alive, in bytes.
    pub fn memory(&self) -> usize {
        self.parts.capacity() * size_of::<(usize, Part)>() + self.held_bytes
    }

    /// Appends an event.
    pub fn push(&mut self, Event { kind, kv }: Event) {
        let numbers = [kv.create_revision, kv.mod_revision, kv.version, kv.lease];
        match kind {
            EventKind::Put => self.push_put(Put::new(&kv.key, &kv.value, numbers)),
            EventKind::Delete => self.push_deletion(kv.key[..].into(), kv.mod_revision),
        }
    }

    /// Appends the event that a record of the key bucket stands for, if its key `is_wanted`. `own` returns the same bytes as `stored`.
    ///
    /// # Errors
    /// The record is invalid.
    pub(crate) fn push_record(
        &mut self,
        (at, stored): (BucketKey, &[u8]),
        is_wanted: impl FnOnce(&[u8]) -> bool,
        own: impl FnOnce() -> Bytes,
    ) -> Result<(), Error> {
        let Revision { main, sub } = at.revision;
        let fields = IndexedFields::decode(stored).map_err(|error| {
            Error::Damaged(format!("revision {main}.{sub} holds no key-value: {error}"))
        })?;
        if !is_wanted(fields.key) {
            return Ok(());
        }
        if at.tombstone {
            self.push_deletion(fields.key.into(), main);
            return Ok(());
        }
        // An absent field is not a part of `stored`.
        let place = |field: &[u8]| match field.first().and_then(|it| stored.element_offset(it)) {
            Some(start) => start..start + field.len(),
            None => 0..0,
        };
        self.push_put(Put {
            key: place(fields.key),
            value: place(fields.value),
            numbers: [fields.create_revision, main, fields.version, fields.lease],
            stored: own(),
            replaces: None,
        });
        Ok(())
    }

    pub(crate) fn push_put(&mut self, put: Put) {
        /// The reference count of a buffer.
        const BUFFER_OVERHEAD: usize = 32;
        self.held_bytes += put.stored.len() + BUFFER_OVERHEAD;
        self.parts.push((self.len, Part::Put(put)));
        self.len += 1;
    }

    pub(crate) fn push_deletion(&mut self, key: Arc<[u8]>, revision: i64) {
        // The key has a pointer and two reference counts.
        self.held_bytes += key.len() + 2 * size_of::<Arc<[u8]>>();
        match self.parts.last_mut() {
            Some((_, Part::Deletions(last)))
                if last.revision == revision && last.keys.len() < DELETIONS_MAX =>
            {
                Arc::make_mut(last).keys.push(key);
            }
            _ => {
                let keys = vec![key];
                let part = Part::Deletions(Arc::new(Deletions { revision, keys }));
                self.held_bytes += size_of::<Deletions>();
                self.parts.push((self.len, part));
            }
        }
        self.len += 1;
    }

    /// Returns the deletions, each list with the position of its first event.
    pub(crate) fn deletions(&self) -> impl Iterator<Item = (usize, &Arc<Deletions>)> {
        self.parts.iter().filter_map(|(first, part)| match part {
            Part::Put(_) => None,
            Part::Deletions(deletions) => Some((*first, deletions)),
        })
    }

    /// Returns all events in order.
    pub fn iter(&self) -> EventIter<'_> {
        self.range(0..self.len)
    }

    /// Returns the events at these positions.
    pub fn range(&self, positions: Range<usize>) -> EventIter<'_> {
        let begun = (self.parts).partition_point(|(first, _)| *first <= positions.start);
        EventIter {
            parts: &self.parts[begun.saturating_sub(1)..],
            positions: positions.start..positions.end.min(self.len),
        }
    }

    /// Returns the position of the first event of this revision or a later one, if the events are in the order of their revisions.
    pub fn position_of(&self, revision: i64) -> usize {
        let earlier = self.parts.partition_point(|(_, part)| match part {
            Part::Put(put) => put.revision() < revision,
            Part::Deletions(deletions) => deletions.revision < revision,
        });
        (self.parts.get(earlier)).map_or(self.len, |(first, _)| *first)
    }

    /// Returns the last event.
    pub fn last(&self) -> Option<EventRef<'_>> {
        let parts = std::slice::from_ref(self.parts.last()?);
        let positions = self.len - 1..self.len;
        EventIter { parts, positions }.next()
    }
}

impl PartialEq for Events {
    fn eq(&self, other: &Events) -> bool {
        let [mine, others] = [self, other].map(|it| it.iter().map(EventRef::to_event));
        mine.eq(others)
    }
}

impl FromIterator<Event> for Events {
    fn from_iter<I: IntoIterator<Item = Event>>(events: I) -> Self {
        let mut list = Events::default();
        events.into_iter().for_each(|event| list.push(event));
        list
    }
}

/// Iterates over a list of [`Events`].
#[derive(Clone, Debug)]
pub struct EventIter<'a> {
    /// The first part has the next event.
    parts: &'a [(usize, Part)],
    positions: Range<usize>,
}

impl<'a> Iterator for EventIter<'a> {
    type Item = EventRef<'a>;

    fn next(&mut self) -> Option<EventRef<'a>> {
        let position = self.positions.next()?;
        let ((first, part), later) = self.parts.split_first()?;
        if later.first().is_some_and(|(next, _)| *next == position + 1) {
            self.parts = later;
        }
        Some(match part {
            Part::Put(put) => EventRef {
                key: &put.stored[put.key.clone()],
                revision: put.revision(),
                put: Some(put),
            },
            Part::Deletions(deletions) => EventRef {
                key: deletions.keys.get(position - first)?,
                revision: deletions.revision,
                put: None,
            },
        })
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.positions.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;

    #[test]
    fn any_part_of_a_list_has_the_events_that_were_added() {
        let mut next = crate::seeded_numbers(3);
        let mut model = Vec::new();
        for revision in 1..40 {
            let count = [1, 2, 3 * DELETIONS_MAX][next() as usize % 3];
            model.extend((0..count).map(|number| {
                let kv = KeyValue {
                    key: number.to_string().into(),
                    mod_revision: revision,
                    ..KeyValue::default()
                };
                let is_put = next().is_multiple_of(count as u64 + 1);
                Event::new([EventKind::Delete, EventKind::Put][usize::from(is_put)], kv)
            }));
        }
        let events = Events::from_iter(model.clone());
        assert_eq!(events.last().map(EventRef::to_event).as_ref(), model.last());
        for _ in 0..50 {
            let from = next() as usize % model.len();
            let to = model.len().min(from + next() as usize % 3000);
            let found = events.range(from..to).map(EventRef::to_event);
            assert!(found.eq(model[from..to].iter().cloned()));
        }
        for revision in 0..42 {
            let expected = model.partition_point(|it| it.kv.mod_revision < revision);
            assert_eq!(events.position_of(revision), expected);
        }
        for (event, expected) in events.iter().zip(&model) {
            let mut pair = Vec::new();
            event.put_pair(&mut pair);
            assert_eq!(pair.len(), event.pair_length());
            assert_eq!(pair, expected.kv.encode_to_vec());
        }
    }
}
