//! Every kind of cluster under real faults: real processes, TCP and file systems, with bad links, bad drives and power failures.
//!
//! `docs/contribute/testing.md` says how to run one kind, repeat a seed and add a fault.

mod api_server;
mod bystanders;
mod checker;
mod checker_tests;
mod clients;
mod cluster;
mod drive;
mod driver;
mod fault;
mod fuse;
mod history;
mod kind;
mod machine;
mod namespace;
mod net;
mod recovery;
mod soak;

use std::time::{Duration, Instant};

use ferrite_testkit::Random;

use fault::{FAULTS, Fault};
use history::{Anomaly, Class};
use kind::Kind;

/// A longer test goes on with a new cluster and the next seed, because the history of a run must fit on its drives.
const RUN_MAX: Duration = Duration::from_secs(600);
/// How many runs a test has to find a bug that is known to be there. One run finds the rarest in at least half of the cases.
const SEARCHES_MAX: usize = 20;

/// The faults with these names.
fn named(names: &str) -> Vec<&'static Fault> {
    let find = |name| FAULTS.iter().find(|it| it.name == name);
    let known = |name| find(name).unwrap_or_else(|| panic!("{name:?} is no fault"));
    names.split_whitespace().map(known).collect()
}

fn first_seed() -> u64 {
    Random::announced("faults").seed()
}

/// Runs a kind under all faults that suit it. There must be no anomaly.
fn survives(mut kind: Kind) {
    let variable = |name| std::env::var(name).ok();
    if let Some(members) = variable("FERRITE_FAULTS_MEMBERS") {
        kind.members = Kind::of(&members).members;
    }
    let seconds = variable("FERRITE_FAULTS_SECONDS").map_or(0, |it| it.parse().expect("seconds"));
    kind.is_long = seconds > 0;
    let mut faults = variable("FERRITE_FAULTS").map_or(FAULTS.iter().collect(), |it| named(&it));
    faults.retain(|it| (it.suits)(&kind));
    assert!(!faults.is_empty(), "no fault suits this kind");
    let end = Instant::now() + Duration::from_secs(seconds);
    for seed in first_seed().. {
        let time = end.saturating_duration_since(Instant::now()).min(RUN_MAX);
        let anomalies = driver::run(&kind, &faults, time, seed);
        assert!(
            anomalies.is_empty(),
            "FERRITE_SEED={seed}: {:?}",
            anomalies[0]
        );
        if Instant::now() >= end {
            break;
        }
    }
}

/// Runs a kind that has a bug until it shows the expected anomaly. Returns all anomalies of that run.
fn fails(kind: &Kind, faults: &str, is_expected: fn(&Anomaly) -> bool) -> Vec<Anomaly> {
    let mut runs = (first_seed()..)
        .take(SEARCHES_MAX)
        .map(|seed| driver::run(kind, &named(faults), Duration::ZERO, seed));
    let found = runs.find(|anomalies| anomalies.iter().any(is_expected));
    found.unwrap_or_else(|| panic!("the bug does not show in {SEARCHES_MAX} runs"))
}

#[test]
#[ignore = "needs root, tun, fuse, mkfs"]
fn survives_with_one_member() {
    survives(Kind::of("ferrite"));
}

#[test]
#[ignore = "needs root, tun, fuse, mkfs"]
fn survives_with_three_members() {
    survives(Kind::of("ferrite ferrite ferrite"));
}

#[test]
#[ignore = "long run, needs root, tun, fuse, mkfs"]
fn survives_with_five_members() {
    survives(Kind::of("ferrite ferrite ferrite ferrite ferrite"));
}

#[test]
#[ignore = "needs root, tun, fuse, mkfs"]
fn survives_with_join() {
    survives(Kind {
        join_size: Some(3),
        ..Kind::of("ferrite ferrite ferrite ferrite")
    });
}

#[test]
#[ignore = "long run, needs root, tun, fuse, mkfs"]
fn survives_with_priorities() {
    survives(Kind::of("ferrite:2 ferrite ferrite:0"));
}

#[test]
#[ignore = "needs root, tun, fuse, mkfs"]
fn survives_with_a_witness() {
    survives(Kind::of("ferrite:2 ferrite witness"));
}

#[test]
#[ignore = "needs root, tun, fuse, mkfs, ETCD_ORACLE_DIR, ETCD_36_DIR"]
fn survives_with_etcd_3_6_and_3_7() {
    survives(Kind::of("ferrite etcd-3.6 etcd-3.7"));
}

#[test]
#[ignore = "long run, needs root, tun, fuse, mkfs, ETCD_ORACLE_DIR"]
fn survives_with_priorities_beside_etcd_3_7() {
    survives(Kind::of("ferrite:2 ferrite:0 etcd-3.7"));
}

#[test]
#[ignore = "long run, needs root, tun, fuse, mkfs, ETCD_36_DIR"]
fn survives_with_a_witness_beside_etcd_3_6() {
    survives(Kind::of("ferrite etcd-3.6 witness"));
}

#[test]
#[ignore = "long run, needs root, tun, fuse, mkfs, ETCD_ORACLE_DIR"]
fn survives_with_a_witness_beside_etcd_3_7() {
    survives(Kind::of("ferrite etcd-3.7 witness"));
}

#[test]
#[ignore = "needs root, tun, fuse, mkfs"]
fn finds_the_stale_results_of_serializable_reads() {
    let kind = Kind {
        reads_locally: true,
        ..Kind::of("ferrite ferrite ferrite")
    };
    let anomalies = fails(&kind, "isolated_member deaf_member", |it| {
        it.class == Class::StaleRead
    });
    let other = anomalies.iter().find(|it| it.class != Class::StaleRead);
    assert!(other.is_none(), "{other:?}");
}

#[test]
#[ignore = "needs root, tun, fuse, mkfs"]
fn finds_the_lost_writes_of_unsafe_no_fsync() {
    let kind = Kind {
        flags: vec!["--unsafe-no-fsync".to_owned()],
        ..Kind::of("ferrite")
    };
    // The kernel's cache outlives a process, so only the power failure may lose a write.
    let anomalies = driver::run(&kind, &named("kills"), Duration::ZERO, first_seed());
    assert!(anomalies.is_empty(), "{:?}", anomalies[0]);
    fails(&kind, "power_failure_after_writeback", |it| {
        it.class == Class::LostWrite
    });
}
