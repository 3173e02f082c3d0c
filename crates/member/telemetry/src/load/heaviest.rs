//! A table of fixed size that keeps the heaviest items of an endless sequence.
//!
//! This is the Space-Saving algorithm (Metwally, Agrawal and El Abbadi, 2005), run separately in each bucket, so that
//! an update touches two cache lines before its row. A new item replaces the lightest one of its bucket, and inherits
//! its weight. An item with more than an eighth of its bucket's weight is therefore never missing.

const BUCKETS: usize = 32;
/// Rows in a bucket.
const WAYS: usize = 8;

#[derive(Clone, Default)]
#[repr(align(64))]
struct Bucket {
    /// The hashes of the items, with the lowest bit set. 0 marks an unused row.
    tags: [u64; WAYS],
    /// Upper bounds of their weights.
    weights: [u64; WAYS],
}

/// Rows for items that are identified by a 64-bit hash.
pub(super) struct Heaviest<R> {
    buckets: Vec<Bucket>,
    rows: Vec<R>,
}

impl<R: Default + Clone> Default for Heaviest<R> {
    fn default() -> Self {
        Heaviest {
            buckets: vec![Bucket::default(); BUCKETS],
            rows: vec![R::default(); BUCKETS * WAYS],
        }
    }
}

impl<R> Heaviest<R> {
    /// Adds weight to an item and returns its row. `reset` overwrites the row of the item that it replaces.
    pub(super) fn add(&mut self, hash: u64, weight: u64, reset: impl FnOnce(&mut R)) -> &mut R {
        let (tag, number) = (hash | 1, (hash >> 32) as usize % BUCKETS);
        let bucket = &mut self.buckets[number];
        let found = bucket.tags.iter().position(|other| *other == tag);
        let lightest = || (0..WAYS).min_by_key(|way| bucket.weights[*way]);
        let way = found.or_else(lightest).unwrap_or(0);
        bucket.weights[way] = bucket.weights[way].saturating_add(weight);
        let row = &mut self.rows[number * WAYS + way];
        if found.is_none() {
            bucket.tags[way] = tag;
            reset(row);
        }
        row
    }

    /// The rows that are in use.
    pub(super) fn rows(&self) -> impl Iterator<Item = &R> {
        let tags = self.buckets.iter().flat_map(|bucket| bucket.tags);
        (self.rows.iter().zip(tags)).filter_map(|(row, tag)| (tag != 0).then_some(row))
    }

    /// Forgets all items. The rows keep their buffers.
    pub(super) fn clear(&mut self) {
        self.buckets.fill(Bucket::default());
    }
}
