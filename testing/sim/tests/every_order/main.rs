//! A model checker: tries every order of faults, operators' mistakes and automatic steps for up to three members.
//!
//! The decisions are those of `ferrite-lifecycle`. Raft is abstract: any member whose log is not shorter than those of a quorum can
//! commit an entry on that quorum, and takes any log of the same cluster ID for a copy of its own. Each step may reach any subset
//! of the members, which stands for kills and partitions. `FERRITE_MODEL_FAULTS` sets the number of faults.
#![allow(clippy::print_stdout)] // the number of states shows what a run has covered

mod logs;
mod search;
mod state;
mod steps;

use search::check;
use state::Scenario;

const THREE: Scenario = Scenario {
    members: 3,
    auto_rejoin: true,
    has_etcd: false,
    volumes_are_late: false,
};
const BESIDE_ETCD: Scenario = Scenario {
    has_etcd: true,
    ..THREE
};
const LATE: Scenario = Scenario {
    volumes_are_late: true,
    ..THREE
};
const MANUAL: Scenario = Scenario {
    auto_rejoin: false,
    ..THREE
};

fn holds(scenario: Scenario) {
    let faults =
        std::env::var("FERRITE_MODEL_FAULTS").map_or(1, |text| text.parse().expect("a number"));
    match check(scenario, faults) {
        Ok(states) => println!("{scenario:?}, {faults} faults: {states} states"),
        Err(trace) => panic!("{scenario:?}: {trace}"),
    }
}

#[test]
fn one_to_three_members_do_no_harm_and_end_whole() {
    (1..=3).for_each(|members| holds(Scenario { members, ..THREE }));
}

#[test]
fn members_beside_an_old_etcd_do_no_harm_and_end_whole() {
    holds(BESIDE_ETCD);
}

#[test]
fn members_whose_volumes_are_all_late_do_no_harm() {
    holds(LATE);
}

#[test]
fn members_without_auto_rejoin_do_no_harm() {
    holds(MANUAL);
}

#[cfg(feature = "mutations")]
#[test]
fn the_checker_finds_each_injected_bug() {
    for (bug, scenario) in [
        ("histories-are-mixed", LATE),
        ("new-log-is-admitted", MANUAL),
        ("restored-is-empty", LATE),
        ("silent-is-empty", THREE),
        ("join-on-one-answer", LATE),
        ("any-caller-rejoins", THREE),
        ("remove-before-catch-up", THREE),
        ("replacement-is-final", THREE),
        ("force-is-repeated", THREE),
    ] {
        ferrite_injected_bugs::enable(Some(bug));
        let trace = (1..=3).find_map(|faults| check(scenario, faults).err());
        println!("{bug}: {}", trace.expect(bug));
    }
}
