//! Histories that the checker must accept, and histories that it must refuse.

use std::time::Duration;

use crate::checker::{check_calls, check_last_writes, check_leases, first_difference};
use crate::history::Class::{self, *};
use crate::history::{Call, Event, Guard, Response, Tenure, Transaction, Write};

fn put(revision: i64, key: &str, list: &[u64]) -> Event {
    let (key, list) = (key.to_owned(), Some(list.to_vec()));
    Event {
        revision,
        key,
        list,
    }
}

fn deletion(revision: i64, key: &str) -> Event {
    let (key, list) = (key.to_owned(), None);
    Event {
        revision,
        key,
        list,
    }
}

/// A call without a response, which appends its ID to these keys.
fn append(id: u64, began: u64, keys: &[&str]) -> Call {
    let writes = keys.iter().map(|key| Write::Append((*key).to_owned()));
    Call {
        at: 0,
        began: Duration::from_secs(began),
        transaction: Transaction {
            id,
            writes: writes.collect(),
            ..Transaction::default()
        },
        response: None,
    }
}

fn read(began: u64, revision: i64, found: &[(&str, Option<&Event>)]) -> Call {
    let mut call = append(100 + began, began, &[]).answered(began + 1, revision, true);
    call.transaction.reads = found.iter().map(|(key, _)| (*key).to_owned()).collect();
    let found = found.iter().map(|(_, event)| event.cloned());
    call.response.as_mut().expect("a response").found = found.collect();
    call
}

impl Call {
    fn answered(mut self, ended: u64, revision: i64, succeeded: bool) -> Self {
        self.response = Some(Response {
            ended: Duration::from_secs(ended),
            revision,
            succeeded,
            found: Vec::new(),
        });
        self
    }

    fn guarded(mut self, guard: Guard) -> Self {
        self.transaction.guards.push(guard);
        self
    }

    fn if_unchanged(self, key: &str, revision: i64) -> Self {
        self.guarded(Guard::Unchanged(key.to_owned(), revision))
    }
}

/// Transaction 1 has written `x` by second 10, and transaction 2 has written `x` and `y` between the seconds 20 and 30.
fn first_events() -> [Event; 3] {
    [put(2, "x", &[1]), put(3, "x", &[1, 2]), put(3, "y", &[2])]
}

#[track_caller]
fn check(more_calls: &[Call], more_events: &[Event], expected: &[Class]) {
    let first = append(1, 0, &["x"]).answered(10, 2, true);
    let second = append(2, 20, &["x", "y"]).answered(30, 3, true);
    let calls = [&[first, second], more_calls].concat();
    let anomalies = check_calls(&calls, &[&first_events(), more_events].concat());
    let classes: Vec<Class> = anomalies.iter().map(|it| it.class).collect();
    assert_eq!(classes, expected, "{anomalies:#?}");
}

#[test]
fn concurrent_and_unanswered_calls_may_take_any_order() {
    let [old, x, y] = &first_events();
    let calls = [
        read(21, 2, &[("x", Some(old)), ("y", None)]),
        read(25, 3, &[("x", Some(x)), ("y", Some(y))]),
        append(3, 5, &["y"]).if_unchanged("y", 3),
        append(4, 5, &["x"]),
        append(5, 40, &["x"])
            .if_unchanged("x", 2)
            .answered(41, 4, false),
    ];
    check(&calls, &[put(4, "y", &[2, 3])], &[]);
}

#[test]
fn lost_writes_are_refused() {
    let call = append(3, 40, &["x"]);
    check(&[call.clone().answered(41, 4, true)], &[], &[LostWrite]);
    // The append replaces that of transaction 2.
    check(&[call], &[put(4, "x", &[1, 3])], &[WrongWrite]);
}

#[test]
fn a_recovery_must_keep_the_last_acknowledged_write_of_each_key() {
    let calls = [
        append(1, 0, &["x"]).answered(10, 2, true),
        append(2, 20, &["x", "y"]).answered(30, 3, true),
        append(3, 40, &["y"]),
    ];
    let [old, x, y] = first_events();
    for (found, lost) in [
        ([Some(x.clone()), Some(y.clone())], 0),
        ([Some(x.clone()), Some(put(4, "y", &[2, 3]))], 0),
        ([Some(old), Some(y)], 1),
        ([Some(x.clone()), Some(put(3, "y", &[3]))], 1),
        ([Some(x), None], 1),
    ] {
        assert_eq!(check_last_writes(&calls, &found).len(), lost, "{found:?}");
    }
}

