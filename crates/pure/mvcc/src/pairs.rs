//! The key-value pairs of a long response, which are read while the response is sent.
//!
//! The index knows the length of each stored pair, so the size of the response is known before any value is read. A stored pair
//! is an encoded `KeyValue`, and goes into the response as it is.

use std::borrow::Borrow;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use bytes::{BufMut, Bytes};
use ferrite_proto::etcdserverpb::RangeResponse;
use ferrite_proto::mvccpb::KeyValue;
use prost::Message as _;
use prost::encoding::{WireType, encode_key, encode_varint};

use crate::error::Error;
use crate::index::Resume;
use crate::indexed_fields::IndexedFields;
use crate::key_range::KeyRange;
use crate::kv::Selection;
use crate::pair_encoding::{put_pair, stored_length};
use crate::pin::Pin;
use crate::records::Records;
use crate::schema::Revision;
use crate::state::SLICE_KEYS;
use crate::store::Store;
use crate::version::Version;

/// Most pairs in a page. Reading them takes about a millisecond if they lie all over the database file.
const PAGE_KEYS: usize = 256;
/// Size in bytes at which a decoded page ends.
const PAGE_BYTES: usize = 64 << 10;

/// The number of the field for the pairs in a [`RangeResponse`].
const KVS_FIELD: u32 = 2;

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
    /// Number of all pairs, with those that are read.
    pub(crate) total: usize,
    pub(crate) bytes: usize,
}

/// The next pairs of a response. They can be read repeatedly, so a sender need not hold them while it waits.
#[derive(Debug, Clone)]
pub struct Page {
    pin: Arc<Pin>,
    pub(crate) entries: Vec<Entry>,
    keys_only: bool,
}

impl Page {
    pub(crate) fn of(pin: &Arc<Pin>, entries: Vec<Entry>) -> Page {
        Page {
            pin: Arc::clone(pin),
            entries,
            keys_only: false,
        }
    }

    /// The size of the pairs that [`Page::read`] takes from the store.
    pub fn stored_bytes(&self) -> usize {
        let lengths = self.entries.iter().map(|it| it.1.stored_bytes());
        lengths.filter(|_| !self.keys_only).sum()
    }

    /// Reads the pairs, and encodes them as the field with this number, which is below 16. Each value is copied once.
    ///
    /// # Errors
    /// As for [`Pairs::next_page`].
    pub fn read(&self, store: &Store, number: u32) -> Result<Vec<u8>, Error> {
        /// Room for the fields after the pairs, so that they do not double the buffer.
        const TAIL_MAX: usize = 16;
        let mut out = Vec::new();
        if self.keys_only {
            for entry in &self.entries {
                put_without_value(entry, number, &mut out);
            }
            return Ok(out);
        }
        let lengths = self.entries.iter().map(|(_, it)| it.stored_bytes());
        out.reserve_exact(lengths.clone().map(field_bytes).sum::<usize>() + TAIL_MAX);
        // The pairs come in the order of the file, so each needs its place beforehand.
        let places = Vec::from_iter(lengths.map(|length| {
            put_field_head(number, length, &mut out);
            out.resize(out.len() + length, 0);
            out.len() - length..out.len()
        }));
        read_stored(store, &self.pin, &self.entries, &places, &mut out)?;
        Ok(out)
    }
}

/// Encodes what precedes a nested message of this length in the field with this number.
pub fn put_field_head(number: u32, length: usize, out: &mut impl BufMut) {
    encode_key(number, WireType::LengthDelimited, out);
    encode_varint(length as u64, out);
}

/// Encodes the pair as the index knows it, in the field with this number.
fn put_without_value((key, version): &Entry, number: u32, out: &mut Vec<u8>) {
    let numbers = [
        version.created,
        version.main,
        version.version,
        version.lease,
    ];
    put_field_head(number, stored_length(key, &[], numbers), out);
    put_pair(key, &[], numbers, out);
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
        Ok(Page {
            keys_only,
            ..Page::of(&self.pin, entries)
        })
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
        let page = RangeResponse::decode(Bytes::from(page.read(store, KVS_FIELD)?));
        page.map(|page| Some(page.kvs))
            .map_err(|error| Error::Damaged(error.to_string()))
    }
}

/// Copies pairs as they are stored to their places in `out`, and checks that they are those of the index.
pub(crate) fn read_stored(
    store: &Store,
    pin: &Pin,
    entries: &[impl Borrow<Entry>],
    places: &[Range<usize>],
    out: &mut [u8],
) -> Result<(), Error> {
    let mut copies = Vec::new();
    let records = {
        let state = store.state.read();
        let (state, backend) = pin.locate(&state, &store.backend)?;
        let held = Some(&state.index.held).filter(|held| held.copied_bytes() > 0);
        let versions = entries.iter().map(|entry| &entry.borrow().1);
        let uncopied = versions
            .zip(places.iter().cloned())
            .filter(|(version, place)| {
                let copy = held.and_then(|held| held.copy_of(version));
                copies.extend(copy.map(|copy| (copy.clone(), *version, place.clone())));
                copy.is_none()
            });
        Records::new(backend, uncopied)
    };
    for (copy, version, place) in copies {
        out[place].copy_from_slice(&copy.read(version)?);
    }
    records.read_into(out)?;
    for ((key, version), place) in entries.iter().map(Borrow::borrow).zip(places) {
        if !IndexedFields::decode(&out[place.clone()]).is_ok_and(|it| it.key == &key[..]) {
            return Err(Error::Damaged(format!(
                "revision {}.{} holds another pair than the index says",
                version.main, version.sub
            )));
        }
    }
    Ok(())
}
