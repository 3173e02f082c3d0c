//! A model checker: tries every order of faults, operators' mistakes and automatic steps for up to three members.
//!
//! The decisions are those of `ferrite-lifecycle`. Raft is abstract: any member whose log is not shorter than those of a quorum can
//! commit an entry on that quorum, and takes any log of the same cluster ID for a copy of its own. Each step may reach any subset
//! of the members, which stands for kills and partitions. `FERRITE_MODEL_FAULTS` sets the number of faults.
//! [`bootstrap`], [`admission`], [`copies`], [`bystanders`] and [`recovery`] are the models of members with `--join`, and [`witness`] is that of two machines.
#![allow(clippy::print_stdout)] // the number of states shows what a run has covered

mod admission;
mod bootstrap;
mod bystanders;
#[path = "../common/mod.rs"]
mod common;
mod copies;
mod encounters;
mod logs;
mod member;
mod recovery;
mod search;
mod state;
mod steps;
mod witness;

use admission::Admissions;
use bootstrap::Bootstrap;
use bystanders::{Bystanders, LEARNER, Operation, Scene};
use copies::{Beginning, Copies};
use ferrite_proto::MemberId;
use recovery::{Place, Recovery};
use search::{System, check};
use state::{Model, Scenario};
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

fn faults() -> usize {
    std::env::var("FERRITE_MODEL_FAULTS").map_or(1, |text| text.parse().expect("a number"))
}

fn holds_for(name: &str, model: impl System, faults: usize) {
    match check(model, faults) {
        Ok(states) => println!("{name}, {faults} faults: {states} states"),
        Err(trace) => panic!("{name}: {trace}"),
    }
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
fn a_copy_of_a_disk_at_another_address_costs_no_write() {
    for beginning in [
        Beginning::ThreeVoters,
        Beginning::AllHaveMoved,
        Beginning::TwoVotersAndALearner,
    ] {
        holds_for(
            &format!("{beginning:?}"),
            Copies::new(beginning),
            (faults() + 1).min(4),
        );
    }
}

#[test]
fn no_bystander_stops_a_cluster_or_changes_its_data() {
    use Scene::*;
    for (scene, voters) in [
        (Rehearsal, 3),
        (Clones, 3),
        (UnseenClone, 3),
        (Drill, 1),
        (OtherToken, 3),
        (Capture, 3),
        (Drill, 3),
    ] {
        holds_for(
            &format!("{scene:?} of {voters}"),
            Bystanders::new(scene, voters),
            faults().min(3),
        );
    }
}

#[test]
fn a_copy_that_has_led_does_not_replace_its_original() {
    holds_for(
        "capture after an election",
        Bystanders::after_election_of_copy(),
        faults().min(2),
    );
}

#[test]
fn no_learner_leads_a_voter_to_the_copies() {
    for scene in [Scene::Capture, Scene::Drill] {
        holds_for(
            &format!("{scene:?} with a learner"),
            Bystanders::with_learner(scene, 3),
            faults().min(3),
        );
    }
}

#[test]
fn moves_during_a_change_of_the_membership_end_whole() {
    let mut scenes = Vec::new();
    for voters in 1..=3 {
        // The first voter leads.
        let removed = [LEARNER, MemberId(1), MemberId(2)]
            .into_iter()
            .filter(|id| voters > 1 || *id == LEARNER);
        for operation in removed
            .map(Operation::Removal)
            .chain([Operation::Promotion])
        {
            scenes.extend(
                (0..=voters + 1).map(|movers| (Scene::MoveDuring(operation, movers), voters)),
            );
        }
    }
    // The move itself stands for one fault.
    let faults = faults().saturating_sub(1).min(1);
    common::parallel(scenes, |(scene, voters)| {
        holds_for(
            &format!("{scene:?} of {voters}"),
            Bystanders::with_learner(scene, voters),
            faults,
        )
    });
}

#[test]
fn real_moves_end_whole() {
    for (movers, voters) in [(1, 1), (1, 2), (1, 3), (2, 3), (3, 3)] {
        holds_for(
            &format!("move of {movers} of {voters}"),
            Bystanders::new(Scene::Move(movers), voters),
            faults().min(3),
        );
    }
    // Two voters stay here, which multiplies the states.
    holds_for(
        "move of 2 of 4",
        Bystanders::new(Scene::Move(2), 4),
        faults().saturating_sub(1).min(1),
    );
}

#[cfg(feature = "mutations")]
#[test]
fn the_checker_finds_each_way_to_believe_a_bystander() {
    for (bug, scene, voters) in [
        ("bystander-announces-recovery", Scene::Rehearsal, 3),
        ("copy-is-forgotten", Scene::Clones, 3),
        ("token-is-ignored", Scene::OtherToken, 3),
        ("quorum-joins-movers", Scene::UnseenClone, 3),
        ("moves-are-not-compared", Scene::Capture, 3),
        ("any-address-is-accepted", Scene::Capture, 3),
        ("newest-is-believed", Scene::Drill, 3),
        ("bystander-removes", Scene::Drill, 3),
        ("agreement-is-not-awaited", Scene::Move(2), 4),
    ] {
        finds(bug, || Bystanders::new(scene, voters));
    }
    finds(
        "written-move-is-dropped",
        Bystanders::after_election_of_copy,
    );
    finds("listing-commits-nothing", || {
        Bystanders::with_learner(Scene::MoveDuring(Operation::Removal(MemberId(2)), 3), 3)
    });
    finds("listing-leaves-its-move", || {
        Bystanders::with_learner(Scene::MoveDuring(Operation::Promotion, 3), 3)
    });
}

#[test]
fn old_members_stay_out_after_a_recovery_and_go_on_after_a_rehearsal() {
    for (voters, place) in [
        (3, Place::Survivor),
        (5, Place::Survivor),
        (3, Place::Rehearsal),
    ] {
        let model = Recovery { voters, place };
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
        ("remove-before-catch-up", THREE),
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
    finds("witness-acknowledges-at-once", || TwoMachines {
        has_gate: false,
    });
    finds("witness-stores-held", || TwoMachines { has_gate: false });
    finds("witness-gets-unsynced", || TwoMachines { has_gate: true });
    finds("one-copy-never-ends", || TwoMachines { has_gate: false });
    finds("witness-removes-leader", || TwoMachines { has_gate: false });
    for bug in ["starter-trusts-leader", "thawed-leader-refutes"] {
        finds(bug, || Recovery {
            voters: 3,
            place: Place::Survivor,
        });
    }
    finds("grow-to-two", || Admissions::new(1));
    finds("mover-counts-at-once", || {
        Copies::new(Beginning::ThreeVoters)
    });
    finds("old-address-counts", || Copies::new(Beginning::ThreeVoters));
    finds("two-movers-ignore-third", || {
        Copies::new(Beginning::TwoVotersAndALearner)
    });
}
