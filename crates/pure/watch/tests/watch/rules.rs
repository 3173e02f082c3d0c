//! Tests the rules in the contract's section on watches, with the registry alone.

use ferrite_mvcc::{Changes, Event, EventKind, Events};
use ferrite_proto::mvccpb::KeyValue;
use ferrite_watch::{
    Allowance, CreateError, Delivery, Filters, Limits, Registry, StreamId, WatcherRequest, Work,
};

fn event(key: &str, revision: i64) -> Event {
    Event::new(
        EventKind::Put,
        KeyValue {
            key: key.to_owned().into(),
            mod_revision: revision,
            create_revision: revision,
            version: 1,
            ..KeyValue::default()
        },
    )
}

fn publish(registry: &mut Registry, revision: i64, keys: &[&str]) {
    registry.publish(Changes {
        revision,
        events: keys.iter().map(|key| event(key, revision)).collect(),
    });
}

fn create(key: &str, start_revision: i64) -> WatcherRequest {
    WatcherRequest {
        key: key.into(),
        start_revision,
        ..WatcherRequest::default()
    }
}

/// Returns the queued deliveries of a stream as text. Does not read history.
fn told(registry: &mut Registry, stream: StreamId) -> Vec<String> {
    let mut all = Vec::new();
    while let Work::Deliver(deliveries) = registry.take(stream, Allowance::default()) {
        all.extend(deliveries.iter().map(|delivery| match delivery {
            Delivery::Events {
                watch_id,
                revision,
                batch,
                selection,
                ..
            } => {
                let keys: Vec<String> = batch
                    .selected_events(selection)
                    .map(|event| String::from_utf8_lossy(event.key).into_owned())
                    .collect();
                format!("{watch_id}@{revision}:{}", keys.join(","))
            }
            Delivery::Progress { watch_id, revision } => format!("{watch_id}@{revision}"),
            Delivery::Compacted { watch_id, .. } => format!("{watch_id} compacted"),
        }));
    }
    all
}

#[test]
fn only_later_events_and_unread_history_are_a_backlog() {
    let mut registry = Registry::new(Limits::default(), 1);
    let stream = registry.open();
    registry.create(stream, &create("k", 0), 1).unwrap();
    publish(&mut registry, 2, &["k"]);
    publish(&mut registry, 3, &["other"]);
    assert!(!registry.has_backlog(stream, 2));
    publish(&mut registry, 4, &["k"]);
    assert!(registry.has_backlog(stream, 2));
    assert!(!registry.has_backlog(stream, 4));
    registry.create(stream, &create("k", 2), 4).unwrap();
    assert!(registry.has_backlog(stream, 4));
}

#[test]
fn watch_ids_start_at_zero_and_skip_used_ones() {
    let mut registry = Registry::new(Limits::default(), 1);
    let stream = registry.open();
    let chosen = |id| WatcherRequest {
        watch_id: id,
        ..create("k", 0)
    };
    assert_eq!(registry.create(stream, &create("k", 0), 1), Ok(0));
    assert_eq!(registry.create(stream, &chosen(1), 1), Ok(1));
    assert_eq!(
        registry.create(stream, &chosen(1), 1),
        Err(CreateError::DuplicateId)
    );
    assert_eq!(registry.create(stream, &create("k", 0), 1), Ok(2));
    let other = registry.open();
    assert_eq!(registry.create(other, &create("k", 0), 1), Ok(0));
}

#[test]
fn a_refused_watcher_leaves_the_stream_as_it_was() {
    let mut registry = Registry::new(Limits::default(), 1);
    let stream = registry.open();
    let range = |end: &[u8]| WatcherRequest {
        range_end: end.to_vec(),
        ..create("k", 0)
    };
    assert_eq!(
        registry.create(stream, &range(b"k"), 1),
        Err(CreateError::EmptyRange)
    );
    assert_eq!(
        registry.create(stream, &range(b"a"), 1),
        Err(CreateError::EmptyRange)
    );
    assert_eq!(
        registry.create(stream, &create("k", -1), 1),
        Err(CreateError::Compacted)
    );
    assert_eq!(registry.create(stream, &range(b"l"), 1), Ok(0));
}

