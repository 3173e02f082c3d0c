//! Compactions in the middle of one long batch of entries, during which the apply stage hears of no commit.

use std::cell::Cell;
use std::time::{Duration, Instant};

use ferrite_fixtures as fixtures;
use ferrite_mvcc::CompactionProgress;
use ferrite_node::recovery::assemble::assemble;
use ferrite_node::recovery::recover::recover_on;
use ferrite_node::stage::{apply, raft};
use ferrite_proto::etcdserverpb::{CompactionRequest, InternalRaftRequest};
use ferrite_proto::{LogIndex, Term};
use prost::Message as _;

use crate::received_snapshots::{config, disk};

/// The puts before each compaction, and after the last one.
const PUTS: usize = 200;

/// Applies one batch with puts of one key and this many compactions. Returns how many of them have finished.
fn finished(
    compactions: usize,
    entry_time: Duration,
    pause: Duration,
    commit_limit: usize,
    value_bytes: usize,
) -> usize {
    let ((_fs, disk), mut config) = (disk(1), config());
    config.batch_limit = commit_limit;
    config.maintenance.compaction_batch_limit = 20;
    config.maintenance.compaction_pause = pause;
    let recovered = recover_on(&disk, &config, None).expect("a member");
    let now = Cell::new(Instant::now());
    let mut stages = assemble::<()>(&config, recovered, 1, 1 << 32, now.get()).expect("stages");
    let put = InternalRaftRequest {
        put: Some(fixtures::put("k", "v".repeat(value_bytes))),
        ..Default::default()
    };
    let mut requests = vec![put.clone(); PUTS];
    for round in 1..=compactions {
        requests.push(InternalRaftRequest {
            compaction: Some(CompactionRequest {
                revision: (round * PUTS) as i64,
                physical: false,
            }),
            ..Default::default()
        });
        requests.extend(vec![put.clone(); PUTS]);
    }
    let entries = (1..).zip(requests).map(|(index, mut request)| {
        request.header = Some(fixtures::header(index));
        fixtures::entry(LogIndex(index), Term(2), request.encode_to_vec())
    });
    let job = raft::ApplyJob {
        entries: entries.collect(),
        ..Default::default()
    };
    let effects = stages.apply.step::<()>(
        apply::Input::Apply(job),
        || now.get(),
        |_| false,
        |_, _, _| now.set(now.get() + entry_time),
        // A compaction goes on when its hash is abandoned.
        |effects| effects.hashes.clear(),
    );
    let batches = effects.expect("it goes on").compacted.into_iter();
    (batches.filter(|batch| matches!(batch.progress, CompactionProgress::Finished(_)))).count()
}

#[test]
fn a_compaction_runs_between_slow_entries_but_lets_quick_ones_go_first() {
    let beside = |entry_time| finished(1, entry_time, Duration::ZERO, 20 * PUTS, 1);
    assert_eq!(beside(Duration::from_millis(20)), 1);
    assert_eq!(beside(Duration::from_micros(100)), 0);
}

#[test]
fn compactions_keep_up_with_writes_whatever_their_pause() {
    let with = |pause| finished(20, Duration::from_millis(1), pause, PUTS / 2, 1);
    assert!(with(Duration::ZERO) >= 18);
    assert!(with(Duration::from_secs(1)) >= 18);
}

#[test]
fn the_deletions_of_large_pairs_wait_for_a_commit_before_their_number_fills_one() {
    let of = |bytes| {
        finished(
            1,
            Duration::from_millis(20),
            Duration::ZERO,
            20 * PUTS,
            bytes,
        )
    };
    assert_eq!((of(30_000), of(50_000)), (1, 0));
}
