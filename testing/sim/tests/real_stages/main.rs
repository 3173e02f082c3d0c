//! A model checker for the production stages: raft, log, apply and commit, with the production start, on simulated disks.
//!
//! A model is a small cluster, whose first member leads, and a few events. [`search`] tries the events in every order and at
//! every member, with every choice of a few delays. [`checks`] sees each step, and [`healing`] each state without a delay.
//! `FERRITE_MODEL_FAULTS` sets the number of delays.
//!
//! The models ask only leaders for changes of the membership. They leave out torn writes, the comparison of disks, and clocks, which the
//! simulator has. The check for a whole cluster stops a removed member after two heartbeats of the leader. A real member runs until half
//! of the voters have confirmed its removal; the simulator runs that decision.
#![allow(clippy::print_stdout)] // the number of states shows what a run has covered

mod checks;
mod cluster;
mod consensus;
mod events;
mod healing;
mod item;
mod machine;
mod machines;
mod search;
mod table;

use cluster::Queue;
use events::Event::{self, *};
use item::Stage;

#[derive(Clone, Copy)]
struct Model {
    name: &'static str,
    voters: usize,
    /// Members that run with an empty log, and wait until they are added.
    newcomers: usize,
    /// A newcomer that never starts.
    absent: Option<usize>,
    pre_vote: bool,
    /// Whether each batch is committed to the database. The leader then keeps no log for followers that lag.
    commits: bool,
    /// Whether all members must follow their leader while the log of one is delayed.
    hides_disk: bool,
    /// These happen first, in this order and without delays: each event, its member, and the queues that are delayed during it.
    /// What they have delayed is lost.
    before: &'static [(Event, usize, &'static [Queue])],
    /// Each happens at most once.
    events: &'static [Event],
    may_delay: fn(Stage) -> bool,
    /// A model with many states has this many delays fewer than the others.
    fewer_delays: usize,
}

const ELECTIONS: Model = Model {
    name: "elections",
    voters: 3,
    newcomers: 0,
    absent: None,
    pre_vote: true,
    commits: false,
    hides_disk: false,
    before: &[],
    events: &[Timeout, Timeout, Crash],
    may_delay: |stage| matches!(stage, Stage::Log | Stage::Link(_)),
    fewer_delays: 0,
};
const ANY: Model = Model {
    may_delay: |_| true,
    fewer_delays: 1,
    ..ELECTIONS
};
const WRITES: Model = Model {
    name: "writes",
    pre_vote: false,
    events: &[Write, Timeout, Crash],
    ..ANY
};
const READS: Model = Model {
    name: "reads",
    events: &[Read, Timeout, Wait],
    ..ANY
};
const READS_AND_RESTARTS: Model = Model {
    name: "reads before and after a restart",
    events: &[Read, Crash, Write, Read],
    may_delay: |stage| matches!(stage, Stage::Link(_)),
    ..ANY
};
const TRANSFERS: Model = Model {
    name: "transfers",
    events: &[Transfer, Write, Read],
    ..ANY
};
const SHRINKING: Model = Model {
    name: "two members become one",
    voters: 2,
    events: &[Remove(1), Timeout, Transfer, Crash],
    ..ANY
};
const TWO_REMOVALS: Model = Model {
    name: "three members become one",
    events: &[Remove(2), Remove(1), Timeout, Crash],
    may_delay: ELECTIONS.may_delay,
    ..ANY
};
/// No message is lost here: if the last messages of a leader are, the old quorum counts in etcd too.
const SHRINKING_AND_FAILING: Model = Model {
    name: "four members become three, and one of them fails",
    voters: 4,
    events: &[Remove(3), Timeout, Timeout, EndWith(3)],
    may_delay: |stage| stage == Stage::Log,
    ..ANY
};
const GROWING: Model = Model {
    name: "one member becomes two",
    voters: 1,
    newcomers: 1,
    events: &[AddVoter(1), Read, Timeout, Crash],
    ..ANY
};
const PROMOTING: Model = Model {
    name: "one member promotes its learner",
    before: &[(AddLearner(1), 0, &[])],
    events: &[Promote(1), Write, Timeout, Crash],
    ..GROWING
};
const REPLACING: Model = Model {
    name: "a voter is replaced",
    newcomers: 1,
    events: &[AddVoter(3), Remove(0), Timeout],
    ..ANY
};
const SNAPSHOTS: Model = Model {
    name: "snapshots",
    commits: true,
    events: &[Write, Tick, Crash],
    ..ANY
};
const LEARNERS: Model = Model {
    name: "a learner, with snapshots",
    newcomers: 1,
    commits: true,
    events: &[AddLearner(3), Promote(3), Tick],
    ..ANY
};
/// The leader keeps no log for a learner that does not run.
const ABSENT_LEARNER: Model = Model {
    name: "an absent learner, with snapshots",
    absent: Some(3),
    ..LEARNERS
};

