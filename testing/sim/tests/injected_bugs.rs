//! The checkers must find every injected bug.
#![allow(clippy::print_stdout)] // the figures are what whoever runs it wants to see

#[cfg(feature = "mutations")]
mod common;

use std::ops::RangeInclusive;

use ferrite_sim::{InjectedBug, run};

/// Maximum number of seeds for a bug around the production code.
const SEEDS_MAX: u64 = 60;
/// Maximum number of seeds for a bug inside the production code. Some require two rare events.
#[cfg(feature = "mutations")]
const SEEDS_MAX_INSIDE: u64 = 20_000;
/// The seeds from which the search for the rarest bugs begins. They only save time, and the test prints the current ones.
#[cfg(feature = "mutations")]
const FIRST_SEEDS: &[(&str, u64)] = &[
    ("a-moment-ends-absence", 229),
    ("accept-bad-checksum", 66),
    ("alarm-differs", 51),
    ("append-without-term-check", 76),
    ("apply-change-before-commit-is-stored", 3_526),
    ("checksums-are-ignored", 497),
    ("downgrade-unsaved", 31),
    ("failed-rename-keeps-database", 27),
    ("flush-during-install", 63),
    ("force-is-repeated", 155),
    ("history-passes-progress", 63),
    ("ids-by-the-clock-alone", 26),
    ("layout-stays-above", 46),
    ("lead-before-own-vote", 591),
    ("leader-reads-alone", 88),
    ("leaver-returns", 219),
    ("lost-value-gets-checksum", 377),
    ("old-change-after-snapshot", 691),
    ("only-metadata-is-checked", 987),
    ("renewal-passes-revocation", 31),
    ("repair-forgets-entries", 5_822),
    ("repair-trusts-pairs", 843),
    ("replacement-is-final", 125),
    ("restored-is-empty", 90),
    ("rolled-back-voter-serves", 249),
    ("scrub-keeps-damaged-segment", 217),
    ("scrub-removes-needed-segment", 636),
    ("stalled-leader-renews", 138),
    ("tokens-do-not-wait", 97),
    ("tokens-live-for-ever", 28),
    ("unmarked-log-is-admitted", 780),
    ("unreadable-is-absent", 693),
    ("unreadable-log-is-none", 193),
];

/// Returns the first of these seeds that finds the bug, with the violation.
fn found(mutation: InjectedBug, mut seeds: RangeInclusive<u64>) -> Option<(u64, String)> {
    seeds.find_map(|seed| Some((seed, run(seed, Some(mutation)).violation?)))
}

fn is_found(mutation: InjectedBug) {
    let found = found(mutation, 1..=SEEDS_MAX);
    let Some((seeds, reason)) = found else {
        panic!("{mutation:?} was not found within {SEEDS_MAX} seeds");
    };
    println!("{}: {seeds} seeds: {reason}", mutation.name());
}

/// These bugs exist only in builds with the feature `mutations`. `cargo xtask test --long` makes one.
#[cfg(feature = "mutations")]
#[test]
fn every_injected_bug_in_a_production_crate_is_found() {
    let inside =
        InjectedBug::all().filter(|mutation| matches!(mutation, InjectedBug::InProduction(_)));
    let outcomes = common::parallel(inside, |mutation| {
        let known = FIRST_SEEDS.iter().find(|it| it.0 == mutation.name());
        let first = known.map_or(1, |it| it.1);
        (mutation, found(mutation, first..=SEEDS_MAX_INSIDE))
    });
    assert!(outcomes.len() >= 25, "{} mistakes", outcomes.len());
    let mut missed = Vec::new();
    for (mutation, outcome) in outcomes {
        match outcome {
            Some((seeds, reason)) => {
                let short: String = reason.chars().take(160).collect();
                println!("{}: {seeds} seeds: {short}", mutation.name());
            }
            None => missed.push(mutation.name()),
        }
    }
    assert!(
        missed.is_empty(),
        "not found within {SEEDS_MAX_INSIDE} seeds: {missed:?}"
    );
}

#[test]
fn checkers_find_an_acknowledgement_before_the_log_sync() {
    is_found(InjectedBug::LogSyncLies);
}

#[test]
fn checkers_find_an_unsynced_database() {
    is_found(InjectedBug::DatabaseSyncLies);
}

#[test]
fn checkers_find_a_member_that_counts_unwritten_entries() {
    is_found(InjectedBug::PersistedTooEarly);
}

#[test]
fn checkers_find_a_forgotten_vote() {
    is_found(InjectedBug::ForgetVote);
}

#[test]
fn checkers_find_an_applied_index_behind_its_data() {
    is_found(InjectedBug::LoseAppliedIndex);
}

#[test]
fn checkers_find_a_read_without_a_quorum() {
    is_found(InjectedBug::ReadWithoutQuorum);
}

#[test]
fn checkers_find_a_read_that_does_not_wait_for_apply() {
    is_found(InjectedBug::ReadBeforeApplied);
}

#[test]
fn checkers_find_a_request_proposed_twice() {
    is_found(InjectedBug::ProposeTwice);
}

#[test]
fn checkers_find_a_message_resent_after_a_lost_response() {
    is_found(InjectedBug::ResendUnanswered);
}

#[test]
fn checkers_find_a_skipped_entry() {
    is_found(InjectedBug::SkipEntry);
}

#[test]
fn checkers_find_entries_applied_before_their_commit() {
    is_found(InjectedBug::ApplyUncommitted);
}
