//! Reads many small pairs of a response in the order of the database file.
//!
//! The file has the pairs in the order of their revisions, and a response has them in the order of their keys. A [`Page`] therefore needs
//! one pair from each of many leaves. With the pairs of many pages together, each leaf is read once.

use std::ops::Range;
use std::sync::Arc;

use crate::error::Error;
use crate::pairs::{Entry, Page, Pairs, field_bytes, put_field_head, read_stored};
use crate::pin::Pin;
use crate::store::Store;

/// Most pairs that are read ahead. Sorting them takes a few milliseconds.
const PAIRS_MAX: usize = 1 << 16;
/// Pairs in one part. Reading them takes about a millisecond.
const PART_PAIRS: usize = 512;
/// Larger pairs have a leaf almost to themselves.
const PAIR_BYTES_MAX: usize = 4 << 10;
/// The memory of a pair besides its field in the response.
const OVERHEAD_BYTES: usize = size_of::<Entry>() + 2 * size_of::<usize>();

/// Pairs that follow each other in a response.
pub struct ReadAhead {
    pin: Arc<Pin>,
    entries: Vec<Entry>,
    /// Where the field of each entry begins.
    starts: Vec<usize>,
    /// The positions of the entries in the order of the file.
    order: Vec<usize>,
    bytes: usize,
}

impl ReadAhead {
    /// Begins with no pair. Returns `None` if these pairs would gain nothing.
    pub fn of(pairs: &Pairs) -> Option<ReadAhead> {
        let gains = pairs.count > PART_PAIRS && pairs.bytes / pairs.total < PAIR_BYTES_MAX;
        (gains && !pairs.keys_only).then(|| ReadAhead {
            pin: Arc::clone(&pairs.pin),
            entries: Vec::new(),
            starts: Vec::new(),
            order: Vec::new(),
            bytes: 0,
        })
    }

    /// The most memory that reading all these pairs ahead would take, in bytes.
    pub fn memory_for(pairs: &Pairs) -> usize {
        pairs.count.min(PAIRS_MAX) * (pairs.bytes.div_ceil(pairs.total) + OVERHEAD_BYTES)
    }

    /// The memory of the pairs and of their list, in bytes.
    pub fn memory(&self) -> usize {
        self.bytes + self.entries.len() * OVERHEAD_BYTES
    }

    /// The length of the encoded pairs in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Appends the next page. Returns whether there is room for more pairs.
    pub fn add(&mut self, page: Page) -> bool {
        for (_, version) in &page.entries {
            self.starts.push(self.bytes);
            self.bytes += field_bytes(version.stored_bytes());
        }
        self.entries.extend(page.entries);
        self.entries.len() < PAIRS_MAX
    }

    /// Sorts the pairs after the last page. Returns the parts in which they are read.
    pub fn parts(&mut self) -> impl Iterator<Item = Range<usize>> + use<> {
        let count = self.entries.len();
        self.order = Vec::from_iter(0..count);
        (self.order).sort_by_cached_key(|i| self.entries[*i].1.revision());
        let firsts = (0..count).step_by(PART_PAIRS);
        firsts.map(move |first| first..count.min(first + PART_PAIRS))
    }

    /// Encodes one part as the field with this number, which is below 16. `out` has the length of all parts.
    ///
    /// # Errors
    /// As for [`Pairs::next_page`].
    pub fn read(
        &self,
        store: &Store,
        (part, number): (Range<usize>, u32),
        out: &mut [u8],
    ) -> Result<(), Error> {
        let positions = &self.order[part];
        let entries = Vec::from_iter(positions.iter().map(|i| &self.entries[*i]));
        let places = Vec::from_iter(positions.iter().zip(&entries).map(|(i, (_, version))| {
            let (start, length) = (self.starts[*i], version.stored_bytes());
            put_field_head(number, length, &mut &mut out[start..]);
            let end = start + field_bytes(length);
            end - length..end
        }));
        read_stored(store, &self.pin, &entries, &places, out)
    }
}
