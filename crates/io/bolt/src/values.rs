//! Reads many values whose lengths and checksums the caller knows.
//!
//! The values of a long list lie all over the file, and a leaf holds many other values. So a leaf that finds no room in the cache leaves its
//! *outline* there: its keys, and where their values are. A later read takes only the value from the file, and verifies it with the
//! caller's checksum. If that fails, it reads the whole leaf, whose own checksums find the damage.

use std::hint::black_box;
use std::ops::{Deref, Range};
use std::sync::Arc;

use bytes::Bytes;

use crate::cache::Cached;
use crate::error::Error;
use crate::format::{DEPTH_MAX, PAGE_HEADER};
use crate::page::{Item, Kind, Page, compare_keys, encode_leaf};
use crate::page_file::read_into;
use crate::shared::Pin;
use crate::tree::{Root, too_deep};

/// Number of searches that wait for the processor's memory together.
const SEARCHES_AT_ONCE: usize = 32;
/// Bytes of leaves at which fewer searches run together.
const LEAF_BYTES_AT_ONCE: usize = 256 << 10;
/// Most values of one leaf that are read one by one. A whole leaf takes at most two reads.
const SINGLE_READS_MAX: usize = 2;

/// A value to read.
#[derive(Debug, Clone)]
pub struct Wanted<K> {
    /// Its key.
    pub key: K,
    /// Its CRC-32C.
    pub checksum: u32,
    /// Where it goes in the caller's buffer.
    pub place: Range<usize>,
}

/// The binary search for one value in a leaf or in its outline.
struct Search {
    leaf: Cached,
    id: u64,
    /// The position of the value among the wanted ones.
    wanted: usize,
    /// The last element whose key is not above the wanted key is among these.
    candidates: Range<usize>,
}

impl Search {
    fn middle(&self) -> usize {
        self.candidates.start + self.candidates.len() / 2
    }
}

struct Reader<'a, K> {
    pin: &'a Pin,
    wanted: &'a [Wanted<K>],
    out: &'a mut [u8],
    searches: Vec<Search>,
    leaf_bytes: usize,
    missing: Option<usize>,
}

/// See [`Bucket::read_values`](crate::Bucket::read_values).
pub(crate) fn read_values<K: Deref<Target = [u8]>>(
    pin: &Pin,
    root: &Root,
    wanted: &[Wanted<K>],
    out: &mut [u8],
) -> Result<Option<usize>, Error> {
    let mut reader = Reader {
        pin,
        wanted,
        out,
        searches: Vec::with_capacity(wanted.len().min(SEARCHES_AT_ONCE)),
        leaf_bytes: 0,
        missing: None,
    };
    match root {
        _ if wanted.is_empty() => {}
        Root::Empty => return Ok(Some(0)),
        Root::Inline(page) => reader.enqueue(&Cached::Whole(page.clone()), 0, 0..wanted.len())?,
        Root::Page(id) => reader.descend(*id, 0..wanted.len(), 1)?,
    }
    reader.search()?;
    Ok(reader.missing)
}

