//! The values of all metrics at one time, in the order in which etcd shows them.

use std::borrow::Cow;
use std::collections::BTreeMap;

use crate::cells::{Histogram, MetricVec, Snapshot};

/// The type of a metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A value that only increases.
    Counter,
    /// A value that can rise and fall.
    Gauge,
    /// A distribution in buckets.
    Histogram,
    /// A distribution as quantiles.
    Summary,
}

/// The name and description of a metric family.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Family {
    /// Its name.
    pub name: &'static str,
    /// The help text: one line.
    pub help: &'static str,
    /// The type of the family.
    pub kind: Kind,
}

/// Name and value of a label.
pub type Label<'a> = (&'static str, Cow<'a, str>);

/// The value of a sample.
#[derive(Debug, Clone, PartialEq)]
pub enum Value {
    /// A counter or a gauge.
    Number(f64),
    /// A histogram.
    Histogram(Snapshot),
    /// Quantiles with their values, the sum and the count.
    Summary(Vec<(f64, f64)>, f64, u64),
}

/// A value with its labels.
#[derive(Debug, Clone, PartialEq)]
pub struct Sample {
    /// The labels, sorted by name.
    pub labels: Vec<(&'static str, String)>,
    /// The value.
    pub value: Value,
}

/// The values of all metrics at one time.
#[derive(Debug, Default)]
pub struct MetricFamilies {
    families: BTreeMap<&'static str, (Family, Vec<Sample>)>,
}

impl MetricFamilies {
    /// Creates an empty collection.
    pub fn new() -> Self {
        MetricFamilies::default()
    }

    fn add(&mut self, family: &Family, labels: &[Label<'_>], value: Value) {
        let mut labels: Vec<_> = labels
            .iter()
            .map(|(name, value)| (*name, value.clone().into_owned()))
            .collect();
        labels.sort_unstable_by_key(|(name, _)| *name);
        self.families
            .entry(family.name)
            .or_insert_with(|| (*family, Vec::new()))
            .1
            .push(Sample { labels, value });
    }

    /// Adds a counter or gauge.
    pub fn number(&mut self, family: &Family, labels: &[Label<'_>], number: f64) {
        self.add(family, labels, Value::Number(number));
    }

    /// Adds a histogram.
    pub fn histogram(&mut self, family: &Family, labels: &[Label<'_>], histogram: &Histogram) {
        self.snapshot(family, labels, histogram.snapshot());
    }

    /// Adds a histogram from a snapshot.
    pub fn snapshot(&mut self, family: &Family, labels: &[Label<'_>], seen: Snapshot) {
        self.add(family, labels, Value::Histogram(seen));
    }

    /// Adds a summary with its quantiles, sum and count.
    pub fn summary(&mut self, family: &Family, quantiles: &[(f64, f64)], sum: f64, count: u64) {
        let value = Value::Summary(quantiles.to_vec(), sum, count);
        self.add(family, &[], value);
    }

    /// Adds all samples of a [`MetricVec`].
    pub fn metric_vec(&mut self, family: &Family, names: &[&'static str], rare: &MetricVec) {
        for (values, sample) in rare.samples() {
            let labels: Vec<Label<'_>> = names
                .iter()
                .copied()
                .zip(values.into_iter().map(Cow::from))
                .collect();
            self.number(family, &labels, sample as f64);
        }
    }

    /// Returns the families sorted by name, with samples sorted by label values.
    pub fn into_sorted(self) -> impl Iterator<Item = (Family, Vec<Sample>)> {
        self.families.into_values().map(|(family, mut samples)| {
            samples.sort_by(|a, b| a.labels.cmp(&b.labels));
            (family, samples)
        })
    }
}
