//! The part of the load summary that concerns watchers: the events that they get, and how far they are behind.

use std::collections::BTreeMap;
use std::time::Instant;

use bytes::Bytes;
use ferrite_node::state::watch_hub::{WatchHub, WatchStream};
use ferrite_proto::ferritepb::{ClientLoad, KeyLoad, Load, LoadResponse};
use ferrite_watch::{Delivery, StreamId};
use parking_lot::Mutex;

use ferrite_telemetry::call_record::CallRecord;
use ferrite_telemetry::load::{Rows, cut, prefix_of};

/// The calls of the open watch streams.
#[derive(Default)]
pub struct OpenStreams(Mutex<BTreeMap<StreamId, CallRecord>>);

/// Removes a stream from [`OpenStreams`]. It must be dropped before the stream, whose ID is reused.
pub struct Registration<'a>(&'a OpenStreams, StreamId);

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        self.0.0.lock().remove(&self.1);
    }
}

impl OpenStreams {
    pub fn register(&self, stream: &WatchStream, record: &CallRecord) -> Registration<'_> {
        self.0.lock().insert(stream.id(), record.clone());
        Registration(self, stream.id())
    }

    /// Adds rows with the open watchers to a report. The hub is locked for one stream at a time.
    pub fn report(&self, hub: &WatchHub, report: &mut LoadResponse) {
        let streams = self.0.lock().clone();
        let mut prefixes = BTreeMap::<Bytes, Load>::new();
        let mut keys = BTreeMap::<Bytes, Load>::new();
        for (stream, record) in streams {
            let mut sum = Load {
                memory_bytes: hub.queued_bytes(stream) as u64,
                ..Load::default()
            };
            let mut slowest_prefix = Bytes::new();
            for watcher in hub.lags(stream) {
                let load = Load {
                    watchers: 1,
                    watcher_lag: watcher.revisions,
                    ..Load::default()
                };
                let prefix = watcher.key.slice_ref(prefix_of(&watcher.key));
                if sum.watchers == 0 || load.watcher_lag > sum.watcher_lag {
                    slowest_prefix = prefix.clone();
                }
                sum.add(&load);
                prefixes.entry(prefix).or_default().add(&load);
                if !watcher.is_range {
                    let key = watcher.key.slice_ref(cut(&watcher.key));
                    keys.entry(key).or_default().add(&load);
                }
            }
            if sum.watchers > 0 {
                report.total.get_or_insert_default().add(&sum);
                report.clients.push(ClientLoad {
                    client: Some(record.client()),
                    load: Some(sum),
                    prefix: slowest_prefix,
                });
            }
        }
        let row = |(name, load)| KeyLoad {
            name,
            load: Some(load),
        };
        report.prefixes.extend(prefixes.into_iter().map(row));
        report.keys.extend(keys.into_iter().map(row));
    }
}

/// Counts a batch of history for the prefix of the watcher that needs it most.
pub fn count_history_read(record: &CallRecord, hub: &WatchHub, stream: StreamId) {
    let key = hub.furthest_behind(stream).unwrap_or_default();
    let load = Load {
        history_reads: 1,
        ..Load::default()
    };
    record.count_for(&key, Rows::Range, &load, Instant::now());
}

/// Counts the events of each delivery under the key of its first one. Successive deliveries of one key, as to many
/// watchers of a stream, are counted together.
pub fn count_events(record: &CallRecord, deliveries: &[Delivery]) {
    let now = Instant::now();
    let sizes = deliveries.iter().filter_map(|delivery| {
        let Delivery::Events {
            batch, selection, ..
        } = delivery
        else {
            return None;
        };
        let first = batch.selected_events(selection).next()?;
        Some((first, batch.bytes(selection) as u64))
    });
    let mut sizes = sizes.peekable();
    while let Some((first, mut bytes)) = sizes.next() {
        while let Some((_, more)) = sizes.next_if(|(next, _)| next.key == first.key) {
            bytes += more;
        }
        let load = Load {
            bytes_out: bytes,
            ..Load::default()
        };
        record.count_for(first.key, Rows::Events, &load, now);
    }
}