/// KB-14: a watcher with a future start revision receives nothing before it, not even progress. KB-20: revision 0
/// means the current one.
#[test]
fn nothing_reaches_a_watcher_before_its_start() {
    let mut registry = Registry::new(Limits::default(), 5);
    let stream = registry.open();
    let future = WatcherRequest {
        progress_notify: true,
        ..create("k", 8)
    };
    registry.create(stream, &future, 5).unwrap();
    publish(&mut registry, 6, &["k"]);
    registry.tick(stream);
    registry.request_progress(stream, 6);
    registry.snapshot_installed(7);
    assert!(told(&mut registry, stream).is_empty());
    publish(&mut registry, 8, &["k"]);
    assert_eq!(told(&mut registry, stream), ["0@8:k"]);

    // The store is at revision 11, and the revisions 9 to 11 are published next.
    let now = registry.open();
    registry.create(now, &create("k", 0), 11).unwrap();
    for revision in 9..=12 {
        publish(&mut registry, revision, &["k"]);
    }
    assert_eq!(told(&mut registry, now), ["0@12:k"]);
}

/// KB-05: a progress notification follows the events that it covers.
#[test]
fn progress_follows_its_events_and_waits_for_the_published_revision() {
    let mut registry = Registry::new(Limits::default(), 5);
    let stream = registry.open();
    registry.create(stream, &create("k", 0), 5).unwrap();
    publish(&mut registry, 6, &["k"]);
    // Readers can already see revision 8.
    registry.request_progress(stream, 8);
    assert_eq!(told(&mut registry, stream), ["0@6:k"]);
    publish(&mut registry, 7, &["other"]);
    assert!(told(&mut registry, stream).is_empty());
    publish(&mut registry, 8, &["k"]);
    assert_eq!(told(&mut registry, stream), ["0@8:k", "-1@8"]);
}

/// Delivers the next batch of history, which has one event of `key` for each revision up to the store's.
fn read_history(registry: &mut Registry, stream: StreamId, key: &str, current: i64) {
    let Work::CatchUp(plan) = registry.take(stream, Allowance::default()) else {
        panic!("history comes next");
    };
    let events = (plan.from()..=current).map(|at| event(key, at)).collect();
    registry.deliver_history(plan.into_page(events, current + 1));
}

#[test]
fn progress_is_not_behind_the_history_that_was_sent() {
    let mut registry = Registry::new(Limits::default(), 5);
    let stream = registry.open();
    registry.create(stream, &create("k", 2), 5).unwrap();
    registry.request_progress(stream, 6);
    read_history(&mut registry, stream, "k", 8);
    (6..=8).for_each(|revision| publish(&mut registry, revision, &["k"]));
    assert_eq!(told(&mut registry, stream), ["-1@8"]);
}

#[test]
fn history_does_not_pass_a_queued_progress_notification() {
    let mut registry = Registry::new(Limits::default(), 5);
    let stream = registry.open();
    registry.create(stream, &create("k", 0), 5).unwrap();
    publish(&mut registry, 6, &["k"]);
    let taken = registry.take(stream, Allowance::default());
    assert!(matches!(taken, Work::Deliver(_)));
    registry.request_progress(stream, 6);
    registry.snapshot_installed(9);
    assert_eq!(told(&mut registry, stream), ["-1@6"]);
    read_history(&mut registry, stream, "k", 9);
}

/// KB-05: a queued progress notification must not apply to a watcher that was created later.
#[test]
fn a_queued_progress_response_does_not_cover_later_watchers() {
    for (start, answer) in [(0, "-1@5"), (2, "0@5"), (9, "0@5")] {
        let mut registry = Registry::new(Limits::default(), 5);
        let stream = registry.open();
        registry.create(stream, &create("k", 0), 5).unwrap();
        registry.request_progress(stream, 5);
        registry.create(stream, &create("k", start), 5).unwrap();
        assert_eq!(told(&mut registry, stream), [answer], "start {start}");
    }
}

