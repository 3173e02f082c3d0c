//! A model checker: tries every order of faults, operators' mistakes and automatic steps for a few members.
//!
//! The decisions are those of `ferrite-lifecycle`. Raft is abstract: any member whose log is not shorter than those of a quorum can
//! commit an entry on that quorum, and takes any log of the same cluster ID for a copy of its own. Each step may reach any subset
//! of the members, which stands for kills and partitions. `FERRITE_MODEL_FAULTS` sets the number of faults.
//! [`founders`] has the first start with static flags, and [`witness`] two machines. The models of members with `--join` are [`bootstrap`],
//! [`admission`], [`places`], [`recoveries`], [`survivors`] and [`replacement`].
//!
//! From each state with a sound quorum, a whole cluster must be reachable. The models leave out the assumptions of `docs/promises.md`,
//! two wiped founders, a founder beside etcd, and a leader that loses entries which it has not synced. They get their answers without the
//! search of `--join`.
#![allow(clippy::print_stdout)] // the number of states shows what a run has covered

mod admission;
mod bootstrap;
mod encounters;
mod founders;
mod logs;
mod member;
mod places;
mod raft;
mod recoveries;
mod replacement;
mod search;
mod state;
mod steps;
mod survivors;
mod witness;

use admission::Admissions;
use bootstrap::Bootstrap;
use founders::Founders;
use places::Places;
use recoveries::Recoveries;
use replacement::{OldMembers, Place};
use search::{System, check};
use state::{Model, Scenario};
use survivors::Survivors;
use witness::TwoMachines;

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

const THREE_FOUNDERS: founders::Scenario = founders::Scenario {
    founders: 3,
    careful: 3,
    has_assumption: true,
};
const FIVE_FOUNDERS: founders::Scenario = founders::Scenario {
    founders: 5,
    careful: 1,
    ..THREE_FOUNDERS
};

fn faults() -> usize {
    std::env::var("FERRITE_MODEL_FAULTS").map_or(1, |text| text.parse().expect("a number"))
}

fn holds_for(name: &str, model: impl System, faults: usize) {
    match check(model, faults) {
        Ok(states) => println!("{name}, {faults} faults: {states} states"),
        Err(trace) => panic!("{name}: {trace}"),
    }
}

/// Requires a counterexample with one fault, in which a member does this harm.
fn finds_harm(model: impl System, harm: &str) {
    let trace = check(model, 1).expect_err(harm);
    println!("{trace}");
    assert!(
        trace
            .split(", after")
            .next()
            .is_some_and(|it| it.contains(harm)),
        "{trace}"
    );
}

fn holds(scenario: Scenario) {
    holds_for(&format!("{scenario:?}"), Model::new(scenario), faults());
}

fn empty_members(size: usize) -> Bootstrap {
    Bootstrap {
        machines: size + 1,
        size,
        plans: Vec::new(),
    }
}

#[test]
fn orders_to_bootstrap_give_one_cluster() {
    (2..=3).for_each(|size| {
        holds_for(
            &format!("init of {size}"),
            empty_members(size),
            faults() + 1,
        )
    });
}

#[test]
fn members_join_leave_and_replace_others_without_harm() {
    // Each fault multiplies the states by about fifty, and a growing cluster begins with many.
    for (voters, fewer) in [(1, 2), (3, 1)] {
        holds_for(
            &format!("joins of {voters}"),
            Admissions::new(voters),
            faults().saturating_sub(fewer).max(1),
        );
    }
}

#[test]
fn with_authentication_only_admitted_addresses_enter_and_the_cluster_heals() {
    holds_for(
        "joins with authentication",
        Admissions::with_authentication(3),
        faults().saturating_sub(2).max(1),
    );
}

fn founders_hold(scenario: founders::Scenario, faults: usize) {
    holds_for(&format!("{scenario:?}"), Founders::new(scenario), faults);
}

#[test]
fn a_wiped_founder_of_three_costs_no_write() {
    // Each fault multiplies the states by about thirty, and so do the careful founders that are not wiped.
    founders_hold(THREE_FOUNDERS, 1);
    let scenario = founders::Scenario {
        careful: 1,
        ..THREE_FOUNDERS
    };
    founders_hold(scenario, 2);
}