#[test]
fn a_transaction_must_write_completely_and_once() {
    let (x, y) = (put(4, "x", &[1, 2, 3]), put(5, "y", &[2, 3]));
    let both = [append(3, 40, &["x", "y"])];
    check(&both, std::slice::from_ref(&x), &[WrongWrite]);
    check(&both, &[x.clone(), y], &[WrongWrite]);
    let twice = [x, put(5, "x", &[1, 2, 3, 3])];
    check(&[append(3, 40, &["x"])], &twice, &[WrongWrite]);
}

#[test]
fn writes_that_no_response_or_request_explains_are_refused() {
    let (call, events) = (append(3, 40, &["x"]), [put(4, "x", &[1, 2, 3])]);
    check(&[], &events, &[WrongWrite]);
    check(&[], &[deletion(4, "x")], &[WrongWrite]);
    check(
        &[call.clone().answered(41, 3, false)],
        &events,
        &[WrongWrite],
    );
    check(&[call.answered(41, 5, true)], &events, &[WrongWrite]);
}

#[test]
fn write_skew_and_a_refusal_without_a_reason_are_refused() {
    let calls = [
        append(3, 40, &["x"]).if_unchanged("y", 3),
        append(4, 40, &["y"]).if_unchanged("x", 3),
    ];
    let (x, y) = (put(4, "x", &[1, 2, 3]), put(5, "y", &[2, 4]));
    check(&calls, &[x.clone(), y], &[WrongWrite]);
    check(&calls, &[x, put(4, "y", &[2, 4])], &[WrongWrite]);
    check(
        &[calls[0].clone().answered(41, 3, false)],
        &[],
        &[WrongRead],
    );
}

#[test]
fn fractured_and_uncommitted_reads_are_refused() {
    let ([_, x, _], uncommitted) = (&first_events(), put(4, "x", &[1, 2, 3]));
    for call in [
        read(25, 3, &[("x", Some(x)), ("y", None)]),
        read(25, 2, &[("x", Some(x)), ("y", None)]),
        read(40, 3, &[("x", Some(&uncommitted))]),
        read(40, 4, &[("x", Some(x))]),
    ] {
        check(&[call], &[], &[WrongRead]);
    }
}

#[test]
fn an_order_against_real_time_is_refused() {
    let [old, x, _] = &first_events();
    check(&[read(31, 2, &[("x", Some(old))])], &[], &[StaleRead]);
    // The write has not ended, but the first read has seen it.
    let reads = [
        read(22, 3, &[("x", Some(x))]),
        read(25, 2, &[("x", Some(old))]),
    ];
    check(&reads, &[], &[StaleRead]);
    let (y, z) = (put(4, "y", &[2, 4]), put(5, "z", &[3]));
    let writes = [
        append(3, 40, &["z"]).answered(41, 5, true),
        append(4, 50, &["y"]),
    ];
    check(&writes, &[y.clone(), z], &[WrongOrder]);
    let from_the_future = [read(40, 4, &[("y", Some(&y))]), append(4, 50, &["y"])];
    check(&from_the_future, &[y], &[WrongOrder]);
}

#[test]
fn only_the_oldest_key_holds_the_lock() {
    let call = |key: &str| [append(3, 40, &["z"]).guarded(Guard::HoldsLock(key.to_owned()))];
    let queue = [put(4, "lock/a", &[]), put(5, "lock/b", &[])];
    let early = [&queue[..], &[put(6, "z", &[3])]].concat();
    check(&call("lock/a"), &early, &[]);
    check(&call("lock/b"), &early, &[SharedLock]);
    let late = [&queue[..], &[deletion(6, "lock/a"), put(7, "z", &[3])]].concat();
    check(&call("lock/b"), &late, &[]);
    check(&call("lock/a"), &late, &[WrongWrite, SharedLock]);
}

#[test]
fn a_lease_must_last_as_long_as_it_was_promised() {
    let events = [put(2, "lock/a", &[]), deletion(3, "lock/a")];
    let (key, safe_until) = ("lock/a".to_owned(), Duration::from_secs(10));
    let tenures = [Tenure { key, safe_until }];
    let count = |call| check_leases(&tenures, &[call], &events).len();
    assert_eq!(
        [read(5, 2, &[]), read(10, 3, &[]), read(5, 3, &[])].map(count),
        [0, 0, 1]
    );
}

#[test]
fn a_watcher_may_not_miss_or_repeat_an_event() {
    let events = first_events();
    let [a, b, c] = events.clone();
    assert_eq!(first_difference(&events[..2], &events), None);
    for told in [[b.clone(), c.clone()], [a.clone(), a.clone()], [a, c]] {
        assert!(first_difference(&told, &events).is_some(), "{told:?}");
    }
    check(&[], &[put(5, "lock/a", &[])], &[WrongWatch]);
}
