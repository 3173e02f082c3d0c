//! Metric values that many threads update and a scrape reads.
//!
//! No operation blocks, except those of [`MetricVec`], which take a lock.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicI64, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

/// Number of shards of a frequently updated metric: the maximum number of threads that serve clients.
pub(crate) const SHARDS: usize = 8;

thread_local! {
    static SHARD: Cell<usize> = const { Cell::new(usize::MAX) };
}

/// Shard index of this thread. From the ninth thread on, shards are shared: slower, but the counts stay exact.
pub(crate) fn shard() -> usize {
    static NEXT: AtomicUsize = AtomicUsize::new(0);
    SHARD.with(|shard| {
        if shard.get() == usize::MAX {
            shard.set(NEXT.fetch_add(1, Ordering::Relaxed) % SHARDS);
        }
        shard.get()
    })
}

/// A counter for events of a single thread or for rare events.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    /// Adds `n`.
    pub fn add(&self, n: u64) {
        self.0.fetch_add(n, Ordering::Relaxed);
    }

    /// Adds one.
    pub fn inc(&self) {
        self.add(1);
    }

    /// Returns the count.
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// A value that can rise and fall.
#[derive(Debug, Default)]
pub struct Gauge(AtomicI64);

impl Gauge {
    /// Sets the value.
    pub fn set(&self, value: i64) {
        self.0.store(value, Ordering::Relaxed);
    }

    /// Adds `n`, which may be negative.
    pub fn add(&self, n: i64) {
        self.0.fetch_add(n, Ordering::Relaxed);
    }

    /// Returns the value.
    pub fn get(&self) -> i64 {
        self.0.load(Ordering::Relaxed)
    }
}

#[derive(Debug, Default)]
#[repr(align(64))]
struct Line(AtomicU64);

/// A counter for frequent events of all threads that serve clients.
#[derive(Debug, Default)]
pub struct ShardedCounter([Line; SHARDS]);

impl ShardedCounter {
    /// Adds `n`.
    pub fn add(&self, n: u64) {
        if let Some(line) = self.0.get(shard()) {
            line.0.fetch_add(n, Ordering::Relaxed);
        }
    }

    /// Adds one.
    pub fn inc(&self) {
        self.add(1);
    }

    /// Returns the count.
    pub fn get(&self) -> u64 {
        self.0
            .iter()
            .map(|line| line.0.load(Ordering::Relaxed))
            .sum()
    }
}

/// Upper bounds of the buckets, in the smallest unit that is counted.
#[derive(Debug, Clone, Copy)]
enum Bounds {
    /// `count` bounds, each twice the previous one.
    Doubling { first: u64, count: usize },
    /// An ascending list of bounds.
    Listed(&'static [u64]),
}

impl Bounds {
    fn len(self) -> usize {
        match self {
            Bounds::Doubling { count, .. } => count,
            Bounds::Listed(bounds) => bounds.len(),
        }
    }

    fn get(self, at: usize) -> u64 {
        match self {
            Bounds::Doubling { first, .. } => first << at,
            Bounds::Listed(bounds) => bounds.get(at).copied().unwrap_or(u64::MAX),
        }
    }

    /// Returns the index of a value's bucket; [`Bounds::len`] if it exceeds the last bound.
    fn find(self, value: u64) -> usize {
        match self {
            Bounds::Doubling { first, count } => {
                let beyond = value.saturating_sub(1) / first;
                // The bit length is the number of doublings needed.
                ((u64::BITS - beyond.leading_zeros()) as usize).min(count)
            }
            Bounds::Listed(bounds) => bounds.partition_point(|bound| *bound < value),
        }
    }
}

/// Nanoseconds per second.
const SECOND: u64 = 1_000_000_000;
/// The default buckets of Prometheus's client libraries.
const DEFAULT_SECONDS: &[u64] = &[
    SECOND / 200,
    SECOND / 100,
    SECOND / 40,
    SECOND / 20,
    SECOND / 10,
    SECOND / 4,
    SECOND / 2,
    SECOND,
    SECOND * 5 / 2,
    SECOND * 5,
    SECOND * 10,
];

/// A distribution of durations or sizes.
#[derive(Debug)]
pub struct Histogram {
    bounds: Bounds,
    /// Number of the smallest units in one displayed unit.
    unit: u64,
    /// For each shard: the buckets, the overflow bucket and the sum.
    shards: Box<[Box<[AtomicU64]>]>,
}

/// The values of a histogram at one time.
#[derive(Debug, Clone, PartialEq)]
pub struct Snapshot {
    /// Upper bounds in ascending order, each with its cumulative count. The infinite bound is omitted.
    pub buckets: Vec<(f64, u64)>,
    /// Number of observations.
    pub count: u64,
    /// Sum of all observations.
    pub sum: f64,
}

impl Histogram {
    fn new(bounds: Bounds, unit: u64, shards: usize) -> Self {
        let cells = || (0..bounds.len() + 2).map(|_| AtomicU64::new(0)).collect();
        Histogram {
            bounds,
            unit,
            shards: (0..shards).map(|_| cells()).collect(),
        }
    }

