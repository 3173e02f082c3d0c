//! Runs whole clusters with production stages for many seeds. No checker may find a violation, whatever faults
//! happen. By default there are only a few seeds; `cargo xtask test --long` sets `FERRITE_SIM_SEEDS` and
//! `FERRITE_FIRST_SEED`, and uses an optimized build.
#![allow(clippy::print_stdout)] // the figures are what whoever runs it wants to see

mod common;

use std::path::Path;

use ferrite_sim::{Stats, replay, run};

/// Events that must occur in a run of many seeds. Without them, the run would test too little.
const MUST_HAPPEN: &[&str] = &[
    "aimed kills of all members",
    "aimed kills of one member",
    "raft stages held",
    "log stages held",
    "apply stages held",
    "commit stages held",
    "disks held",
    "faults aimed at a start",
    "faults aimed at a new follower",
    "faults aimed at a campaign",
    "faults aimed at a new leader",
    "faults aimed at an appended change",
    "faults aimed at a committed change",
    "faults aimed at an applied change",
    "faults aimed at a received snapshot",
    "faults aimed at a stored snapshot",
    "faults aimed at an installed snapshot",
    "stages held before their report",
    "leaders lost with their last entries",
    "leaders removed behind a cut link",
    "leaders removed behind a one-way link",
    "witnesses removed behind a cut link",
    "leaders removed beside a witness",
    "removed members that a witness has elected",
    "machines lost beside a witness",
    "power failures of the only copy",
    "leaders shut down after a failed transfer",
    "witnesses that ended in a write",
    "addresses changed",
    "addresses swapped",
    "clusters recovered",
    "clusters resized",
    "disks copied to another address",
    "machines that were dead",
    "members that left",
    "orders to bootstrap",
    "candidates that lack a write of a wiped founder",
    "clones that stayed spares",
    "drills behind a firewall",
    "drills with a token of their own",
    "founders wiped behind a cut",
    "late founders trusted",
    "late starts at two sites",
    "members that left raft for a recovery",
    "members updated",
    "orders to force a restore",
    "orders to force a running cluster",
    "outgrown disks given up",
    "recoveries interrupted",
    "recoveries of all writes",
    "recoveries that a leader has ended",
    "recoveries that could lose writes",
    "updates that their member missed",
    "voters removed for a rejoin",
    "clusters forced",
    "clusters that ended whole by themselves",
    "clusters that needed an operator",
    "directories of another member",
    "directories that returned after a rejoin",
    "requests of another history",
    "damage on a learner",
    "damage on several members",
    "databases repaired while running",
    "leaves repaired",
    "repairs that waited for space",
    "ticks of stalled members",
    "I/O errors armed",
    "acts of the operator",
    "alarms lifted",
    "bits flipped in a .snap file",
    "bits flipped in a database",
    "bits flipped in an index file",
    "damage found while running",
    "databases repaired",
    "disks lost",
    "members that rejoined",
    "scrubs that found nothing",
    "bits flipped in a log",
    "blackouts",
    "changes of users asked for",
    "clocks on the wall that were wrong",
    "clocks that leapt",
    "cluster versions decided",
    "compaction hashes compared",
    "crashes at a full disk",
    "crashes at a read",
    "crashes at a write",
    "crashes at an effect",
    "crashes during recovery",
    "damage named at a start",
    "damaged databases refused",
    "databases installed",
    "databases saved",
    "databases rewritten",
    "disks that went back in time",
    "downgrades begun",
    "downgrades ended",
    "early elections",
    "elections won",
    "events told",
    "full disks",
    "hashes compared",
    "kills",
    "layouts of databases changed",
    "learners promoted",
    "leases expired",
    "leases granted",
    "leases in storms",
    "leases renewed",
    "leases revoked",
    "logins asked for",
    "members added",
    "members rejected in both directions",
    "members that knew of lost entries",
    "messages duplicated",
    "messages lost",
    "messages reordered",
    "notes of remaining times",
    "one-way cuts",
    "operations put in order",
    "partial partitions",
    "partitions",
    "pauses",
    "ports that reject",
    "progress told",
    "quotas used up",
    "read errors armed",
    "reads that failed",
    "removed members ended",
    "responses lost",
    "slow links",
    "snapshots saved",
    "stalled writes",
    "starts refused by a read",
    "tokens refused",
    "tokens taken",
    "transfers of leadership",
    "writes answered",
    "writes refused when applied",
];

