//! Sends random sequences to etcd and to Ferrite, and checks that injected errors are found.
//!
//! `FERRITE_SEED` sets the seed and `FERRITE_SEQUENCES` the number of sequences. A difference is printed as a
//! script, with the command that repeats it.

use std::time::Duration;

use ferrite_difftest::{Areas, Call, Fault, Pair, Route, Session, Settings, generate};
use ferrite_testkit::ServerKind;

/// Number of sequences outside the long runs. It does not depend on the speed of the machine.
const SEQUENCES: u64 = 200;

/// Time limit for a very busy machine. Exceeding it is a failure, not a shorter run.
const WITHIN: Duration = Duration::from_mins(15);

/// Number of pairs that run at the same time. Some wait while others compute.
const WORKERS: usize = 4;

fn number(variable: &str) -> Option<u64> {
    std::env::var(variable).ok()?.parse().ok()
}

fn settings(seed: u64, sequences: u64) -> Settings {
    Settings {
        seed,
        from: 0,
        sequences,
        until: Some(WITHIN),
        against: ServerKind::Etcd,
        route: Route::Direct,
        areas: Areas::All,
        shrink: Duration::from_secs(40),
        failures: 5,
        workers: WORKERS,
        fault: None,
    }
}

#[test]
#[ignore = "needs ETCD_ORACLE_DIR"]
fn random_requests_get_the_same_responses_as_from_etcd() {
    compare(Route::Direct, SEQUENCES);
}

#[test]
#[ignore = "needs ETCD_ORACLE_DIR"]
fn random_requests_get_the_same_responses_through_the_proxy() {
    compare(Route::Proxy, SEQUENCES / 2);
}

fn compare(route: Route, sequences: u64) {
    let seed = (number("FERRITE_SEED").or(number("FERRITE_FIRST_SEED"))).unwrap_or(1);
    let wanted = number("FERRITE_SEQUENCES").unwrap_or(sequences);
    let session = Session::new(Settings {
        route,
        ..settings(seed, wanted)
    });
    let summary = session.run(|failure| eprintln!("seed {seed}, {failure}\n"));
    let failed: Vec<u64> = summary.failures.iter().map(|one| one.sequence).collect();
    assert!(
        failed.is_empty(),
        "sequences {failed:?} are answered differently; again with: \
         cargo run -p ferrite-difftest -- --seed {seed} --route {} --sequences {}",
        format!("{route:?}").to_lowercase(),
        failed.iter().max().map_or(1, |last| last + 1)
    );
    assert_eq!(
        summary.sequences, wanted,
        "not all sequences ran within {WITHIN:?}"
    );
    eprintln!(
        "seed {seed}: {} sequences, {} requests to each server; exceptions needed: {:?}",
        summary.sequences, summary.asked, summary.excused
    );
}

/// Maximum number of sequences until an injected error must be found.
const UNSEEN_MAX: u64 = 300;

#[tokio::test]
#[ignore = "long run, needs ETCD_ORACLE_DIR"]
async fn an_injected_error_in_any_response_type_is_detected() {
    let mut pair = Pair::start(ServerKind::Etcd, Route::Direct).await;
    pair.timeout = Duration::from_secs(2);
    let mut sequence = 0;
    for fault in Fault::ALL {
        pair.fault = Some(fault);
        let began = sequence;
        loop {
            let steps = generate(1, sequence, fault.areas());
            sequence += 1;
            if let Err(seen) = pair.run(&steps).await {
                assert_ne!(seen.ferrite, seen.etcd);
                break;
            }
            assert!(
                sequence - began < UNSEEN_MAX,
                "{fault:?} is not seen in {UNSEEN_MAX} sequences"
            );
        }
        pair.clean_up().await;
        eprintln!("{fault:?}: seen after {} sequences", sequence - began);
    }
}

#[test]
#[ignore = "needs ETCD_ORACLE_DIR"]
fn a_difference_is_shrunk_to_a_short_script() {
    let session = Session::new(Settings {
        fault: Some(Fault::IdleRevision),
        areas: Areas::Data,
        failures: 1,
        workers: 1,
        shrink: Duration::from_secs(15),
        ..settings(1, 100)
    });
    let mut told = 0;
    let summary = session.run(|_| told += 1);
    assert_eq!((told, summary.failures.len()), (1, 1));
    let (steps, difference) = summary.failures[0]
        .script
        .as_ref()
        .expect("fresh servers show it as well");
    let whole = generate(1, summary.failures[0].sequence, Areas::Data);
    assert!(
        steps.len() < whole.len() / 2,
        "{} of {} steps are left",
        steps.len(),
        whole.len()
    );
    assert!(matches!(
        steps.last().expect("a step").call,
        Call::DeleteRange(_)
    ));
    assert_eq!(difference.at + 1, steps.len());
    assert!(summary.failures[0].to_string().contains("DeleteRange("));
}
