//! Repeats failed tests, each by itself.
//!
//! On a busy machine, a test with too short a time limit can fail. That is a mistake in the test, but not in the
//! change that is being tested. So the test counts as passed, and the summary lists it as flaky.
//!
//! A test for lost data or wrong order is not repeated: such a fault shows only now and then.

use crate::tally::{Failure, Flaky, Tally};
use crate::test_programs::Program;

/// With more failures than this, something is broken, and repeating them would take too long.
const RERUNS_MAX: usize = 10;

/// Directories whose tests are never repeated.
const SAFETY_PROGRAMS: [&str; 11] = [
    "crates/apply",
    "crates/auth",
    "crates/bolt",
    "crates/lease",
    "crates/membership",
    "crates/mvcc",
    "crates/raft",
    "crates/wal",
    "crates/watch",
    "testing/shuttle_tests",
    "testing/sim",
];

/// Modules of the process tests that are never repeated.
const SAFETY_MODULES: [&str; 4] = ["crash::", "one_member::", "soak::", "watch_guarantees::"];

/// Returns the failures to repeat.
#[must_use]
pub fn to_rerun(mut failures: Vec<(Program, Failure)>) -> Vec<(Program, Failure)> {
    if failures.len() > RERUNS_MAX {
        return Vec::new();
    }
    failures.retain(|(program, failure)| {
        !SAFETY_PROGRAMS
            .iter()
            .any(|path| program.source.starts_with(path))
            && !SAFETY_MODULES
                .iter()
                .any(|module| failure.test.starts_with(module))
    });
    failures
}

/// Returns the arguments with which a test program runs only this test.
#[must_use]
pub fn test_args(failure: &Failure) -> [&str; 3] {
    ["--exact", &failure.test, "--show-output"]
}

/// Evaluates the second run, whose results are in `again`. If the test has passed, and no other one was run, it was
/// flaky. Otherwise the failure remains.
pub fn mark_if_flaky(program: &Program, first: Failure, again: &Tally, tally: &mut Tally) -> bool {
    let passed = again.passed == 1 && again.failed == 0;
    if passed {
        tally.mark_flaky(Flaky {
            name: format!("{} ({})", first.test, program.source.display()),
            output: first.output,
        });
    }
    passed
}

#[cfg(test)]
mod tests {
    use super::*;

    fn program() -> Program {
        Program {
            source: "crates/one/tests/area.rs".into(),
            package: "/tree/crates/one".into(),
            executable: "/out/area-1".into(),
        }
    }

    fn failure(test: &str) -> Failure {
        Failure {
            test: test.to_owned(),
            output: "too slow".to_owned(),
        }
    }

    fn counted(passed: u64, failed: u64, skipped: u64) -> Tally {
        Tally {
            passed,
            failed,
            skipped,
            ..Tally::default()
        }
    }

    #[test]
    fn what_passes_alone_counts_as_passed_and_is_named_with_its_first_output() {
        let mut tally = counted(7, 2, 1);
        assert!(mark_if_flaky(
            &program(),
            failure("slow::one"),
            &counted(1, 0, 0),
            &mut tally
        ));
        assert_eq!(tally.to_string(), "8 passed, 1 failed, 1 skipped");
        let named = Flaky {
            name: "slow::one (crates/one/tests/area.rs)".to_owned(),
            output: "too slow".to_owned(),
        };
        assert_eq!(tally.flaky, [named]);
    }

    #[test]
    fn what_fails_again_dies_skips_or_is_not_found_stays_a_failure() {
        for again in [
            counted(0, 1, 0),
            counted(0, 0, 1),
            counted(0, 0, 0),
            counted(1, 1, 0),
        ] {
            let mut tally = counted(7, 2, 1);
            assert!(!mark_if_flaky(
                &program(),
                failure("one"),
                &again,
                &mut tally
            ));
            assert_eq!(tally, counted(7, 2, 1));
        }
    }

    #[test]
    fn only_a_few_failures_are_run_again() {
        let few = vec![(program(), failure("one")); RERUNS_MAX];
        assert_eq!(to_rerun(few.clone()), few);
        assert!(to_rerun(vec![(program(), failure("one")); RERUNS_MAX + 1]).is_empty());
    }

    #[test]
    fn a_test_for_lost_data_gets_no_second_run() {
        let of_the_log = Program {
            source: "crates/wal/tests/crash.rs".into(),
            ..program()
        };
        let failures = vec![
            (program(), failure("crash::one")),
            (of_the_log, failure("one")),
        ];
        assert!(to_rerun(failures).is_empty());
    }

    #[test]
    fn one_test_is_asked_for_by_its_whole_name() {
        assert_eq!(
            test_args(&failure("a::b")),
            ["--exact", "a::b", "--show-output"]
        );
    }
}
