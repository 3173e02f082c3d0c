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
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Instant, SystemTime};

use self::nextest::Nextest;
use self::programs::{Batch, Build, Failure, Program};
pub use self::selection::{Part, Selection, Tier};
use self::summary::Summary;
use crate::error::{Error, Result};
use crate::needs::{self, Needs};
use crate::run::{cargo, print, say};
use crate::{PROFILE, in_ci, quick_tier, root, setup, target_dir, variable, walkthroughs};

/// Time limit in CI for a test program that nextest does not run, in seconds.
const STEP_LIMIT: &str = "3000";

/// The test programs of the simulator that `--long` runs, optimised and with the injected bugs.
const SIMULATOR_TESTS: [&str; 5] = [
    "seeds",
    "injected_bugs",
    "lost_log",
    "every_order",
    "real_stages",
];

/// The variable with the first seed of the tests that run a range of seeds.
const FIRST_SEED: &str = "FERRITE_FIRST_SEED";

/// A test program ends with its slowest test, and many tests wait. Another program uses that time.
const QUICK_PROGRAMS_AT_ONCE: usize = 2;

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
    say(&format!("everything took {} s", start.elapsed().as_secs()));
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
    let (mut needs, build) = (Needs::default(), selection.build());
    if selection.has_simulator() && !is_whole_tier {
        Suite::new(tier, build, &mut needs)
            .simulator()?
            .finish(summary);
        return Ok(());
    }
    // Building and downloading each leave a core idle for minutes, so they run side by side.
    let programs = std::thread::scope(|scope| {
        if tier == Tier::All && is_whole_tier {
            scope.spawn(|| timed("providing what tests need", || needs.provide_usual()));
        }
        timed("building", || programs::build(build))
    })?;
    if let Some(word) = &selection.word
        && !selection.has_tests(&programs)
    {
        return Err(Error::msg(format!("no test has {word:?} in its name")));
    }
    let batches = selection.batches(&programs, &mut needs, summary);
    let suite = Suite::new(tier, build, &mut needs);

    // These two need cargo's lock, which the check holds later.
    let nextest = (tier != Tier::Quick).then(Nextest::prepare).transpose()?;
    if tier == Tier::All && is_whole_tier {
        suite.doctests()?.finish(summary);
    }
    let check = options.with_check.then(|| suite.check());
    let simulator = selection.has_simulator().then(|| suite.simulator());
    let failures = timed("running the tests", || {
        suite.tests(&batches, nextest.as_ref(), summary)
    });
    // The walkthroughs measure pauses, so only the steps with the lowest priority run beside them.
    if tier != Tier::Long && is_whole_tier {
        summary.step(walkthroughs::on_loopback(&build.dir()));
    }
    if tier == Tier::All && is_whole_tier {
        match needs.is_met("docker") {
            true => summary.step(walkthroughs::in_containers(&build.dir())),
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

/// Runs a step, and prints how long it has taken.
fn timed<T>(name: &str, step: impl FnOnce() -> T) -> T {
    let start = Instant::now();
    let result = step();
    say(&format!("{name} took {} s", start.elapsed().as_secs()));
    result
}

/// Returns a seed that no earlier run has used: a run takes fewer than 10,000 seeds a second.
fn fresh_seed() -> PathBuf {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    (now.as_secs() * 10_000).to_string().into()
}

/// Starts tests and steps.
struct Suite {
    tier: Tier,
    build: Build,
    /// The environment of the tests.
    variables: Vec<(&'static str, PathBuf)>,
}

impl Suite {
    fn new(tier: Tier, build: Build, needs: &mut Needs) -> Self {
        let mut variables = needs.variables();
        variables.push(("FERRITE_BIN_DIR", build.dir()));
        let value = |name, default: &str| (name, variable(name).unwrap_or(default.into()));
        if build == Build::Quick {
            variables.extend(quick_tier::VARIABLES.map(|(name, default)| value(name, default)));
        }
        if tier == Tier::Long {
            variables.extend(selection::LONG_VARIABLES.map(|(name, default)| value(name, default)));
            let seed = variable(FIRST_SEED).unwrap_or_else(fresh_seed);
            say(&format!("{FIRST_SEED}={}", seed.display()));
            variables.push((FIRST_SEED, seed));
        }
        Self {
            tier,
            build,
            variables,
        }
    }

    /// Returns a command with the environment of the tests. In CI, [`Tier::All`] gives it a time limit.
    /// The quick tier has none, because it also runs on macOS, which lacks the program `timeout`.
    fn command(&self, program: impl AsRef<OsStr>) -> Command {
        if !in_ci() || self.tier != Tier::All {
            return self.with_environment(Command::new(program));
        }
        let mut command = Command::new("timeout");
        command.args(["--kill-after=10", STEP_LIMIT]).arg(program);
        self.with_environment(command)
    }

    /// Returns a command with the lowest priority. It has no time limit, because it hardly advances while the tests run.
    fn background_command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new("nice");
        command.args(["-n", "19"]).arg(program);
        self.with_environment(command)
    }

    fn with_environment(&self, mut command: Command) -> Command {
        command.current_dir(root());
        command.envs(self.variables.iter().cloned());
        command
    }

    fn libtest<'a>(&self, batch: &Batch<'a>) -> Result<Vec<Failure<'a>>> {
        let is_alone = self.build == Build::Whole;
        libtest::run(self.command(&batch.program.executable), batch, is_alone)
    }

    /// Runs each batch in its own program, and returns the outcomes in the same order.
    fn libtest_all<'a>(&self, batches: &[Batch<'a>]) -> Vec<Result<Vec<Failure<'a>>>> {
        let programs_at_once = match self.build {
            Build::Quick => QUICK_PROGRAMS_AT_ONCE,
            Build::Whole => 1,
        };
        let outcomes: Vec<OnceLock<_>> = batches.iter().map(|_| OnceLock::new()).collect();
        let next = AtomicUsize::new(0);
        // The last programs take longest, so they start first.
        let take =
            || (batches.iter().zip(&outcomes)).nth_back(next.fetch_add(1, Ordering::Relaxed));
        std::thread::scope(|scope| {
            for _ in 0..programs_at_once {
                scope.spawn(|| {
                    while let Some((batch, outcome)) = take() {
                        outcome.get_or_init(|| self.libtest(batch));
                    }
                });
            }
        });
        (outcomes.into_iter().filter_map(OnceLock::into_inner)).collect()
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
            _ => {
                for (batch, outcome) in batches.iter().zip(self.libtest_all(batches)) {
                    count(batch.tests.len(), outcome);
                }
            }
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
        let mut command = self.command(cargo().get_program());
        command
            .args(["test", "--no-fail-fast", "--doc", "--profile", PROFILE])
            // With other features than in the build of the tests, all crates would be built again.
            .args(programs::packages());
        Step::start("doctests", &mut command)
    }

    fn check(&self) -> Result<Step> {
        let xtask = std::env::current_exe().map_err(Error::io("finding the program xtask"))?;
        Step::start("check", self.background_command(xtask).arg("check"))
    }

    /// Starts the optimised simulator, with its injected bugs. It needs no clock, and so it has the lowest priority.
    fn simulator(&self) -> Result<Step> {
        let mut command = self.background_command(cargo().get_program());
        command
            .args(["test", "--locked", "--profile", "sim", "--no-fail-fast"])
            .args(["-p", "ferrite-sim", "--features", "mutations"])
            .args(SIMULATOR_TESTS.iter().flat_map(|name| ["--test", name]));
        Step::start("simulator", &mut command)
    }
}

/// A command that runs beside the tests. Its output goes to a file, and is printed when it has ended.
struct Step {
    name: &'static str,
    child: Child,
    log: PathBuf,
    start: SystemTime,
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
        let start = SystemTime::now();
        Ok(Self {
            name,
            child,
            log,
            start,
        })
    }

    /// Waits for the command, and counts the tests that it has run.
    fn finish(mut self, summary: &mut Summary) {
        let name = self.name;
        say(&format!("{name}: waiting for its end"));
        let succeeded = self.child.wait().is_ok_and(|status| status.success());
        let printed = std::fs::read(&self.log).unwrap_or_default();
        let printed = String::from_utf8_lossy(&printed);
        print(&printed);
        // The step may have ended long before this call.
        let end = std::fs::metadata(&self.log).and_then(|log| log.modified());
        let took = end.ok().and_then(|end| end.duration_since(self.start).ok());
        say(&format!(
            "{name} took {} s",
            took.unwrap_or_default().as_secs()
        ));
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
