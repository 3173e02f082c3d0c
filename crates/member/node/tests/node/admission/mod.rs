//! What admission promises about floods and overload, as counts in simulated time.

mod model;

use std::time::{Duration, Instant};

use ferrite_node::admission::queue::{Arrival, ConnectionId, Ending, FairQueue, Sizes, Slot};
use model::{BYTES_PER_MS, Clients, RUN_MS, Seen, UNLIMITED, run};

const MB: usize = 1 << 20;

fn clients(waiting_callers: usize, bytes: usize) -> Clients {
    Clients {
        member: 0,
        shares: None,
        bytes,
        timeout_ms: Some(10_000),
        waiting_callers,
        arrivals: |_| 0,
    }
}

/// The device serves about one of these writes in a millisecond.
fn at_rate(arrivals: fn(u64) -> usize) -> Clients {
    Clients {
        arrivals,
        ..clients(0, BYTES_PER_MS as usize - 1024)
    }
}

fn light(member: usize) -> Clients {
    Clients {
        member,
        arrivals: |ms| usize::from(ms % 7 == 0),
        ..clients(0, 900)
    }
}

fn admitted(delays: impl Fn(u64) -> (u64, u64), connections: &[Clients]) -> Vec<Seen> {
    run(Sizes::for_memory(None), delays, connections)
}

fn local(_: u64) -> (u64, u64) {
    (1, 1)
}

#[test]
fn a_flood_hardly_delays_a_light_writer_on_any_member() {
    for flood in [clients(2_000, 20_000), clients(128, MB)] {
        for member in [0, 1] {
            let both = [flood, light(member)];
            let (seen, unlimited) = (admitted(local, &both), run(UNLIMITED, local, &both));
            assert!(unlimited[1].latency(99, 0) > 700);
            assert!(seen[1].latency(99, 0) < 150, "{}", seen[1].latency(99, 0));
            assert!(seen[0].answers.len() * 4 > unlimited[0].answers.len() * 3);
            assert_eq!(seen[0].failures, [0; 0]);
        }
    }
}

#[test]
fn a_flood_at_all_members_does_not_open_their_windows() {
    for (flood, limit) in [(clients(1_000, 20_000), 150), (clients(32, MB), 400)] {
        let floods = [0, 1, 2].map(|member| Clients { member, ..flood });
        let seen = admitted(local, &[[0, 1, 2].map(light), floods].concat());
        assert!(seen[0].latency(99, 0) < limit, "{}", seen[0].latency(99, 0));
    }
}

#[test]
fn heavy_writers_keep_nine_tenths_of_their_rate_on_a_long_link() {
    for heavy in [clients(4, 300_000), clients(512, 4_000), clients(32, MB)] {
        let [seen, unlimited] = [Sizes::for_memory(None), UNLIMITED]
            .map(|it| run(it, |_| (1, 200), &[heavy, light(0)])[0].answers.len());
        assert!(
            seen * 10 >= unlimited * 9,
            "{} bytes: {seen} of {unlimited}",
            heavy.bytes
        );
    }
}

#[test]
fn a_second_large_write_does_not_wait_for_the_round_trip_of_the_first() {
    let large = Clients {
        arrivals: |ms| usize::from(ms % 40 == 0),
        ..clients(0, MB)
    };
    let seen = admitted(|_| (1, 30), &[large, light(0)]).remove(0);
    assert_eq!(seen.failures.len(), 0);
    assert!(seen.latency(99, 5_000) < 200, "{}", seen.latency(99, 5_000));
}

#[test]
fn the_window_follows_a_link_or_a_disk_that_becomes_slow() {
    for slow in [(1, 200), (100, 1), (500, 1)] {
        let delays = |ms| if ms < 5_000 { local(ms) } else { slow };
        let seen = admitted(delays, &[at_rate(|ms| usize::from(ms % 8 == 0))]).remove(0);
        assert!(
            seen.latency(90, 15_000) < 3 * slow.0 + 2 * slow.1,
            "{}",
            seen.latency(90, 15_000)
        );
        assert_eq!(seen.failures, [0; 0]);
    }
}

#[test]
fn a_steady_writer_with_short_deadlines_gets_its_rate_on_a_long_link() {
    let steady = Clients {
        timeout_ms: Some(700),
        ..at_rate(|ms| usize::from(ms % 4 == 0))
    };
    for (long_from, settled) in [(0, 1_500), (5_000, 9_000)] {
        let delays = |ms| if ms < long_from { local(ms) } else { (1, 400) };
        let last = admitted(delays, &[steady])[0].failures.last().copied();
        assert!(last < Some(settled), "{last:?}");
    }
}