impl<K: Deref<Target = [u8]>> Reader<'_, K> {
    /// Finds the leaves of the values at these positions, which all lie below page `id`.
    fn descend(&mut self, id: u64, mut positions: Range<usize>, depth: usize) -> Result<(), Error> {
        if depth > DEPTH_MAX {
            return Err(too_deep(id));
        }
        let found = self.fetch(id, positions.len())?;
        let page = found.page();
        if page.kind() == Kind::Leaf {
            return self.enqueue(&found, id, positions);
        }
        while let Some((first, later)) = self.wanted[positions.clone()].split_first() {
            let child = page.child_index(&first.key);
            let end = (child + 1 < page.count()).then(|| page.key(child + 1));
            let is_below =
                |it: &&Wanted<K>| end.is_none_or(|end| compare_keys(&it.key, end).is_lt());
            let next = positions.start + 1 + later.iter().take_while(is_below).count();
            self.descend(page.child(child), positions.start..next, depth + 1)?;
            positions.start = next;
        }
        Ok(())
    }

    /// Returns a page below which this many values are wanted.
    fn fetch(&self, id: u64, values: usize) -> Result<Cached, Error> {
        let (cache, is_sparse) = (&self.pin.inner.cache, values <= SINGLE_READS_MAX);
        match cache.get_any(id) {
            Some(found) if is_sparse || matches!(found, Cached::Whole(_)) => return Ok(found),
            _ => {}
        }
        let page = match self.pin.load(id) {
            Ok(page) => Arc::new(page),
            Err(error) => return self.pin.substitute(id).map(Cached::Whole).ok_or(error),
        };
        match is_sparse && page.kind() == Kind::Leaf && !cache.has_room(id, &page) {
            true => cache.insert_any(id, Cached::Outline(Arc::new(outline(&page, id)?))),
            false => cache.insert(id, page.clone()),
        }
        Ok(Cached::Whole(page))
    }

    fn enqueue(&mut self, leaf: &Cached, id: u64, positions: Range<usize>) -> Result<(), Error> {
        self.leaf_bytes += leaf.page().memory();
        self.searches.extend(positions.map(|wanted| Search {
            leaf: leaf.clone(),
            id,
            wanted,
            candidates: 0..leaf.page().count(),
        }));
        match self.searches.len() < SEARCHES_AT_ONCE && self.leaf_bytes < LEAF_BYTES_AT_ONCE {
            true => Ok(()),
            false => self.search(),
        }
    }

    /// Runs the waiting searches in lockstep, and reads their values.
    ///
    /// Nearly each step of a search misses the processor's cache. So a round first touches the keys of all searches, and the processor
    /// loads them in parallel.
    fn search(&mut self) -> Result<(), Error> {
        let mut searches = std::mem::take(&mut self.searches);
        let is_open = |search: &Search| search.candidates.len() > 1;
        while searches.iter().any(is_open) {
            for search in searches.iter().filter(|it| is_open(it)) {
                let key = search.leaf.page().key(search.middle());
                black_box((key.first().copied(), key.last().copied()));
            }
            for search in searches.iter_mut().filter(|it| is_open(it)) {
                let middle = search.middle();
                let key = search.leaf.page().key(middle);
                match compare_keys(key, &self.wanted[search.wanted].key).is_le() {
                    true => search.candidates.start = middle,
                    false => search.candidates.end = middle,
                }
            }
        }
        for search in searches.drain(..) {
            if !self.read(&search)? {
                self.missing.get_or_insert(search.wanted);
            }
        }
        (self.searches, self.leaf_bytes) = (searches, 0);
        Ok(())
    }

    /// Copies the value of a finished search to its place. Returns whether it exists, and has the length of that place.
    fn read(&mut self, search: &Search) -> Result<bool, Error> {
        let (wanted, mut i) = (&self.wanted[search.wanted], search.candidates.start);
        let (mut page, place) = (search.leaf.page(), &mut self.out[wanted.place.clone()]);
        if search.candidates.is_empty() || *page.key(i) != *wanted.key || page.is_bucket(i) {
            return Ok(false);
        }
        let whole;
        if let (Cached::Outline(_), Ok(offset)) = (&search.leaf, page.value(i).try_into()) {
            let inner = &self.pin.inner;
            let offset = search.id * inner.page_size as u64 + u64::from_le_bytes(offset);
            match read_into(&*inner.file, place, offset, search.id) {
                Ok(()) if crc_fast::crc32_iscsi(place) == wanted.checksum => return Ok(true),
                Err(error) if !error.is_damage() => return Err(error),
                _ => whole = self.pin.page(search.id)?,
            }
            // The substitute of a damaged leaf may have other elements.
            let (Kind::Leaf, Ok(found)) = (whole.kind(), whole.search(&wanted.key)) else {
                return Ok(false);
            };
            (page, i) = (&whole, found);
        }
        let value = page.sound_value(i)?;
        let fits = value.len() == place.len();
        if fits {
            place.copy_from_slice(value);
        }
        Ok(fits)
    }
}

/// Returns a leaf with the same keys, whose values are the offsets of the real ones in the page.
fn outline(leaf: &Page, id: u64) -> Result<Page, Error> {
    let offsets = (0..leaf.count()).flat_map(|i| leaf.value_offset(i).to_le_bytes());
    let mut offsets = Bytes::from_iter(offsets);
    let items = Vec::from_iter((0..leaf.count()).map(|i| Item {
        flags: leaf.flags(i),
        key: leaf.key_slice(i),
        value: offsets.split_to(size_of::<u64>()),
        condition: leaf.condition(i),
    }));
    let length = PAGE_HEADER + items.iter().map(Item::size).sum::<usize>();
    Page::parse(encode_leaf(length, id, 0, &items).into(), id)
}
