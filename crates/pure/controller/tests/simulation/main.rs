//! Runs the controller and the init container against a model of Kubernetes and of the members, with faults chosen by a seed.
//!
//! `SEED=7` replays one run, and `SEEDS=20000` makes more runs. A tick is 3 seconds.
//!
//! A round of the controller is atomic, and members that run reach each other. The model has no learners, no damaged files and no
//! `updateStrategy=OnDelete`. A restored namespace takes the place of its source.

mod control;
mod events;
mod members;
mod newcomers;
mod templates;
mod world;

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};

use world::World;

const SEEDS: u64 = 300;
const FAULTY_TICKS: u64 = 200;
/// The operator acts on the status at this interval.
const PATIENCE_TICKS: u64 = 40;
/// Most interventions of the operator after the faults.
const INTERVENTIONS_MAX: u64 = 10;

/// Each of these must be in some trace, or the invariants would hold for no reason.
const MILESTONES: [&str; 21] = [
    "begins by bootstrap",
    "begins by restore",
    "recovers as",
    "fails to recover",
    "recovers by the controller's order",
    "is restored with its record",
    "is restored without its record",
    "is missing from the backup",
    "sets aside",
    "phase: Withdrawn",
    "step Evict",
    "step Delete",
    "step StandIn",
    "step Leave",
    "step Admit",
    "step Resize",
    "step MoveLeader",
    "a broken template takes",
    "volume returns",
    "on its old claims",
    "operator installs again",
];

fn run(world: &mut World) {
    for _ in 0..FAULTY_TICKS {
        world.disturb();
        world.tick();
    }
    world.end_faults();
    let mut quiet_ticks = 0;
    for tick in 1..PATIENCE_TICKS * INTERVENTIONS_MAX {
        let events = world.trace.len();
        world.tick();
        let is_quiet = world.now >= world.controller_down_until
            && world.status.is_empty()
            && world.trace.len() == events;
        quiet_ticks = if is_quiet { quiet_ticks + 1 } else { 0 };
        if quiet_ticks == 8 {
            return world.check_settled();
        }
        if tick % PATIENCE_TICKS == 0 {
            world.follow_status();
        }
    }
    panic!("the cluster does not settle");
}

#[test]
fn the_cluster_stays_safe_and_settles() {
    let number = |name| {
        std::env::var(name)
            .ok()
            .map(|it| it.parse::<u64>().unwrap())
    };
    let first = number("FERRITE_FIRST_SEED").unwrap_or(0);
    let seeds = number("SEED").map_or(first..first + number("SEEDS").unwrap_or(SEEDS), |it| {
        it..it + 1
    });
    let (mut missing, mut failures) = (BTreeSet::from(MILESTONES), Vec::new());
    for seed in seeds {
        let mut world = World::new(seed);
        if catch_unwind(AssertUnwindSafe(|| run(&mut world))).is_err() {
            eprintln!("replay: SEED={seed} cargo test -p ferrite-controller");
            failures.push(format!(
                "seed {seed}:\n{}\nstatus: {:#?}",
                world.trace.join("\n"),
                world.status
            ));
        }
        missing.retain(|it| !world.trace.iter().any(|line| line.contains(it)));
    }
    if let Some(shortest) = failures.iter().min_by_key(|it| it.len()) {
        panic!(
            "{} runs have failed. The shortest is {shortest}",
            failures.len()
        );
    }
    assert!(
        missing.is_empty() || number("SEED").is_some(),
        "no run has reached {missing:?}"
    );
}
