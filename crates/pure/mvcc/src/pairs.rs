//! The key-value pairs of a long response, which are read while the response is sent.
//!
//! The index knows the length of each stored pair, so the size of the response is known before any value is read. A stored pair
//! is an encoded `KeyValue`, and goes into the response as it is.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use ferrite_proto::mvccpb::KeyValue;
use prost::Message as _;

use crate::error::Error;
use crate::index::Resume;
use crate::indexed_fields::IndexedFields;
use crate::key_range::KeyRange;
use crate::kv::Selection;
use crate::pin::Pin;
use crate::range::{decode, missing, without_value};
use crate::schema::{Bucket, Revision};
use crate::state::SLICE_KEYS;
use crate::store::Store;
use crate::version::Version;

/// Most pairs in a page. Reading them takes about a millisecond if they lie all over the database file.
const PAGE_KEYS: usize = 256;
/// Size in bytes at which a decoded page ends.
const PAGE_BYTES: usize = 64 << 10;

/// A key and one of its versions.
pub(crate) type Entry = (Arc<[u8]>, Version);

/// Bounds for the revisions of the pairs, as the lowest and the highest allowed; 0 means no bound.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct RevisionFilter {
    pub(crate) modified: (i64, i64),
    pub(crate) created: (i64, i64),
}

impl RevisionFilter {
    pub(crate) fn passes(self, modified: i64, created: i64) -> bool {
        let within = |at, (min, max)| (min == 0 || at >= min) && (max == 0 || at <= max);
        within(modified, self.modified) && within(created, self.created)
    }
}

/// A position in the keys of a range at a revision.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Walk {
    pub(crate) key: Bytes,
    pub(crate) range_end: Bytes,
    /// The walk sees the changes before this revision.
    pub(crate) end: Revision,
    pub(crate) filter: RevisionFilter,
    pub(crate) resume: Resume,
}

impl Walk {
    /// Visits the keys of one slice of the index, until `visit` returns false. Returns whether there may be more.
    pub(crate) fn step(
        &mut self,
        store: &Store,
        pin: &Pin,
        visit: impl FnMut(&Arc<[u8]>, &Version) -> bool,
    ) -> Result<bool, Error> {
        let state = store.state.read();
        let (state, _) = pin.locate(&state, &store.backend)?;
        let span = KeyRange::new(&self.key, &self.range_end);
        self.resume = (state.index).walk(span, &self.resume, self.end, SLICE_KEYS, visit);
        Ok(self.resume.is_some())
    }
}

/// Where the remaining pairs come from.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Source {
    /// The index, in key order.
    Walk(Walk),
    /// A selection whose list is not made, so that the response does not hold the lists of all its ranges.
    Unsorted(Box<Selection>),
    /// A list, in the order of the response.
    List(VecDeque<Entry>),
}

/// Pairs that are selected but not read. They pin their versions until they are dropped.
#[derive(Debug, Clone, PartialEq)]
pub struct Pairs {
    pub(crate) pin: Arc<Pin>,
    pub(crate) source: Source,
    pub(crate) keys_only: bool,
    pub(crate) count: usize,
    pub(crate) bytes: usize,
}

/// The next pairs of a response. They can be read repeatedly, so a sender need not hold them while it waits.
#[derive(Debug, Clone)]
pub struct Page {
    pin: Arc<Pin>,
    entries: Vec<Entry>,
    encoded: Vec<Bytes>,
}

impl Page {
    pub(crate) fn of(pin: &Arc<Pin>, entries: Vec<Entry>) -> Page {
        Page {
            pin: Arc::clone(pin),
            entries,
            encoded: Vec::new(),
        }
    }

    /// The size of the pairs that [`Page::read`] takes from the store.
    pub fn stored_bytes(&self) -> usize {
        self.entries.iter().map(|it| it.1.stored_bytes()).sum()
    }

    /// Reads the pairs, each as an encoded `KeyValue`.
    ///
    /// # Errors
    /// As for [`Pairs::next_page`].
    pub fn read(&self, store: &Store) -> Result<Vec<Bytes>, Error> {
        match self.entries.is_empty() {
            true => Ok(self.encoded.clone()),
            false => read_stored(store, &self.pin, &self.entries),
        }
    }
}

/// The size of a message of this length as a field of another one: a tag of one byte, the length, and the message.
pub fn field_bytes(length: usize) -> usize {
    1 + prost::length_delimiter_len(length) + length
}

impl Pairs {
    /// Number of pairs that are not read yet.
    pub fn count(&self) -> usize {
        self.count
    }

    /// The size of all pairs in their response, in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The memory of the list of pairs, in bytes. Pairs in key order need no list.
    pub fn memory(&self) -> usize {
        match &self.source {
            Source::Walk(_) | Source::Unsorted(_) => 0,
            Source::List(entries) => entries.capacity() * size_of::<Entry>(),
        }
    }