#[test]
fn a_progress_request_is_answered_for_the_watchers_that_are_synced() {
    let mut registry = Registry::new(Limits::default(), 5);
    let stream = registry.open();
    registry.request_progress(stream, 5);
    assert!(told(&mut registry, stream).is_empty(), "no watcher");
    registry.create(stream, &create("k", 0), 5).unwrap();
    registry.create(stream, &create("k", 2), 5).unwrap();
    registry.request_progress(stream, 5);
    let Work::Deliver(answer) = registry.take(stream, Allowance::default()) else {
        panic!("one is synced");
    };
    assert!(matches!(
        answer[..],
        [Delivery::Progress {
            watch_id: 0,
            revision: 5
        }]
    ));
    let Work::CatchUp(plan) = registry.take(stream, Allowance::default()) else {
        panic!("one is behind");
    };
    assert_eq!(plan.from(), 2);
    let dead = registry.compacted(plan, 3);
    assert!(matches!(
        dead[..],
        [Delivery::Compacted {
            watch_id: 1,
            compact_revision: 3
        }]
    ));
    registry.request_progress(stream, 5);
    assert_eq!(told(&mut registry, stream), ["0@5"], "one is compacted");
    // WA-24: the ID stays in use until the watcher is cancelled.
    let again = WatcherRequest {
        watch_id: 1,
        ..create("k", 0)
    };
    assert_eq!(
        registry.create(stream, &again, 5),
        Err(CreateError::DuplicateId)
    );
    assert!(registry.cancel(stream, 1));
    registry.request_progress(stream, 5);
    assert_eq!(told(&mut registry, stream), ["-1@5"]);
    assert_eq!(registry.create(stream, &again, 5), Ok(1));
}

#[test]
fn periodic_progress_goes_only_to_idle_watchers() {
    let mut registry = Registry::new(Limits::default(), 5);
    let stream = registry.open();
    let quiet = WatcherRequest {
        progress_notify: true,
        filters: Filters {
            no_put: true,
            no_delete: true,
        },
        ..create("k", 0)
    };
    let loud = WatcherRequest {
        progress_notify: true,
        ..create("k", 0)
    };
    registry.create(stream, &quiet, 5).unwrap();
    registry.create(stream, &loud, 5).unwrap();
    registry.create(stream, &create("k", 0), 5).unwrap();
    publish(&mut registry, 6, &["k"]);
    assert_eq!(told(&mut registry, stream), ["1@6:k", "2@6:k"]);
    registry.tick(stream);
    assert_eq!(told(&mut registry, stream), ["0@6"]);
    registry.tick(stream);
    assert_eq!(told(&mut registry, stream), ["0@6", "1@6"]);
}

#[test]
fn no_event_follows_a_cancel() {
    let mut registry = Registry::new(Limits::default(), 5);
    let stream = registry.open();
    registry.create(stream, &create("k", 0), 5).unwrap();
    registry.create(stream, &create("k", 0), 5).unwrap();
    publish(&mut registry, 6, &["k"]);
    assert!(registry.cancel(stream, 0));
    assert!(!registry.cancel(stream, 0));
    assert!(!registry.cancel(stream, 7));
    publish(&mut registry, 7, &["k"]);
    assert_eq!(told(&mut registry, stream), ["1@6:k", "1@7:k"]);
    assert_eq!(registry.stats().pending_events, 0);
}

/// KB-08: if an event does not fit into the queue, the watcher reads history. The queue and history then take
/// turns.
#[test]
fn a_watcher_with_a_full_queue_reads_history_and_starves_no_other() {
    let limits = Limits {
        responses: 2,
        ..Limits::default()
    };
    let mut registry = Registry::new(limits, 5);
    let stream = registry.open();
    registry.create(stream, &create("slow", 0), 5).unwrap();
    registry.create(stream, &create("busy", 0), 5).unwrap();
    for revision in 6..=8 {
        publish(&mut registry, revision, &["slow"]);
    }
    assert_eq!(registry.stats().unsynced, 1);
    assert!(
        matches!(registry.take(stream, Allowance::default()), Work::Deliver(ref all) if all.len() == 2)
    );
    // The other watcher keeps filling the queue.
    publish(&mut registry, 9, &["busy"]);
    let Work::CatchUp(plan) = registry.take(stream, Allowance::default()) else {
        panic!("history's turn");
    };
    assert_eq!(plan.from(), 8);
    let slice = plan.into_page(Events::from_iter([event("slow", 8), event("busy", 9)]), 10);
    let deliveries = registry.deliver_history(slice);
    assert_eq!(deliveries.len(), 1);
    publish(&mut registry, 10, &["slow"]);
    assert_eq!(told(&mut registry, stream), ["1@9:busy", "0@10:slow"]);
}

