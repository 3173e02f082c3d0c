//! The watch hub: the apply thread publishes changes, while streams open, read, fall behind and close.

use std::sync::Arc;

use ferrite_mvcc::{Backend, MemFile, NoLeases, RestoreOptions, Store};
use ferrite_proto::Revision;
use ferrite_shuttle_tests::state::watch_hub::{WatchChange, WatchError, WatchHub, WatchStream};
use ferrite_watch::{Delivery, WatcherRequest};
use shuttle::thread;

use crate::orders;

const REVISIONS: i64 = 7;
/// Most progress requests of one stream. The hub answers them at once, so without a limit the stream would never wait, and a schedule
/// that prefers its thread would never run the publisher.
const PROGRESS_REQUESTS_MAX: usize = 20;

fn store() -> Arc<Store> {
    let backend = Backend::new(Arc::new(MemFile::new()));
    let store = Store::restore(backend, &mut NoLeases, RestoreOptions::default());
    Arc::new(store.expect("an empty store"))
}

fn put(store: &Store, hub: &WatchHub, key: &str) {
    let mut txn = store.write();
    txn.put(key.as_bytes(), b"v", 0, &mut NoLeases);
    hub.publish([WatchChange::Changes(txn.end())], &mut Default::default());
}

fn create(start: i64) -> WatcherRequest {
    WatcherRequest {
        key: b"k".to_vec(),
        range_end: b"l".to_vec(),
        start_revision: start,
        watch_id: 0,
        filters: Default::default(),
        prev_kv: false,
        fragment: false,
        progress_notify: true,
    }
}

/// Receives until the last event. Each event must arrive once and in order, and no progress notification before its
/// events.
fn follow(stream: &mut WatchStream, mut last: i64, mut progress_requests: usize) {
    while last < REVISIONS {
        if progress_requests > 0 {
            progress_requests -= 1;
            stream.request_progress();
        }
        let deliveries = shuttle::future::block_on(stream.next()).expect("the hub is open");
        for delivery in deliveries {
            match delivery {
                Delivery::Events {
                    batch, selection, ..
                } => {
                    for event in batch.selected_events(&selection) {
                        let revision = event.revision;
                        assert_eq!(revision, last + 1, "the event after that of {last}");
                        last = revision;
                    }
                }
                Delivery::Progress { revision, .. } => {
                    assert!(revision <= last, "progress {revision}, told up to {last}");
                }
                _ => {}
            }
        }
    }
}

#[test]
fn every_stream_sees_every_event_once_and_in_order() {
    orders(400, || {
        let store = store();
        let hub = WatchHub::new(Arc::clone(&store), Default::default());
        // Revision 2 is written before the first stream opens.
        put(&store, &hub, "k0");
        let publisher = {
            let (store, hub) = (Arc::clone(&store), hub.clone());
            thread::spawn(move || {
                for key in ["k1", "k2", "k1", "k3", "k1"] {
                    put(&store, &hub, key);
                }
            })
        };
        let watchers: Vec<_> = (0..3)
            .map(|watcher| {
                let hub = hub.clone();
                thread::spawn(move || {
                    let mut stream = hub.open();
                    // A watcher without a start revision, one that starts in the past, and one that also requests
                    // progress.
                    let start = if watcher == 0 { 0 } else { 2 };
                    let (created, current) = stream.create(&create(start));
                    created.expect("it is created");
                    let last = if watcher == 0 { current } else { Revision(1) };
                    let progress_requests = if watcher == 2 {
                        PROGRESS_REQUESTS_MAX
                    } else {
                        0
                    };
                    follow(&mut stream, last.0, progress_requests);
                })
            })
            .collect();
        let passing = {
            let hub = hub.clone();
            thread::spawn(move || {
                // A stream that closes with undelivered events.
                let stream = hub.open();
                let (id, _) = stream.create(&create(2));
                stream.tick();
                assert!(stream.cancel(id.expect("it is created")));
            })
        };
        publisher.join().unwrap();
        passing.join().unwrap();
        for watcher in watchers {
            watcher.join().unwrap();
        }
    });
}

#[test]
fn a_waiting_stream_wakes_when_the_member_stops() {
    orders(1_000, || {
        let hub = WatchHub::new(store(), Default::default());
        let watchers: Vec<_> = (0..2)
            .map(|_| {
                let hub = hub.clone();
                thread::spawn(move || {
                    let mut stream = hub.open();
                    let _created = stream.create(&create(0));
                    loop {
                        match shuttle::future::block_on(stream.next()) {
                            Ok(_) => {}
                            Err(error) => return assert_eq!(error, WatchError::Stopped),
                        }
                    }
                })
            })
            .collect();
        hub.close();
        for watcher in watchers {
            watcher.join().unwrap();
        }
    });
}