    /// The memory in bytes that [`Pairs::sort`] takes at most; `None` if the pairs need no sort.
    pub fn sort_memory(&self) -> Option<usize> {
        match &self.source {
            Source::Unsorted(selection) => Some(selection.sort_memory()),
            _ => None,
        }
    }

    /// Makes the sorted list, if the pairs need one. That takes as long as a walk over their whole range.
    ///
    /// # Errors
    /// As for [`Pairs::next_page`].
    pub fn sort(&mut self, store: &Store) -> Result<(), Error> {
        if let Source::Unsorted(selection) = &self.source {
            self.source = selection.sorted(store)?;
        }
        Ok(())
    }

    /// Takes the next pairs, up to the one that reaches `bytes_max`. A page can be empty although [`Pairs::count`] is not zero.
    ///
    /// # Errors
    /// [`Error::Compacted`] if the member has ended this reader, or the file is damaged.
    pub fn next_page(&mut self, store: &Store, bytes_max: usize) -> Result<Page, Error> {
        self.sort(store)?;
        let keys_max = self.count.min(PAGE_KEYS);
        let (mut entries, mut bytes) = (Vec::new(), 0);
        let keys_only = self.keys_only;
        let mut add = |(key, version): Entry| {
            bytes += if keys_only {
                key.len()
            } else {
                version.stored_bytes()
            };
            entries.push((key, version));
            entries.len() < keys_max && bytes < bytes_max
        };
        match &mut self.source {
            _ if keys_max == 0 => {}
            Source::Walk(walk) => {
                let filter = walk.filter;
                let has_more = walk.step(store, &self.pin, |key, version| {
                    !filter.passes(version.main, version.created) || add((key.clone(), *version))
                })?;
                if !has_more && entries.len() < self.count {
                    return Err(Error::Damaged(
                        "a range has lost keys while it was read".into(),
                    ));
                }
            }
            Source::List(list) => while list.pop_front().is_some_and(&mut add) {},
            Source::Unsorted(_) => unreachable!("the pairs were sorted above"),
        }
        self.count -= entries.len();
        let mut page = Page::of(&self.pin, entries);
        if keys_only {
            let encode = |entry| without_value(&entry).encode_to_vec().into();
            page.encoded = page.entries.drain(..).map(encode).collect();
        }
        Ok(page)
    }

    /// Reads and decodes the next pairs; `None` after the last.
    ///
    /// # Errors
    /// As for [`Pairs::next_page`].
    pub fn next_decoded(&mut self, store: &Store) -> Result<Option<Vec<KeyValue>>, Error> {
        if self.count == 0 {
            return Ok(None);
        }
        let page = self.next_page(store, PAGE_BYTES)?;
        let page = page.read(store)?.into_iter().map(KeyValue::decode);
        let page = page.collect::<Result<_, _>>();
        page.map(Some)
            .map_err(|error| Error::Damaged(error.to_string()))
    }
}

/// Reads and decodes one pair.
pub(crate) fn read_one(store: &Store, pin: &Pin, entry: &Entry) -> Result<KeyValue, Error> {
    let stored = read_stored(store, pin, std::slice::from_ref(entry))?.pop();
    decode(entry.1.revision(), stored.unwrap_or_default())
}

/// Reads pairs as they are stored, and checks that they are those of the index.
fn read_stored(store: &Store, pin: &Pin, entries: &[Entry]) -> Result<Vec<Bytes>, Error> {
    let mut buffered = Vec::with_capacity(entries.len());
    let mut copies = Vec::new();
    let file = {
        let state = store.state.read();
        let (state, backend) = pin.locate(&state, &store.backend)?;
        let held = &state.index.held;
        if held.copied_bytes() > 0 {
            copies.extend(
                entries
                    .iter()
                    .map(|(_, version)| held.copy_of(version).cloned()),
            );
        }
        let keys = entries
            .iter()
            .map(|(_, version)| version.revision().encode());
        backend.buffered(Bucket::Key, keys, &mut buffered)
    };
    let mut copies = copies.into_iter();
    let read = |((key, version), buffered): (&Entry, Option<Bytes>)| {
        if let Some(copy) = copies.next().flatten() {
            return copy.read(version);
        }
        let revision = version.revision();
        let stored = match buffered {
            Some(stored) => stored,
            None => {
                (file.get(Bucket::Key, &revision.encode())?).ok_or_else(|| missing(revision))?
            }
        };
        let has_key = IndexedFields::decode(&stored).is_ok_and(|fields| fields.key == &key[..]);
        if !has_key || version.stored_bytes() != stored.len() {
            return Err(Error::Damaged(format!(
                "revision {}.{} holds another pair than the index says",
                revision.main, revision.sub
            )));
        }
        Ok(stored)
    };
    entries.iter().zip(buffered).map(read).collect()
}