/// Publishes a revision with a small key `own` and 100 kB in another key.
fn publish_large(registry: &mut Registry, revision: i64, own: &str) {
    let mut events = [event(own, revision), event("other", revision)];
    events[1].kv.value = vec![0; 100_000].into();
    let events = Events::from_iter(events);
    registry.publish(Changes { revision, events });
}

#[test]
fn the_memory_of_a_watcher_does_not_grow_with_the_keys_of_a_revision() {
    let keys = Vec::from_iter((0..5_000).map(|n| format!("{n:04}")));
    let queued_bytes = |watchers: usize| {
        let mut registry = Registry::new(Limits::default(), 5);
        let stream = registry.open();
        for key in &keys[1..=watchers] {
            let from_key = WatcherRequest {
                range_end: vec![0],
                ..create(key, 0)
            };
            registry.create(stream, &from_key, 5).unwrap();
        }
        publish(
            &mut registry,
            6,
            &Vec::from_iter(keys.iter().map(String::as_str)),
        );
        let stats = registry.stats();
        let events = (1..=watchers).map(|first| keys.len() - first);
        assert_eq!(stats.pending_events, events.sum::<usize>());
        stats.pending_bytes
    };
    assert!(queued_bytes(101) - queued_bytes(1) < 100 * 200);
}

#[test]
fn a_queued_revision_counts_whole_and_once() {
    let mut registry = Registry::new(Limits::default(), 5);
    let streams = [(); 3].map(|()| registry.open());
    for stream in streams {
        registry.create(stream, &create("k", 0), 5).unwrap();
    }
    publish_large(&mut registry, 6, "k");
    for stream in streams {
        assert!((100_000..102_000).contains(&registry.stats().pending_bytes));
        let small = Allowance {
            revision_bytes: 50_000,
            ..Allowance::default()
        };
        assert!(matches!(registry.take(stream, small), Work::TooLarge));
        assert_eq!(told(&mut registry, stream), ["0@6:k"]);
    }
    assert_eq!(registry.stats().pending_bytes, 0);
}

#[test]
fn the_streams_that_are_furthest_behind_lose_their_queues_first() {
    let limits = Limits {
        total_bytes: 350_000,
        ..Limits::default()
    };
    let mut registry = Registry::new(limits, 5);
    let streams = [(); 4].map(|()| registry.open());
    for (stream, revision) in streams.into_iter().zip(6..) {
        let key = format!("k{revision}");
        registry
            .create(stream, &create(&key, 0), revision - 1)
            .unwrap();
        publish_large(&mut registry, revision, &key);
        registry.request_progress(stream, revision);
    }
    assert!(registry.stats().pending_bytes < 350_000);
    assert!(
        matches!(registry.take(streams[0], Allowance::default()), Work::CatchUp(plan) if plan.from() == 6)
    );
    assert_eq!(told(&mut registry, streams[3]), ["0@9:k9", "-1@9"]);
}

/// The store can be ahead of a snapshot of which the registry has not heard.
#[test]
fn a_snapshot_does_not_answer_a_progress_request_for_a_later_revision() {
    let mut registry = Registry::new(Limits::default(), 20);
    let stream = registry.open();
    registry.create(stream, &create("k", 0), 20).unwrap();
    registry.request_progress(stream, 21);
    registry.snapshot_installed(20);
    assert_eq!(told(&mut registry, stream), [""; 0]);
    publish(&mut registry, 21, &["other"]);
    assert_eq!(told(&mut registry, stream), ["-1@21"]);
}

