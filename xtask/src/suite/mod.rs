//! `cargo xtask test`: builds the workspace, runs the selected tests and the steps around them, and sums up.
//!
//! The quick tier runs the test programs as `cargo test` does. The other tiers run them with nextest. A failed test is
//! never repeated, unless the test kit has marked the failure as a time limit of the set-up.

mod libtest;
mod nextest;
mod panics;
mod programs;
mod selection;
mod summary;

use std::ffi::OsStr;
use std::fs::File;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Instant;

use self::nextest::Nextest;
use self::programs::{Batch, Failure, Program};
pub use self::selection::{Selection, Tier};
use self::summary::Summary;
use crate::error::{Error, Result};
use crate::needs::{self, Needs};
use crate::run::{cargo, print, say};
use crate::{FEATURES, PROFILE, in_ci, root, setup, target_dir, variable, walkthroughs};

/// Time limit in CI for a step that nextest does not run, in seconds.
const STEP_LIMIT: &str = "3000";

/// The test programs of the simulator that run once more, optimised and with the injected bugs.
const SIMULATOR_TESTS: [&str; 4] = ["seeds", "injected_bugs", "every_order", "real_stages"];

/// Seeds of the simulator in `--all`: about three minutes beside the other tests.
const SIMULATOR_SEEDS: &str = "2000";

/// Faults in each run of the model checker in `--all`. One more takes twenty times as long.
const MODEL_FAULTS: &str = "3";

/// If more tests than this exceed a time limit of their set-up, members do not start at all, and none is repeated.
const SECOND_RUNS_MAX: usize = 10;

/// The options of `cargo xtask test`.
#[derive(Debug, Clone)]
pub struct Options {
    /// The tests to run.
    pub selection: Selection,
    /// Install missing system packages, also outside CI.
    pub install: bool,
    /// Run `cargo xtask check` too, in the processor time that the tests leave.
    pub with_check: bool,
    /// The number of failures in earlier steps, for the summary.
    pub failed_before: usize,
}

/// Runs the tests, and returns whether nothing has failed. The last line printed is `N passed, N failed, N skipped`.
#[must_use]
pub fn test(options: &Options) -> bool {
    let start = Instant::now();
    let mut summary = Summary::default();
    summary.fail(options.failed_before, "a step before the tests".to_owned());
    if let Err(why) = run(options, &mut summary) {
        summary.fail(1, why.to_string());
    }
    say(&format!("the tests took {} s", start.elapsed().as_secs()));
    summary.print()
}

fn run(options: &Options, summary: &mut Summary) -> Result<()> {
    let selection = &options.selection;
    let tier = selection.tier;
    let is_whole_tier = selection.word.is_none();
    if tier == Tier::Quick || !(options.install || in_ci()) {
        setup::forbid_packages();
    }
    if tier != Tier::Quick {
        say(needs::ANNOUNCEMENT);
    }
    let mut needs = Needs::default();
    // Building and downloading each leave a core idle for minutes, so they run side by side.
    let programs = std::thread::scope(|scope| {
        if tier != Tier::Quick && is_whole_tier {
            scope.spawn(|| needs.provide_all());
        }
        programs::build()
    })?;
    if let Some(word) = &selection.word
        && !selection.has_tests(&programs)
    {
        return Err(Error::msg(format!("no test has {word:?} in its name")));
    }
    let batches = selection.batches(&programs, &mut needs, summary);
    let suite = Suite::new(tier, &mut needs);

    // These two need cargo's lock, which the check holds later.
    let nextest = (tier != Tier::Quick).then(Nextest::prepare).transpose()?;
    if tier == Tier::All && is_whole_tier {
        suite.doctests()?.finish(summary);
    }
    let check = options.with_check.then(|| suite.check());
    let simulator = (tier != Tier::Quick && is_whole_tier).then(|| suite.simulator());
    let failures = suite.tests(&batches, nextest.as_ref(), summary);
    // The walkthroughs measure pauses, so only the steps with the lowest priority run beside them.
    if tier != Tier::Long && is_whole_tier {
        summary.step(walkthroughs::on_loopback());
    }
    if tier == Tier::All && is_whole_tier {
        match needs.is_met("docker") {
            true => summary.step(walkthroughs::in_containers()),
            false if in_ci() => summary.fail(1, "the walkthrough needs docker".to_owned()),
            false => summary.skip(1, "needs docker"),
        }
    }
    for step in [simulator, check].into_iter().flatten() {
        match step {
            Ok(step) => step.finish(summary),
            Err(why) => summary.fail(1, why.to_string()),
        }
    }
    // Last, so that a second run has the machine to itself.
    suite.count_failures(&failures, summary);
    Ok(())
}

/// Starts tests and steps.
struct Suite {
    tier: Tier,
    /// The environment of the tests.
    variables: Vec<(&'static str, PathBuf)>,
}

impl Suite {
    fn new(tier: Tier, needs: &mut Needs) -> Self {
        let mut variables = needs.variables();
        variables.push(("FERRITE_BIN_DIR", target_dir().join(PROFILE)));
        if tier == Tier::Long {
            let value = |name, default: &str| (name, variable(name).unwrap_or(default.into()));
            variables.extend(selection::LONG_VARIABLES.map(|(name, default)| value(name, default)));
        }
        Self { tier, variables }
    }

    /// Returns a command with the environment of the tests. In CI it has a time limit.
    fn command(&self, niceness: &str, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new("nice");
        command.args(["-n", niceness]);
        if in_ci() && self.tier != Tier::Long {
            command.args(["timeout", "--kill-after=10", STEP_LIMIT]);
        }
        command.arg(program).current_dir(root());
        command.envs(self.variables.iter().cloned());
        command
    }

