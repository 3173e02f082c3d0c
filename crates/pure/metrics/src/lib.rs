//! The metrics of a member.
//!
//! Code that handles an event updates a field of [`Metrics`]. A scrape collects the values in [`MetricFamilies`], which
//! the server formats. [`table`] defines every family with its name, help text, type and buckets. An update needs only one
//! or two relaxed atomic operations on a cache line that no other busy thread writes: no lock and no lookup of label
//! texts. This crate does not access clocks, files or sockets: durations are arguments.

pub mod cells;
pub mod exposition;
pub mod grpc;
pub mod table;

pub use cells::{Counter, Gauge, Histogram, LabelMap, MetricVec, ShardedCounter};
pub use exposition::{Family, Kind, Label, MetricFamilies};
pub use table::{Metrics, Operation};
