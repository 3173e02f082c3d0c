//! The queue of proposals before a model of raft, in simulated time: one device that syncs batches in order.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use ferrite_node::pacing::fair_queue::{
    Arrival, ConnectionId, Ending, FairQueue, Limits, Slot, cost,
};

const MB: usize = 1 << 20;
const UNLIMITED: Limits = Limits {
    window: u64::MAX,
    waiting_max: u64::MAX,
};

/// Clients on one connection. Each sends its next request when it has the answer.
#[derive(Clone, Copy)]
struct Clients {
    count: usize,
    bytes: usize,
    /// They use another member, and so bypass the queue.
    are_foreign: bool,
}

fn clients(count: usize, bytes: usize) -> Clients {
    Clients {
        count,
        bytes,
        are_foreign: false,
    }
}

/// Runs for 20 s at 50 MB/s. Returns the sorted latencies of each connection, without the first two seconds.
fn run(limits: Limits, sync: Duration, connections: &[Clients]) -> Vec<Vec<Duration>> {
    let start = Instant::now();
    let mut now = start;
    let mut queue = FairQueue::<(usize, Instant)>::new(limits);
    let mut in_raft = VecDeque::<(usize, Instant, Option<Slot>)>::new();
    let mut latencies = vec![Vec::new(); connections.len()];
    let all = connections.iter().enumerate();
    let mut sending: Vec<usize> = all.flat_map(|(at, some)| vec![at; some.count]).collect();
    while now < start + Duration::from_secs(20) {
        for at in sending.drain(..) {
            let (id, cost) = (ConnectionId(at as u64), cost(connections[at].bytes));
            if connections[at].are_foreign {
                in_raft.push_back((at, now, None));
            } else if let Arrival::Granted(slot) = queue.arrive(id, cost, now, None, || (at, now)) {
                in_raft.push_back((at, now, Some(slot)));
            }
        }
        while let Some(((at, sent), slot)) = queue.next_turn(now) {
            in_raft.push_back((at, sent, Some(slot.expect("no refusal"))));
        }
        let bytes: u64 = (in_raft.iter().map(|(at, ..)| cost(connections[*at].bytes))).sum();
        now += sync + Duration::from_micros(bytes / 50);
        for (at, sent, slot) in in_raft.drain(..) {
            if let Some(slot) = slot {
                queue.release(slot, Ending::Applied);
            }
            if (2..20).contains(&(now - start).as_secs()) {
                latencies[at].push(now - sent);
            }
            sending.push(at);
        }
    }
    latencies.iter_mut().for_each(|all| all.sort());
    latencies
}

fn paced(sync_ms: u64, connections: &[Clients]) -> Vec<Vec<Duration>> {
    let sync = Duration::from_millis(sync_ms);
    run(Limits::for_memory(None), sync, connections)
}

fn p99(sorted: &[Duration]) -> Duration {
    sorted[sorted.len() * 99 / 100]
}

#[test]
fn a_flood_delays_a_light_writer_by_one_window_on_any_member() {
    for flood in [clients(4_000, 20_000), clients(128, MB)] {
        for are_foreign in [false, true] {
            let light = Clients {
                are_foreign,
                ..clients(2, 900)
            };
            let seen = paced(5, &[flood, light]);
            let unpaced = run(UNLIMITED, Duration::from_millis(5), &[flood, light]);
            assert!(p99(&unpaced[1]) > Duration::from_millis(1_500));
            // The device writes a window in a third of a second.
            assert!(
                p99(&seen[1]) < Duration::from_millis(400),
                "{:?}",
                p99(&seen[1])
            );
            assert!(seen[0].len() * 2 > unpaced[0].len(), "the flood is served");
        }
    }
}

#[test]
fn equal_writers_keep_their_throughput() {
    for sync_ms in [1, 5] {
        for (connections, count) in [(1, 64), (1, 256), (4, 64), (256, 1)] {
            for bytes in [100, 4_000, MB] {
                let all = vec![clients(count, bytes); connections];
                let done = |seen: Vec<Vec<Duration>>| seen.iter().map(Vec::len).sum::<usize>();
                let unpaced = done(run(UNLIMITED, Duration::from_millis(sync_ms), &all));
                let paced = done(paced(sync_ms, &all));
                let case = format!("{connections} x {count} x {bytes}, {sync_ms} ms");
                assert!(paced * 10 >= unpaced * 9, "{case}: {paced} of {unpaced}");
            }
        }
    }
}

#[test]
fn a_light_writer_takes_no_throughput_from_heavy_ones_at_any_distance() {
    for sync_ms in [1, 5, 30, 200] {
        for heavy in [clients(4, 300_000), clients(512, 4_000), clients(32, MB)] {
            let alone = paced(sync_ms, &[heavy])[0].len();
            let beside = paced(sync_ms, &[heavy, clients(1, 900)])[0].len();
            assert!(
                beside * 10 >= alone * 9,
                "{sync_ms} ms: {beside} of {alone}"
            );
        }
    }
}

#[test]
fn floods_share_by_cost_and_not_by_their_number_of_calls() {
    let seen = paced(1, &[clients(64, MB), clients(1_024, MB / 4)]);
    let (large, small) = (seen[0].len() * 4, seen[1].len());
    assert!(large.abs_diff(small) * 4 < large, "{large} and {small}");
}

fn tiny(waiting_max: u64, now: Instant) -> (FairQueue<&'static str>, Slot) {
    let limits = Limits {
        window: 10,
        waiting_max,
    };
    let mut queue = FairQueue::new(limits);
    let Arrival::Granted(slot) = queue.arrive(ConnectionId(1), 100, now, None, || "first") else {
        panic!("a proposal of any size enters an idle queue");
    };
    (queue, slot)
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
    queue.release(slot, Ending::Abandoned);
    let Some(("second", Some(slot))) = queue.next_turn(now) else {
        panic!("one proposal finds out whether raft has room");
    };
    assert!(queue.next_turn(now).is_none());
    queue.release(slot, Ending::Applied);
    assert_eq!(queue.in_raft(), 0);
    assert!(matches!(queue.next_turn(now), Some(("third", Some(_)))));
}