    fn libtest<'a>(&self, batch: &Batch<'a>) -> Result<Vec<Failure<'a>>> {
        libtest::run(self.command("0", &batch.program.executable), batch)
    }

    /// Runs tests and counts those that pass. Returns the failures that are known by name, which are not counted yet.
    fn tests<'a>(
        &self,
        batches: &[Batch<'a>],
        nextest: Option<&Nextest>,
        summary: &mut Summary,
    ) -> Vec<Failure<'a>> {
        let mut failures = Vec::new();
        let mut count = |tests: usize, outcome: Result<Vec<Failure<'a>>>| match outcome {
            Ok(failed) => {
                summary.passed += tests - failed.len();
                failures.extend(failed);
            }
            Err(why) => summary.fail(tests, why.to_string()),
        };
        match nextest {
            Some(nextest) if !batches.is_empty() => {
                let profile = if self.tier == Tier::Long {
                    "long"
                } else {
                    "default"
                };
                let tests = batches.iter().map(|batch| batch.tests.len()).sum();
                count(tests, nextest.run(batches, profile, &self.variables));
            }
            _ => (batches.iter()).for_each(|batch| count(batch.tests.len(), self.libtest(batch))),
        }
        failures
    }

    /// Counts the failed tests. One whose set-up took too long runs once more, and that result counts.
    fn count_failures(&self, failures: &[Failure<'_>], summary: &mut Summary) {
        let timed_out = |failure: &&Failure<'_>| panics::only_setup_timed_out(&failure.output);
        let are_few = failures.iter().filter(timed_out).count() <= SECOND_RUNS_MAX;
        for failure in failures {
            let name = failure.program.name_of(failure.test);
            let panic = panics::messages(&failure.output).next();
            let panic = panic
                .as_deref()
                .unwrap_or("it has not passed, and has no panic");
            if !(are_few && timed_out(&failure)) {
                summary.fail(1, format!("{name}: {panic}"));
            } else if self.passes_alone(failure.program, failure.test) {
                summary.passed += 1;
                summary.repeated.push(format!("{name}: {panic}"));
            } else {
                summary.fail(1, format!("{name}, also in a second run: {panic}"));
            }
        }
    }

    fn passes_alone(&self, program: &Program, test: &str) -> bool {
        say(&format!("second run, alone: {test}"));
        let tests = vec![test];
        (self.libtest(&Batch { program, tests })).is_ok_and(|failures| failures.is_empty())
    }

    fn doctests(&self) -> Result<Step> {
        let mut command = self.command("0", cargo().get_program());
        command
            .args(["test", "--locked", "--workspace", "--no-fail-fast", "--doc"])
            // With other features than in the build of the tests, all crates would be built again.
            .args(["--profile", PROFILE, "--features", FEATURES]);
        Step::start("doctests", &mut command)
    }

    fn check(&self) -> Result<Step> {
        let xtask = std::env::current_exe().map_err(Error::io("finding the program xtask"))?;
        Step::start("check", self.command("19", xtask).arg("check"))
    }

    /// Starts the optimised simulator, with its injected bugs. It needs no clock, and so it has the lowest priority.
    fn simulator(&self) -> Result<Step> {
        let mut command = self.command("19", cargo().get_program());
        command
            .args(["test", "--locked", "--profile", "sim", "--no-fail-fast"])
            .args(["-p", "ferrite-sim", "--features", "mutations"])
            .args(SIMULATOR_TESTS.iter().flat_map(|name| ["--test", name]));
        if self.tier == Tier::All {
            command.env("FERRITE_SIM_SEEDS", SIMULATOR_SEEDS);
            command.env("FERRITE_MODEL_FAULTS", MODEL_FAULTS);
        }
        Step::start("simulator", &mut command)
    }
}

/// A command that runs beside the tests. Its output goes to a file, and is printed when it has ended.
struct Step {
    name: &'static str,
    child: Child,
    log: PathBuf,
}

impl Step {
    fn start(name: &'static str, command: &mut Command) -> Result<Self> {
        let log = target_dir().join(format!("{name}.log"));
        say(&format!("{name}: started, with the log {}", log.display()));
        let child = File::create(&log).and_then(|file| {
            command.stderr(file.try_clone()?).stdout(file);
            command.stdin(Stdio::null()).spawn()
        });
        let child = child.map_err(Error::io(name))?;
        Ok(Self { name, child, log })
    }

    /// Waits for the command, and counts the tests that it has run.
    fn finish(mut self, summary: &mut Summary) {
        let name = self.name;
        say(&format!("{name}: waiting for its end"));
        let succeeded = self.child.wait().is_ok_and(|status| status.success());
        let printed = std::fs::read(&self.log).unwrap_or_default();
        let printed = String::from_utf8_lossy(&printed);
        print(&printed);
        summary.passed += libtest::count(&printed, "passed");
        summary.skip(
            libtest::count(&printed, "ignored"),
            &format!("ignored in {name}"),
        );
        let failed = libtest::count(&printed, "failed").max(usize::from(!succeeded));
        summary.fail(failed, format!("{name}: see {}", self.log.display()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_test_programs_of_the_simulator_exist() {
        for name in SIMULATOR_TESTS {
            let source = root().join(format!("testing/sim/tests/{name}"));
            assert!(
                source.is_dir() || source.with_extension("rs").is_file(),
                "{name}"
            );
        }
    }
}