/// WA-22: after a snapshot, all watchers read history, except those with a future start revision.
#[test]
fn after_a_snapshot_all_but_future_watchers_read_history() {
    let mut registry = Registry::new(Limits::default(), 5);
    let stream = registry.open();
    registry.create(stream, &create("k", 0), 5).unwrap();
    registry.create(stream, &create("k", 50), 5).unwrap();
    publish(&mut registry, 6, &["k"]);
    publish(&mut registry, 7, &["other"]);
    registry.snapshot_installed(20);
    assert_eq!(registry.take_woken(), [stream]);
    assert!(matches!(
        registry.take(stream, Allowance::default()),
        Work::Deliver(_)
    ));
    let Work::CatchUp(plan) = registry.take(stream, Allowance::default()) else {
        panic!("behind");
    };
    // Reading starts after the last published revision, whether its events matched or not.
    assert_eq!(plan.from(), 8);
    let slice = plan.into_page(Events::default(), 21);
    assert!(registry.deliver_history(slice).is_empty());
    assert_eq!(registry.stats().unsynced, 0);
    publish(&mut registry, 21, &["k"]);
    assert_eq!(told(&mut registry, stream), ["0@21:k"]);
}

#[test]
fn a_closed_stream_leaves_no_watcher() {
    let mut registry = Registry::new(Limits::default(), 5);
    let stream = registry.open();
    registry.create(stream, &create("k", 0), 5).unwrap();
    registry.create(stream, &create("k", 2), 5).unwrap();
    publish(&mut registry, 6, &["k"]);
    registry.request_progress(stream, 9);
    registry.close(stream);
    publish(&mut registry, 9, &["k"]);
    let stats = registry.stats();
    assert_eq!(
        (
            stats.streams,
            stats.watchers,
            stats.unsynced,
            stats.pending_bytes
        ),
        (0, 0, 0, 0)
    );
    assert!(matches!(
        registry.take(stream, Allowance::default()),
        Work::Idle
    ));
}

#[test]
fn more_watchers_than_fit_into_the_queue_are_notified_in_turn() {
    let mut registry = Registry::new(Limits::within(256 << 20), 1);
    let stream = registry.open();
    let request = WatcherRequest {
        progress_notify: true,
        ..create("k", 0)
    };
    for _ in 0..6_000 {
        registry.create(stream, &request, 1).unwrap();
    }
    let mut notified = std::collections::BTreeSet::new();
    for _ in 0..3 {
        registry.tick(stream);
        let notifications = told(&mut registry, stream);
        assert!(notifications.len() <= 4_096);
        notified.extend(notifications);
    }
    assert_eq!(notified.len(), 6_000);
}

#[test]
fn new_watchers_of_old_history_do_not_hold_up_earlier_ones() {
    let mut registry = Registry::new(Limits::default(), 100);
    let stream = registry.open();
    registry.create(stream, &create("old", 1), 100).unwrap();
    registry.create(stream, &create("near", 100), 100).unwrap();
    // The history has ten pages, and a new watcher arrives after each page.
    for _ in 0..20 {
        let Work::CatchUp(plan) = registry.take(stream, Allowance::default()) else {
            panic!("behind");
        };
        let next = (plan.from() + 10).min(101);
        registry.deliver_history(plan.into_page(Events::default(), next));
        registry.create(stream, &create("new", 1), 100).unwrap();
    }
    let lags = registry.lags(stream);
    assert_eq!((lags[0].revisions, lags[1].revisions), (0, 0));
}

#[test]
fn a_busy_watcher_that_stays_behind_holds_up_a_new_one_for_one_scan() {
    let mut registry = Registry::new(Limits::default(), 100);
    let stream = registry.open();
    registry.create(stream, &create("busy", 98), 100).unwrap();
    let pages = [101, 102, 103, 104, 105, 106].map(|revision| {
        let Work::CatchUp(plan) = registry.take(stream, Allowance::default()) else {
            panic!("behind");
        };
        let from = plan.from();
        registry.deliver_history(plan.into_page(Events::default(), from + 1));
        publish(&mut registry, revision, &["busy"]);
        registry
            .create(stream, &create("quiet", 2), revision)
            .unwrap();
        from
    });
    assert_eq!(pages, [98, 99, 100, 2, 3, 4]);
}
