//! Who waits, who is refused and whose connection is closed.

use std::pin::pin;

use bytes::Bytes;
use futures_util::FutureExt as _;

use super::*;

const MIB: usize = 1 << 20;
/// The send budget under the limit of the tests.
const SEND_BUDGET: usize = 16 * MIB;

fn memory() -> Arc<ClientMemory> {
    ClientMemory::new(Budget::of(Some(128 << 20)), Arc::default())
}

fn call(all: &Arc<ClientMemory>) -> Arc<CallMemory> {
    let activity = Arc::new(Activity::new(Instant::now()));
    all.connection(&activity, "client".into()).call()
}

#[test]
fn a_call_waits_for_its_own_client_and_never_for_another() {
    let all = memory();
    let (stopped, other) = (call(&all), call(&all));
    let _held = stopped.reserve_unsent(10 * SEND_BUDGET);
    assert!(!stopped.has_room() && !stopped.connection.call().has_room());
    assert!(other.has_room() && other.wait_to_keep().now_or_never().is_some());
    let piece = other.reserve_unsent(SMALL_BYTES);
    let mut waits = pin!(other.wait_for_room());
    assert!(waits.as_mut().now_or_never().is_none());
    drop(piece);
    assert!(waits.now_or_never().is_some());
}

#[test]
fn a_paused_call_does_not_stop_the_others_of_its_connection() {
    let all = memory();
    let _held = call(&all).keep(SEND_BUDGET / 2);
    let paused = call(&all);
    let _revision = [paused.keep(2 * MIB), paused.reserve_unsent(SMALL_BYTES)];
    let sibling = paused.connection.call();
    assert!(!paused.has_room() && sibling.has_room());
    assert!(sibling.wait_to_keep().now_or_never().is_some());
    let many = [(); 32].map(|()| paused.connection.call().reserve_unsent(SMALL_BYTES));
    assert!(!sibling.has_room());
    drop(many);
    assert!(sibling.has_room());
}

#[test]
fn slow_clients_leave_room_for_reads_and_reads_for_live_events() {
    let all = memory();
    let (slow, fast) = (call(&all), call(&all));
    slow.connection.is_slow.store(true, Ordering::Relaxed);
    let room = || {
        [
            slow.has_large_room(Need::Modest),
            fast.has_large_room(fast.need_to_read(MIB)),
            fast.has_large_room(fast.need_to_read(100_000)) && slow.has_large_room(Need::Live),
        ]
    };
    let _half = call(&all).keep(SEND_BUDGET / 2);
    assert_eq!(room(), [false, true, true]);
    assert!(fast.has_large_room(Need::Optional));
    let quarter = call(&all).keep(SEND_BUDGET / 4);
    assert!(!fast.has_large_room(Need::Optional) && room() == [false, true, true]);
    let _eighth = call(&all).keep(SEND_BUDGET / 8);
    assert_eq!(room(), [false, false, true]);
    let mut waits = pin!(fast.wait_for_large_room(Need::Read));
    assert!(waits.as_mut().now_or_never().is_none());
    drop(quarter);
    assert!(waits.now_or_never().is_some());
}

#[test]
fn the_pieces_of_many_slow_clients_leave_room_for_a_quick_one() {
    let all = memory();
    let _pieces = [(); 400].map(|()| call(&all).reserve_unsent(3 * SMALL_BYTES));
    assert!(!call(&all).has_large_room(Need::Optional) && call(&all).has_large_room(Need::Read));
}

#[test]
fn a_client_that_has_caught_up_is_not_slow() {
    let all = memory();
    let slow = call(&all);
    let _half = call(&all).keep(SEND_BUDGET / 2);
    slow.connection.is_slow.store(true, Ordering::Relaxed);
    let unsent = slow.reserve_unsent(100);
    all.check(Instant::now());
    assert!(!slow.has_large_room(Need::Read));
    drop(unsent);
    all.check(Instant::now());
    assert!(slow.has_large_room(Need::Read));
}

#[test]
fn a_client_is_not_closed_while_the_member_sorts_for_it() {
    let all = memory();
    let waiting = call(&all);
    let _list = waiting.keep_for_work(SEND_BUDGET);
    all.check(Instant::now() + STALL_TIME_LONG);
    assert!(waiting.is_scarce() && !waiting.connection.activity.evicted());
}