/// The links of the first member.
const CUT_OFF: &[Queue] = &[
    (Stage::Link(1), 0),
    (Stage::Link(2), 0),
    (Stage::Link(0), 1),
    (Stage::Link(0), 2),
];
const DEPOSED: Model = Model {
    name: "a deposed leader returns, with snapshots",
    commits: true,
    before: &[
        (Write, 0, CUT_OFF),
        (Write, 0, CUT_OFF),
        (Timeout, 1, CUT_OFF),
    ],
    events: &[Tick, Write, Crash],
    ..ANY
};

const HANGING_DISK: Model = Model {
    name: "a hanging disk beside elections and lost messages",
    hides_disk: true,
    events: &[Write, Timeout, Write],
    may_delay: ELECTIONS.may_delay,
    ..ANY
};
const RECEIPTS: Model = Model {
    name: "receipts and a power failure",
    events: &[Write, Tick, Crash],
    ..HANGING_DISK
};
/// The deposed leader has an entry of its own, and needs no snapshot.
const OVERWRITTEN: Model = Model {
    name: "a member applies entries that replace those on its disk",
    before: &[(Write, 0, CUT_OFF)],
    events: &[Timeout, Tick, Crash],
    ..DEPOSED
};

fn holds(model: &Model) {
    let faults = std::env::var("FERRITE_MODEL_FAULTS");
    let faults: usize = faults.map_or(0, |text| text.parse().expect("a number"));
    let delays = faults.saturating_sub(model.fewer_delays);
    match search::check(model, delays) {
        Ok(states) => println!("{}, {delays} delays: {states}", model.name),
        Err(trace) => panic!("{}: {trace}", model.name),
    }
}

#[test]
fn elections_and_crashes_replace_no_committed_entry() {
    holds(&ELECTIONS);
    holds(&WRITES);
}

#[test]
fn reads_are_current_beside_elections_and_transfers() {
    holds(&READS);
    holds(&READS_AND_RESTARTS);
    holds(&TRANSFERS);
}

#[test]
fn changes_of_the_membership_leave_one_quorum() {
    [
        SHRINKING,
        TWO_REMOVALS,
        SHRINKING_AND_FAILING,
        GROWING,
        PROMOTING,
        REPLACING,
    ]
    .iter()
    .for_each(holds);
}

#[test]
fn snapshots_replace_the_log_and_the_membership() {
    [SNAPSHOTS, LEARNERS, ABSENT_LEARNER, DEPOSED]
        .iter()
        .for_each(holds);
}

#[test]
fn members_run_ahead_of_a_hanging_disk() {
    [HANGING_DISK, RECEIPTS, OVERWRITTEN].iter().for_each(holds);
}

#[cfg(feature = "mutations")]
#[test]
fn the_checker_finds_each_wrong_way_to_run_ahead_of_a_disk() {
    for (bug, model, harm) in [
        (
            "database-waits-for-index",
            OVERWRITTEN,
            "contradicts the log",
        ),
        ("received-is-committed", WRITES, "lacks a committed entry"),
        ("receipt-is-acknowledgement", RECEIPTS, "has a log fault"),
        ("heartbeat-commits-receipt", RECEIPTS, "has a log fault"),
        (
            "receipt-is-ignored",
            HANGING_DISK,
            "waits for one hanging disk",
        ),
        (
            "rejection-waits-for-disk",
            HANGING_DISK,
            "waits for one hanging disk",
        ),
        ("database-overtakes-log", SNAPSHOTS, "cannot start"),
    ] {
        finds(bug, &model, harm);
    }
}

#[cfg(feature = "mutations")]
fn finds(bug: &'static str, model: &Model, harm: &str) {
    ferrite_injected_bugs::enable(Some(bug));
    let trace = search::check(model, 2).expect_err(bug);
    println!("{bug}: {trace}");
    assert!(trace.contains(harm));
}

#[cfg(feature = "mutations")]
#[test]
fn the_checker_finds_each_injected_bug() {
    for (bug, model, harm) in [
        (
            "lead-before-own-vote",
            ELECTIONS,
            "a term has a second election",
        ),
        (
            "old-change-after-snapshot",
            ABSENT_LEARNER,
            "another membership",
        ),
        (
            "apply-change-before-commit-is-stored",
            SHRINKING,
            "does not become whole",
        ),
        (
            "former-leader-keeps-removal",
            SHRINKING_AND_FAILING,
            "does not become whole",
        ),
        (
            "late-commit-is-ignored",
            SHRINKING_AND_FAILING,
            "does not become whole",
        ),
        ("old-log-survives-snapshot", DEPOSED, "a stage panics"),
        ("repeat-read-context", READS, "a read context is used twice"),
        (
            "confirm-by-any-answer",
            READS_AND_RESTARTS,
            "was applied before it began",
        ),
    ] {
        finds(bug, &model, harm);
    }
}
