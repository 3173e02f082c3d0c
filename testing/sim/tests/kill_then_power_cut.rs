//! After a restart, a member may acknowledge the entries in its log without writing them again. A later power
//! failure must not lose them, although after a kill or a failed sync the last writes may only be in the page cache.

use std::collections::VecDeque;
use std::time::Instant;

use ferrite_fixtures as fixtures;
use ferrite_node::stage::log::Input;
use ferrite_node::stage::raft::PersistJob;
use ferrite_proto::{LogIndex, MemberId, Term};
use ferrite_sim::member::Member;
use ferrite_sim::plan::Plan;
use ferrite_sim::prng::Prng;

fn job(index: LogIndex) -> Input {
    let entry = |index| fixtures::entry(index, Term(2), vec![0x11; 300]);
    Input::Persist(PersistJob {
        hard_state: Some(fixtures::hard_state(Term(2), MemberId::NONE, LogIndex(1))),
        entries: vec![entry(index), entry(index + 1)],
        must_sync: true,
        ..PersistJob::default()
    })
}

/// Starts the member and returns the last index of its log.
fn start(member: &mut Member, plan: &Plan) -> LogIndex {
    member
        .start(1, plan, Instant::now(), None)
        .expect("the member starts");
    member.running.as_ref().map_or(LogIndex::ZERO, |running| {
        running.stages.raft.core().last_index()
    })
}

#[test]
fn entries_read_at_a_restart_survive_a_later_power_failure() {
    let mut grown = 0;
    for operations in 0..60 {
        for seed in 0..8 {
            let plan = Plan {
                segment_bytes: 3_000,
                ..Plan::draw(&mut Prng::new(seed))
            };
            let mut member =
                Member::new(0, 1, MemberId::NONE, &plan, seed, None).expect("an empty disk");
            let first = start(&mut member, &plan);
            member.disk.fail_after(Some(operations));
            let mut next = first + 1;
            while let Some(running) = &mut member.running {
                let mut batch = VecDeque::from([job(next)]);
                if running.stages.log.step(&mut batch).is_err() {
                    break;
                }
                next += 2;
            }
            member.crash(false);
            let found = start(&mut member, &plan);
            grown += u64::from(found >= next);
            member.crash(true);
            let left = start(&mut member, &plan);
            assert!(
                left >= found,
                "after {operations} operations, seed {seed}: the log ended at {found}, and at {left} after a power cut"
            );
        }
    }
    assert!(grown > 0, "no kill left anything unsynced that was found");
}