#[test]
fn slow_uploads_and_long_keys_leave_room_for_other_requests() {
    let all = memory();
    let clients = [(); 40].map(|()| call(&all));
    let upload = |client: &Arc<CallMemory>| client.reserve_request(MIB).ok();
    let mut uploads: Vec<_> = clients.iter().map_while(upload).collect();
    assert!(upload(&call(&all)).is_none());
    let mut arrivals: Vec<_> = clients.iter().map(|it| it.arrival()).collect();
    // The second check refuses none of those that the first has admitted.
    for _ in 0..2 {
        arrivals.retain_mut(|it| it.check(MIB, STALL_TIME, false).is_ok());
        assert_eq!(arrivals.len(), 18);
    }
    uploads.truncate(20);
    assert!(upload(&clients[39]).is_none() && upload(&call(&all)).is_some());
    drop(arrivals);
    assert!(
        upload(&clients[39]).is_some(),
        "quick requests do not count"
    );
    drop(uploads);
    let watchers = std::iter::from_fn(|| clients[0].reserve_lasting(MIB).ok());
    assert_eq!(watchers.take(100).collect::<Vec<_>>().len(), 9);
}

#[test]
fn stalled_connections_are_closed_only_when_others_need_their_memory() {
    let all = memory();
    let [large, small, reading] = [(); 3].map(|()| call(&all));
    let _held = [
        large.keep(SEND_BUDGET / 2),
        small.keep(10),
        reading.keep(MIB),
    ];
    let closed = || [&large, &small, &reading].map(|it| it.connection.activity.evicted());
    let later = Instant::now() + STALL_TIME;
    all.check(later);
    assert_eq!(closed(), [false; 3]);
    let _more = reading.keep(SEND_BUDGET);
    reading.record_progress(SMALL_BYTES);
    all.check(later);
    assert_eq!(closed(), [true, false, false]);
}

#[test]
fn a_client_that_stops_within_its_requests_is_closed_and_one_that_waits_is_not() {
    let all = memory();
    let [stopped, waiting] = [(); 2].map(|()| call(&all));
    let _held = [
        stopped.count_request(12 * MIB),
        stopped.await_request(12 * MIB),
        waiting.count_request(12 * MIB),
    ];
    all.check(Instant::now() + STALL_TIME);
    assert_eq!(
        [stopped, waiting].map(|it| it.connection.activity.evicted()),
        [true, false]
    );
}

#[test]
fn a_client_that_reads_none_of_its_small_responses_is_refused_and_then_closed() {
    let all = memory();
    let connection = Arc::clone(&call(&all).connection);
    let answer = || {
        let call = connection.call();
        call.reserve_request(CALL_BYTES).ok()?;
        Some(call.track(Bytes::from_static(b"ok"), true))
    };
    let unread: Vec<_> = std::iter::from_fn(answer).take(100_000).collect();
    assert!(unread.len() < 5_000, "{}", unread.len());
    all.check(Instant::now() + STALL_TIME);
    assert!(connection.activity.evicted());
}

#[test]
fn bytes_count_until_their_last_holder_drops_them() {
    let all = memory();
    let (first, second) = (call(&all), call(&all));
    let part = first.track(Bytes::from(vec![3; MIB]), false).slice(10..20);
    let value = Arc::new(());
    let holders = [&first, &second].map(|it| it.keep_shared(&value, 2 * MIB));
    assert_eq!(
        (all.usage.responses.get(), &part[..]),
        (3 * MIB, &[3; 10][..])
    );
    let held: Vec<_> = all.holders().iter().map(|it| it.1).collect();
    assert_eq!(held, [3 * MIB, 2 * MIB]);
    let [one, other] = holders;
    drop((part, one));
    assert_eq!(all.usage.responses.get(), 2 * MIB);
    drop(other);
    let small: Vec<_> = (0..1024).map(|_| first.reserve_unsent(1024)).collect();
    assert_eq!(all.usage.responses.get(), MIB);
    drop((small, first, second));
    all.check(Instant::now());
    assert_eq!(
        (all.usage.responses.get(), all.connections.lock().list.len()),
        (0, 0)
    );
}

#[test]
fn a_flood_of_requests_leaves_room_for_other_connections_and_small_requests() {
    let all = memory();
    let flooding = call(&all);
    let flood: Vec<_> = (0..100)
        .filter_map(|_| flooding.reserve_request(MIB).ok())
        .collect();
    let others: Vec<_> = (0..100)
        .filter_map(|_| call(&all).reserve_request(MIB).ok())
        .collect();
    assert_eq!((flood.len(), others.len()), (27, 5));
    let busy = call(&all);
    let small: Result<Vec<_>, _> = (0..100).map(|_| busy.reserve_request(8 << 10)).collect();
    assert!(small.is_ok());
    let rest = flooding.count_request(100 * MIB);
    assert!(call(&all).reserve_request(20_000).is_ok());
    drop((flood, others, small, rest));
    assert_eq!(all.usage.requests.get(), 0);
}

#[test]
fn lists_that_nobody_reads_do_not_make_the_budget_scarce() {
    let all = memory();
    let stopped = [(); 200].map(|()| call(&all));
    let _kept = stopped.each_ref().map(|it| it.keep(it.list_bytes()));
    assert!(all.usage.responses.get() > SEND_BUDGET / 8);
    assert!(!call(&all).is_scarce());
}