#[test]
fn the_first_burst_on_a_long_link_does_not_wait_for_the_window_to_grow() {
    let burst = at_rate(|ms| if ms == 5_000 { 150 } else { 0 });
    assert!(admitted(|_| (1, 200), &[burst, light(0)])[0].latency(100, 0) < 400);
}

#[test]
fn a_flood_at_another_member_gets_no_modest_writer_refused() {
    let modest = Clients {
        member: 1,
        ..at_rate(|ms| usize::from(ms % 13 == 0))
    };
    for delays in [(1, 1), (20, 1), (1, 200)] {
        assert_eq!(
            admitted(|_| delays, &[modest, clients(64, MB)])[0]
                .failures
                .len(),
            0,
            "{delays:?}"
        );
    }
}

#[test]
fn large_writes_get_their_turn_beside_hundreds_of_connections() {
    let all = [vec![clients(2, MB)], vec![clients(1, 20_000); 300]].concat();
    assert!(admitted(local, &all)[0].latency(90, 0) < 1_000);
}

#[test]
fn a_caller_that_gives_up_at_once_does_not_get_around_the_window() {
    let hasty = Clients {
        timeout_ms: Some(5),
        arrivals: |ms| usize::from(ms % 10 == 0),
        ..clients(0, MB)
    };
    assert!(admitted(local, &[light(1), hasty])[0].latency(99, 0) < 150);
}

#[test]
fn equal_writers_keep_most_of_their_throughput() {
    for sync_ms in [1, 5, 30] {
        for (connections, count) in [(1, 64), (32, 1)] {
            for bytes in [40_000, MB] {
                let all = vec![clients(count, bytes); connections];
                let done = |sizes| {
                    run(sizes, |_| (sync_ms, 1), &all)
                        .iter()
                        .map(|it| it.answers.len())
                        .sum::<usize>()
                };
                let (seen, unlimited) = (done(Sizes::for_memory(None)), done(UNLIMITED));
                assert!(
                    seen * 10 >= unlimited * 7,
                    "{connections} x {count} x {bytes}, {sync_ms} ms: {seen} of {unlimited}"
                );
            }
        }
    }
}

#[test]
fn floods_share_by_cost_and_not_by_their_number_of_calls() {
    let seen = admitted(local, &[clients(32, MB), clients(512, MB / 4)]);
    let (large, small) = (seen[0].answers.len() * 4, seen[1].answers.len());
    assert!(large.abs_diff(small) * 4 < large, "{large} and {small}");
}

#[test]
fn twice_the_capacity_is_served_from_a_short_queue() {
    let shared = at_rate(|ms| usize::from(ms % 25 == 0));
    let hasty = Clients {
        timeout_ms: Some(700),
        ..at_rate(|_| 2)
    };
    for heavy in [vec![at_rate(|_| 2)], vec![hasty], vec![shared; 50]] {
        let seen = admitted(local, &[vec![light(0)], heavy].concat());
        let answers: usize = seen[1..].iter().map(|it| it.answers.len()).sum();
        assert!(answers as u64 > RUN_MS * 7 / 10, "{answers}");
        assert!(seen[1].latency(95, 6_000) < 500);
        assert_eq!(seen[0].failures, [0; 0]);
    }
}

#[test]
fn an_overload_of_many_slow_connections_is_cut() {
    let slow = at_rate(|ms| usize::from(ms % 300 == 0));
    let seen = admitted(local, &[slow; 600]);
    let quick = seen
        .iter()
        .filter(|it| {
            it.answers
                .iter()
                .all(|answer| answer.0 < 20_000 || answer.1 < 1_000)
        })
        .count();
    assert!(quick > 540, "{quick}");
    assert!(
        seen.iter()
            .all(|it| it.answers.iter().any(|answer| answer.0 > 20_000))
    );
}

#[test]
fn short_deadlines_get_no_patient_write_of_their_connection_refused() {
    let patient = Clients {
        timeout_ms: Some(30_000),
        ..at_rate(|ms| if ms < 5_000 { 2 } else { 0 })
    };
    let hasty = Clients {
        shares: Some(0),
        timeout_ms: Some(2_000),
        arrivals: |_| 1,
        ..light(0)
    };
    let seen = admitted(local, &[patient, hasty]);
    assert_eq!(seen[0].failures.len(), 0);
    assert!(!seen[1].failures.is_empty());
}

#[test]
fn small_writes_that_pile_up_behind_a_fixed_number_of_callers_are_no_overload() {
    for timeout_ms in [Some(1_000), Some(10_000)] {
        let small = Clients {
            shares: Some(0),
            timeout_ms,
            ..light(0)
        };
        let seen = admitted(local, &[clients(1_000, 300_000), small]);
        assert_eq!(seen[0].failures.len(), 0);
    }
}

