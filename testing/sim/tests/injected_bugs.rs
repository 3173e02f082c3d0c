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
const SEEDS_MAX_INSIDE: u64 = 1_500;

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

/// These bugs exist only in builds with the feature `mutations`. `cargo xtask test --all` makes one.
#[cfg(feature = "mutations")]
#[test]
fn every_injected_bug_in_a_production_crate_is_found() {
    let inside =
        InjectedBug::all().filter(|mutation| matches!(mutation, InjectedBug::InProduction(_)));
    let outcomes = common::parallel(inside, |mutation| {
        (mutation, found(mutation, 1..=SEEDS_MAX_INSIDE))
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
fn a_log_that_acknowledges_before_it_syncs() {
    is_found(InjectedBug::LogSyncLies);
}

#[test]
fn a_database_that_is_not_synced() {
    is_found(InjectedBug::DatabaseSyncLies);
}

#[test]
fn a_member_that_counts_entries_it_has_not_written() {
    is_found(InjectedBug::PersistedTooEarly);
}

#[test]
fn a_member_that_forgets_its_vote() {
    is_found(InjectedBug::ForgetVote);
}

#[test]
fn an_applied_index_that_stays_behind_its_data() {
    is_found(InjectedBug::LoseAppliedIndex);
}

#[test]
fn a_read_that_asks_no_quorum() {
    is_found(InjectedBug::ReadWithoutQuorum);
}

#[test]
fn a_read_that_does_not_wait_to_be_applied() {
    is_found(InjectedBug::ReadBeforeApplied);
}

#[test]
fn a_request_that_is_proposed_twice() {
    is_found(InjectedBug::ProposeTwice);
}

#[test]
fn a_message_that_is_sent_again_after_a_lost_response() {
    is_found(InjectedBug::ResendUnanswered);
}

#[test]
fn a_member_that_passes_over_an_entry() {
    is_found(InjectedBug::SkipEntry);
}

#[test]
fn entries_applied_before_they_are_committed() {
    is_found(InjectedBug::ApplyUncommitted);
}