#[test]
fn a_wiped_founder_of_five_costs_no_write() {
    founders_hold(FIVE_FOUNDERS, 1);
}

#[test]
fn a_quorum_of_empty_founders_needs_its_assumption() {
    let scenario = founders::Scenario {
        has_assumption: false,
        ..THREE_FOUNDERS
    };
    finds_harm(Founders::new(scenario), "leader");
}

#[test]
fn data_at_an_unlisted_address_never_votes() {
    holds_for("places", Places::new(), (faults() + 1).min(3));
}

#[test]
fn a_recovery_makes_one_cluster_and_asks_before_a_loss() {
    for (unlisted, has_witness) in [(0, false), (3, false), (1, true)] {
        let scene = recoveries::Scene {
            unlisted,
            has_witness,
        };
        holds_for(
            &format!("{scene:?}"),
            Recoveries::new(scene),
            faults().min(2),
        );
    }
}

#[test]
fn a_survivor_has_every_write_unless_its_recovery_warns() {
    use survivors::Scene::*;
    let most = faults().min(2);
    for scene in [
        Voters(3),
        Witness,
        Growth,
        Shrinking,
        Replacement,
        Voters(5),
    ] {
        let faults = most.saturating_sub(usize::from(scene == Voters(5)));
        holds_for(&format!("{scene:?}"), Survivors::new(scene), faults);
    }
}

#[cfg(feature = "mutations")]
#[test]
fn the_checker_finds_each_way_to_trust_an_empty_disk_or_a_copy() {
    use ferrite_injected_bugs::enable;
    for (bug, scenario) in [
        ("founder-is-careless", THREE_FOUNDERS),
        ("floor-has-no-log", THREE_FOUNDERS),
        ("founder-asks-a-quorum", FIVE_FOUNDERS),
    ] {
        enable(Some(bug));
        finds_harm(Founders::new(scenario), "leader");
    }
    enable(Some("any-address-is-accepted"));
    finds_harm(Places::new(), "runs at an address that is not listed");
    enable(Some("recovery-without-promises"));
    let scene = recoveries::Scene {
        unlisted: 0,
        has_witness: false,
    };
    finds_harm(Recoveries::new(scene), "loses a write without consent");
}

#[test]
fn old_members_stay_out_after_a_recovery_and_go_on_after_a_rehearsal() {
    for (voters, place) in [
        (3, Place::Survivor),
        (5, Place::Survivor),
        (3, Place::Rehearsal),
    ] {
        let model = OldMembers { voters, place };
        holds_for(&format!("{model:?}"), model, faults() + 1);
    }
}

#[test]
fn a_witness_costs_no_write_and_no_election() {
    for has_gate in [false, true] {
        holds_for(
            &format!("witness, leaders of Ferrite: {has_gate}"),
            TwoMachines { has_gate },
            faults(),
        );
    }
}

#[cfg(feature = "mutations")]
fn finds<S: System>(bug: &'static str, model: impl Fn() -> S) {
    ferrite_injected_bugs::enable(Some(bug));
    let trace = (0..=4).find_map(|faults| check(model(), faults).err());
    println!("{bug}: {}", trace.expect(bug));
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
        ("remove-without-quorum", THREE),
        ("replacement-is-final", THREE),
        ("force-is-repeated", THREE),
    ] {
        finds(bug, || Model::new(scenario));
    }
    finds("bootstrap-without-promises", || empty_members(2));
    finds("silence-ends-promise", || empty_members(2));
    finds("replace-before-catch-up", || Admissions::new(3));
    finds("leave-without-quorum", || Admissions::new(3));
    finds("leaver-returns", || Admissions::new(3));
    finds("stranger-is-admitted", || {
        Admissions::with_authentication(3)
    });
    finds("witness-acknowledges-at-once", || TwoMachines {
        has_gate: false,
    });
    finds("witness-stores-held", || TwoMachines { has_gate: false });
    finds("witness-gets-unsynced", || TwoMachines { has_gate: true });
    finds("one-copy-never-ends", || TwoMachines { has_gate: false });
    finds("witness-removes-leader", || TwoMachines { has_gate: false });
    for bug in ["starter-trusts-leader", "thawed-leader-refutes"] {
        finds(bug, || OldMembers {
            voters: 3,
            place: Place::Survivor,
        });
    }
    finds("grow-to-two", || Admissions::new(1));
}