    /// Creates a histogram of seconds with `count` bounds, starting at `first_micros` microseconds.
    pub fn seconds(first_micros: u64, count: usize) -> Self {
        let first = first_micros * 1_000;
        Histogram::new(Bounds::Doubling { first, count }, SECOND, 1)
    }

    /// Like [`Histogram::seconds`], but sharded for frequent events of all threads that serve clients.
    pub fn sharded_seconds(first_micros: u64, count: usize) -> Self {
        let first = first_micros * 1_000;
        Histogram::new(Bounds::Doubling { first, count }, SECOND, SHARDS)
    }

    /// Creates a histogram of seconds with the default buckets of Prometheus's client libraries.
    pub fn default_seconds() -> Self {
        Histogram::new(Bounds::Listed(DEFAULT_SECONDS), SECOND, SHARDS)
    }

    /// Creates a histogram of whole milliseconds with `count` bounds, starting at `first_micros` microseconds.
    pub fn milliseconds(first_micros: u64, count: usize) -> Self {
        let first = first_micros * 1_000;
        Histogram::new(Bounds::Doubling { first, count }, 1_000_000, 1)
    }

    /// Creates a histogram of numbers with `count` bounds, starting at `first`.
    pub fn numbers(first: u64, count: usize) -> Self {
        Histogram::new(Bounds::Doubling { first, count }, 1, 1)
    }

    fn add(&self, value: u64) {
        let shard = match self.shards.len() {
            1 => 0,
            _ => shard(),
        };
        let Some(cells) = self.shards.get(shard) else {
            return;
        };
        if let Some(bucket) = cells.get(self.bounds.find(value)) {
            bucket.fetch_add(1, Ordering::Relaxed);
        }
        if let Some(sum) = cells.last() {
            sum.fetch_add(value, Ordering::Relaxed);
        }
    }

    /// Records a duration.
    pub fn observe(&self, took: Duration) {
        let nanos = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX);
        if self.unit == SECOND {
            self.add(nanos);
        } else {
            // Round down to a whole unit, as etcd does.
            self.add(nanos / self.unit * self.unit);
        }
    }

    /// Records a number.
    pub fn observe_number(&self, number: u64) {
        self.add(number.saturating_mul(self.unit));
    }

    /// Returns the current values.
    pub fn snapshot(&self) -> Snapshot {
        let mut cells = vec![0u64; self.bounds.len() + 2];
        for shard in &self.shards {
            for (sum, cell) in cells.iter_mut().zip(shard) {
                *sum = sum.wrapping_add(cell.load(Ordering::Relaxed));
            }
        }
        let sum = cells.pop().unwrap_or(0);
        let unit = self.unit as f64;
        let mut count = 0;
        let mut buckets = Vec::with_capacity(self.bounds.len());
        for (at, cell) in cells.into_iter().enumerate() {
            count += cell;
            if at < self.bounds.len() {
                buckets.push((self.bounds.get(at) as f64 / unit, count));
            }
        }
        Snapshot {
            buckets,
            count,
            sum: sum as f64 / unit,
        }
    }
}

/// A label value and its metric, once it is in use.
type Slot<T> = OnceLock<(Box<str>, T)>;

/// A metric for each value of a label that clients choose, up to a limit. Finding an existing value takes no lock.
#[derive(Debug)]
pub struct LabelMap<T> {
    slots: Box<[Slot<T>]>,
    rest: OnceLock<T>,
}

/// The label value that is used after the limit is reached.
pub const OTHER: &str = "other";

impl<T: Default> LabelMap<T> {
    /// Creates a map for up to `limit` values.
    pub fn new(limit: usize) -> Self {
        LabelMap {
            slots: (0..limit).map(|_| OnceLock::new()).collect(),
            rest: OnceLock::new(),
        }
    }

    /// Returns the metric for this label value.
    pub fn get_or_create(&self, value: &str) -> &T {
        for slot in &self.slots {
            // Another thread may use the free slot first, for a different value.
            let (taken, cell) = slot.get_or_init(|| (value.into(), T::default()));
            if **taken == *value {
                return cell;
            }
        }
        self.rest.get_or_init(T::default)
    }

    /// Returns all label values with their metrics.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &T)> {
        let named = self.slots.iter().filter_map(OnceLock::get);
        named
            .map(|(value, cell)| (&**value, cell))
            .chain(self.rest.get().map(|cell| (OTHER, cell)))
    }
}

/// Label values of one sample, in the order of the family's label names.
type Values = Box<[Box<str>]>;

/// Samples of rare events with several labels. Every update takes a lock, so do not use it for events of every call.
#[derive(Debug)]
pub struct MetricVec {
    samples: Mutex<BTreeMap<Values, i64>>,
    limit: usize,
}

impl MetricVec {
    /// Creates an instance for up to `limit` samples. Further ones are not counted.
    pub fn new(limit: usize) -> Self {
        MetricVec {
            samples: Mutex::new(BTreeMap::new()),
            limit,
        }
    }