#[test]
fn callers_that_do_not_back_off_do_not_keep_an_overload_going() {
    let load = Clients {
        waiting_callers: 400,
        ..at_rate(|ms| if ms < 8_000 { 2 } else { 0 })
    };
    let last = admitted(local, &[load])[0].failures.last().copied();
    assert!(matches!(last, Some(8_000..22_000)), "{last:?}");
}

#[test]
fn refusals_end_with_the_overload_and_a_later_burst_passes() {
    let load = at_rate(|ms| match ms {
        ..20_000 => 2,
        25_000 => 4_000,
        _ => usize::from(ms % 2 == 0),
    });
    let last = admitted(local, &[load])[0].failures.last().copied();
    assert!(matches!(last, Some(19_900..20_100)), "{last:?}");
}

#[test]
fn a_long_queue_that_is_served_in_time_causes_no_refusal() {
    let fixed_number = Clients {
        waiting_callers: 6_000,
        ..at_rate(|_| 0)
    };
    let without_deadline = Clients {
        timeout_ms: None,
        ..at_rate(|_| 2)
    };
    let bursts = [
        at_rate(|ms| if ms < 100 { 60 } else { 0 }),
        at_rate(|ms| if ms < 3_000 { 2 } else { 0 }),
    ];
    for load in bursts.into_iter().chain([fixed_number, without_deadline]) {
        assert_eq!(admitted(local, &[load])[0].failures, [0; 0]);
    }
    let standstill = |ms| {
        if (5_000..5_010).contains(&ms) {
            (8_000, 1)
        } else {
            local(ms)
        }
    };
    assert_eq!(
        admitted(standstill, &[at_rate(|ms| usize::from(ms % 2 == 0))])[0].failures,
        [0; 0]
    );
}

fn tiny(waiting_max: u64, now: Instant) -> (FairQueue<&'static str>, Slot) {
    let sizes = Sizes {
        window_min: 10,
        window_max: 1_000,
        light: 0,
        waiting_max,
    };
    let mut queue = FairQueue::new(sizes, now, Duration::ZERO);
    let Arrival::Granted(slot) = queue.arrive(ConnectionId(1), 500, now, None, || "first") else {
        panic!("a proposal of any size enters an idle queue");
    };
    (queue, slot)
}

#[test]
fn a_turn_that_comes_too_late_for_a_commit_is_refused() {
    let start = Instant::now();
    let ((mut queue, slot), at) = (tiny(u64::MAX, start), |ms| {
        start + Duration::from_millis(ms)
    });
    queue.arrive(ConnectionId(1), 1, start, Some(at(110)), || "late");
    queue.arrive(ConnectionId(1), 1, start, Some(at(300)), || "timely");
    queue.release(slot, Ending::Applied, at(100));
    assert!(matches!(queue.next_turn(at(100)), Some(("late", None))));
    assert!(matches!(
        queue.next_turn(at(100)),
        Some(("timely", Some(_)))
    ));
}

#[test]
fn a_lost_proposal_does_not_hold_the_window_until_its_timeout() {
    let start = Instant::now();
    let ((mut queue, _lost), later) = (tiny(u64::MAX, start), start + Duration::from_secs(1));
    queue.arrive(ConnectionId(1), 100, start, None, || "second");
    let Some(("second", Some(slot))) = queue.next_turn(later) else {
        panic!("one proposal finds out whether raft has room");
    };
    queue.release(slot, Ending::Applied, later);
    assert_eq!(queue.in_raft(), 0);
}

#[test]
fn a_full_queue_refuses_the_flooding_client_and_not_a_new_one() {
    let now = Instant::now();
    let (mut queue, _slot) = tiny(200, now);
    for (connection, caller) in [(1, "second"), (1, "third"), (2, "newcomer")] {
        assert!(queue.next_turn(now).is_none());
        queue.arrive(ConnectionId(connection), 100, now, None, || caller);
    }
    assert!(matches!(queue.next_turn(now), Some(("third", None))));
    assert!(queue.next_turn(now).is_none());
}

#[test]
fn an_abandoned_proposal_counts_until_a_later_one_is_applied() {
    let now = Instant::now();
    let (mut queue, slot) = tiny(u64::MAX, now);
    for caller in ["second", "third"] {
        queue.arrive(ConnectionId(1), 1, now, None, || caller);
    }
    queue.release(slot, Ending::Abandoned, now);
    let Some(("third", Some(slot))) = queue.next_turn(now) else {
        panic!("one proposal finds out whether raft has room");
    };
    assert!(queue.next_turn(now).is_none());
    queue.release(slot, Ending::Applied, now);
    assert_eq!(queue.in_raft(), 0);
    assert!(matches!(queue.next_turn(now), Some(("second", Some(_)))));
}