/// Returns the name of each `rare_branch!` in the source files below a directory.
fn rare_branches(path: &Path) -> Vec<String> {
    if path.is_dir() {
        let entries = path.read_dir().expect("the source can be read");
        let paths = entries.map(|entry| entry.expect("the source can be read").path());
        return paths.flat_map(|path| rare_branches(&path)).collect();
    }
    if path.extension().is_none_or(|kind| kind != "rs") {
        return Vec::new();
    }
    let text = std::fs::read_to_string(path).expect("the source can be read");
    let code = (text.lines()).filter(|line| !line.trim_start().starts_with("//"));
    let code: String = code.collect();
    let calls = code.split("rare_branch!(").skip(1);
    (calls.filter_map(|call| call.split('"').nth(1)))
        .map(str::to_owned)
        .collect()
}

fn rare_branches_of_the_crates() -> Vec<String> {
    rare_branches(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../../crates"))
}

#[test]
fn each_rare_branch_has_a_name_of_its_own() {
    let branches = rare_branches_of_the_crates();
    assert!(!branches.is_empty(), "no source has a rare branch");
    for (at, name) in branches.iter().enumerate() {
        let is_taken = branches[..at].contains(name) || MUST_HAPPEN.contains(&name.as_str());
        assert!(!is_taken, "two things are counted as {name:?}");
    }
}

#[test]
fn no_checker_finds_a_violation_under_random_faults() {
    let number = |name| std::env::var(name).ok()?.parse::<u64>().ok();
    let seeds = number("FERRITE_SIM_SEEDS").unwrap_or(60);
    let first = number("FERRITE_FIRST_SEED").unwrap_or(1);
    let began = std::time::Instant::now();
    let reports = common::parallel(first..first + seeds, |seed| (seed, run(seed, None)));
    let mut stats = Stats::default();
    let mut simulated_us = 0;
    let mut failures = Vec::new();
    for (seed, report) in reports {
        if let Some(reason) = report.violation {
            failures.push(format!(
                "seed {seed}: {reason}\nreplay: {}",
                replay(seed, None)
            ));
        }
        stats.add(&report.stats);
        simulated_us += report.simulated_us;
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    println!(
        "{seeds} seeds, {:.1} hours simulated in {:.0} s: {stats}",
        simulated_us as f64 / 3.6e9,
        began.elapsed().as_secs_f64()
    );
    // Only a build with the feature `mutations` counts the rare branches.
    let mut branches = rare_branches_of_the_crates();
    branches.retain(|_| ferrite_injected_bugs::ON);
    let missed: Vec<&str> = (MUST_HAPPEN.iter().copied())
        .chain(branches.iter().map(String::as_str))
        .filter(|what| stats.get(what) == 0)
        .collect();
    // A few seeds cannot produce all rare events.
    assert!(
        missed.is_empty() || seeds < 5_000,
        "never reached in {seeds} seeds: {missed:?}"
    );
    // If too many operations overlap, a search is abandoned, and only the log was checked. This must be rare.
    let given_up = stats.get("searches given up");
    let searched = stats.get("histories searched");
    assert!(
        given_up <= 1 + searched / 50,
        "{given_up} of {searched}: {stats}"
    );
}

#[test]
fn a_seed_replays_step_by_step() {
    for seed in [3, 4, 9, 17] {
        assert_eq!(run(seed, None), run(seed, None), "seed {seed}");
    }
    assert_ne!(run(3, None).trace, run(4, None).trace);
}