    fn change(&self, values: &[&str], change: impl FnOnce(&mut i64)) {
        let values: Values = values.iter().map(|value| Box::from(*value)).collect();
        let mut samples = self.samples.lock();
        if samples.len() < self.limit || samples.contains_key(&values) {
            change(samples.entry(values).or_insert(0));
        }
    }

    /// Adds one to a sample.
    pub fn inc(&self, values: &[&str]) {
        self.change(values, |sample| *sample += 1);
    }

    /// Adds `count` to a sample. Zero does not create the sample.
    pub fn add(&self, values: &[&str], count: u64) {
        if count > 0 {
            let count = i64::try_from(count).unwrap_or(i64::MAX);
            self.change(values, |sample| *sample = sample.saturating_add(count));
        }
    }

    /// Sets a sample.
    pub fn set(&self, values: &[&str], to: i64) {
        self.change(values, |sample| *sample = to);
    }

    /// Sets the given samples to 1 and all others to 0.
    pub fn set_only<'a>(&self, present: impl IntoIterator<Item = Vec<&'a str>>) {
        for sample in self.samples.lock().values_mut() {
            *sample = 0;
        }
        for values in present {
            self.set(&values, 1);
        }
    }

    /// Returns all samples.
    pub fn samples(&self) -> Vec<(Vec<String>, i64)> {
        let samples = self.samples.lock();
        let owned = |values: &Values| values.iter().map(|value| value.to_string()).collect();
        samples
            .iter()
            .map(|(values, sample)| (owned(values), *sample))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_equal_to_a_bucket_bound_counts_in_that_bucket() {
        let histogram = Histogram::seconds(1_000, 14);
        for micros in [0, 999, 1_000, 1_001, 2_000, 2_001, 8_192_000, 8_192_001] {
            histogram.observe(Duration::from_micros(micros));
        }
        let seen = histogram.snapshot();
        let counts: Vec<u64> = seen.buckets.iter().map(|(_, count)| *count).collect();
        assert_eq!(counts[..4], [3, 5, 6, 6]);
        assert_eq!(counts[12..], [6, 7]);
        assert_eq!(seen.count, 8);
        assert_eq!(seen.buckets[0].0, 0.001);
        assert_eq!(seen.buckets[13].0, 8.192);
        assert!((seen.sum - 16.391002).abs() < 1e-9, "{}", seen.sum);
    }

    #[test]
    fn histogram_bounds_equal_etcds_exactly() {
        // Go computes the bounds by repeatedly doubling the first one.
        for (histogram, first, count) in [
            (Histogram::seconds(100, 20), 0.0001, 20),
            (Histogram::seconds(1_000, 14), 0.001, 14),
            (Histogram::seconds(10_000, 17), 0.01, 17),
            (Histogram::seconds(100_000, 13), 0.1, 13),
            (Histogram::milliseconds(500, 14), 0.5, 14),
            (Histogram::numbers(1, 24), 1.0, 24),
        ] {
            let mut bound: f64 = first;
            let buckets = histogram.snapshot().buckets;
            assert_eq!(buckets.len(), count);
            for (found, _) in buckets {
                assert_eq!(found, bound);
                bound *= 2.0;
            }
        }
    }

    #[test]
    fn default_histogram_bounds_are_those_of_prometheus() {
        let histogram = Histogram::default_seconds();
        for millis in [5, 6, 10_000, 10_001] {
            histogram.observe(Duration::from_millis(millis));
        }
        let seen = histogram.snapshot();
        let bounds: Vec<f64> = seen.buckets.iter().map(|(bound, _)| *bound).collect();
        let expected = [
            0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0,
        ];
        assert_eq!(bounds, expected);
        assert_eq!(
            (seen.buckets[0].1, seen.buckets[1].1, seen.buckets[10].1),
            (1, 2, 3)
        );
        assert_eq!(seen.count, 4);
    }

    #[test]
    fn millisecond_histograms_truncate_to_whole_milliseconds() {
        let histogram = Histogram::milliseconds(500, 14);
        histogram.observe(Duration::from_micros(900));
        histogram.observe(Duration::from_micros(1_900));
        let seen = histogram.snapshot();
        assert_eq!(
            (seen.buckets[0].1, seen.buckets[1].1, seen.sum),
            (1, 2, 1.0)
        );
    }

    #[test]
    fn client_supplied_label_values_are_limited() {
        let labelled: LabelMap<ShardedCounter> = LabelMap::new(2);
        for value in ["3.7", "3.5", "3.7", "x", "y"] {
            labelled.get_or_create(value).inc();
        }
        let seen: Vec<(&str, u64)> = labelled.iter().map(|(v, cell)| (v, cell.get())).collect();
        assert_eq!(seen, [("3.7", 2), ("3.5", 1), (OTHER, 2)]);
        let rare = MetricVec::new(2);
        for value in ["a", "b", "c", "a"] {
            rare.inc(&[value]);
        }
        let seen: Vec<i64> = rare.samples().into_iter().map(|(_, n)| n).collect();
        assert_eq!(seen, [2, 1]);
        rare.set_only([vec!["b"]]);
        let seen: Vec<i64> = rare.samples().into_iter().map(|(_, n)| n).collect();
        assert_eq!(seen, [0, 1]);
    }
}
