//! Runs the test programs of the workspace and the user's walkthrough: the quick tier, or all of them with everything that they need.

use std::fs::File;
use std::io::{BufRead, BufReader, Read, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use crate::clients;
use crate::engine;
use crate::error::{Error, Result};
use crate::rerun;
use crate::run::{cargo, line_of, say, say_time_since, succeeds};
use crate::tally::{Failure, Reader, Tally};
use crate::test_programs::{self, Program};
use crate::{in_ci, kubernetes, oracle, quick_tier, root, setup, target_dir, walkthroughs};

/// What building and running the tests may take in CI; on two cores they take some thirty minutes.
const LIMIT: Duration = Duration::from_secs(3300);

/// Test programs whose tests start processes, and the number of tests that run at the same time. These tests wait more than they
/// compute, so one test for each core would leave the cores idle.
const TESTS_AT_ONCE: [(&str, &str); 5] = [
    ("crates/ctl/tests/etcdctl/main.rs", "4"),
    ("crates/utl/tests/etcdutl/main.rs", "4"),
    ("testing/testkit/tests/backup/main.rs", "4"),
    ("testing/testkit/tests/foreign/main.rs", "4"),
    ("testing/testkit/tests/processes/main.rs", "5"),
];

/// How nice those are that only take what processor time is left.
const LOWEST_PRIORITY: &str = "19";

/// Tests that take a time of their own, whatever else runs, and how nice they are: the fuzzers only compute, and members
/// on a bad network may be slow.
const BACKGROUND_TESTS: [(&str, &str); 2] = [
    ("testing/fuzz/tests/targets.rs", LOWEST_PRIORITY),
    ("testing/testkit/tests/faults/main.rs", "5"),
];

/// Seeds of the simulator in a run of the suite: some fifty seconds on two idle cores.
const SIMULATIONS: &str = "2000";

/// What `--all` needs beyond the workspace.
const NEEDS: &str = "\
all tests need these programs, which are downloaded into target/ if they are missing:
  etcd 3.7, 3.5 and 3.4; clients in Go, Java, Python and Rust; the servers of Kubernetes
and these system packages, which are installed only with --install or in CI:
  docker.io, docker-compose, debootstrap, chromium, openssl, curl, python3-pip, protobuf-compiler, etcd-client";

/// Selects the tests.
#[derive(Debug, Default, Clone)]
pub struct Options {
    /// Run only the tests whose name has this word, in all test programs.
    pub word: Option<String>,
    /// Run all tests, and fetch what they need. Otherwise only the quick tier runs.
    pub all: bool,
    /// Install missing system packages, also outside CI.
    pub install: bool,
    /// Run `cargo xtask check` too, in the processor time that the tests leave.
    pub with_check: bool,
}

impl Options {
    /// Returns the name filters for a test program; `None` if it does not run.
    fn filters(&self, program: &Program) -> Option<Vec<&str>> {
        match &self.word {
            Some(word) => Some(vec![word]),
            None if self.all => Some(Vec::new()),
            None => quick_tier::filters(&program.source).map(<[_]>::to_vec),
        }
    }
}

/// Runs the tests. `failed_before`: failures of earlier steps, for the summary.
///
/// The last line printed is `N passed, N failed, N skipped`; true if nothing failed.
#[must_use]
pub fn test(failed_before: u64, options: &Options) -> bool {
    let start = Instant::now();
    let mut tally = Tally {
        failed: failed_before,
        ..Tally::default()
    };
    if let Err(why) = run(options, &mut tally) {
        say(&format!("FAILED: {why}"));
        tally.failed += 1;
    }
    if let Some(word) = &options.word
        && tally.passed + tally.failed + tally.skipped == 0
    {
        say(&format!("FAILED: no test has {word:?} in its name"));
        tally.failed += 1;
    }
    for flaky in &tally.flaky {
        say(&format!(
            "flaky: {}: when it failed, it printed",
            flaky.name
        ));
        print(&flaky.output);
    }
    for reason in &tally.reasons {
        say(&format!("skipped: {reason}"));
    }
    for flaky in &tally.flaky {
        say(&format!(
            "flaky: {}: failed among the others, passed alone; that is a bug to be fixed",
            flaky.name
        ));
    }
    for panic in &tally.panics {
        say(panic);
    }
    say(&format!(
        "the test suite took {:.0} s",
        start.elapsed().as_secs_f64()
    ));
    print(&tally.to_string());
    tally.failed == 0
}

fn run(options: &Options, tally: &mut Tally) -> Result<()> {
    let installs = options.all && (options.install || in_ci());
    if !installs {
        setup::forbid_packages();
    }
    if options.all {
        say(NEEDS);
    }
    let is_complete = options.all && options.word.is_none();
    // Kept until the suite ends: the tests of packages need the engine as well as the walkthrough.
    let _engine = match installs && !engine::is_running() {
        true => engine::start()
            .inspect_err(|why| {
                say(&format!("FAILED: {why}"));
                tally.failed += 1;
            })
            .ok(),
        false => None,
    };
    // Each of the two leaves a core idle for minutes, so they run side by side.
    let (tests, others) = std::thread::scope(|scope| {
        let others = scope.spawn(|| match options.all {
            true => others_programs(),
            false => Ok(Vec::new()),
        });
        (test_programs::build(), others.join())
    });
    let tests = tests?;
    let ours = test_programs::programs_dir();
    let mut variables = others.map_err(|_| Error::msg("fetching programs panicked"))??;
    variables.push(("FERRITE_BIN_DIR", ours.clone()));
    let suite = Suite {
        variables,
        deadline: Instant::now() + LIMIT,
        show: print,
    };
    // First, because the check holds cargo's lock on the same build directory.
    if is_complete {
        suite.examples(tally)?;
    }
    let check = options.with_check.then(|| suite.check()).transpose()?;
    let simulations = is_complete.then(|| suite.simulations()).transpose()?;
    let failures = match suite.programs(tests, options, tally) {
        Ok(failures) => failures,
        Err(why) => {
            say(&format!("FAILED: {why}"));
            tally.failed += 1;
            Vec::new()
        }
    };
    if options.word.is_none() {
        walkthroughs::on_loopback(&ours, tally);
    }
    if is_complete {
        walkthroughs::in_containers(&ours, tally);
    }
    // These do not depend on what else runs, so a second run would have the same result.
    for running in [simulations, check].into_iter().flatten() {
        suite.ended(running, tally)?;
    }
    // Last, so that nothing else runs.
    suite.again(failures, tally);
    Ok(())
}

/// The programs of etcd and the published clients that tests run, by the variables that name them.
fn others_programs() -> Result<Vec<(&'static str, PathBuf)>> {
    let mut variables = vec![(clients::VARIABLE, clients::ensure()?)];
    // In CI the tests that need etcd 3.7 or 3.5 fail by themselves when it is missing.
    for (release, variable, programs) in [
        ("3.7", oracle::CURRENT, oracle::current()),
        ("3.5", oracle::V3_5, oracle::v3_5()),
        ("3.4", oracle::V3_4, oracle::v3_4()),
    ] {
        match programs {
            Ok(path) => variables.push((variable, path)),
            Err(why) => say(&format!(
                "tests with etcd {release} have no programs: {why}"
            )),
        }
    }
    match kubernetes::programs() {
        Ok(dir) => variables.push((kubernetes::VARIABLE, dir)),
        Err(why) => say(&format!("the test with Kubernetes has no programs: {why}")),
    }
    if let Err(why) = guides_need() {
        say(&format!(
            "what the guides' commands need is not all here: {why}"
        ));
    }
    if !succeeds("chromium", &["--version"])
        && let Err(why) = setup::packages(&["chromium"])
    {
        say(&format!("the console's tests have no browser: {why}"));
    }
    Ok(variables)
}

/// How the test programs are run.
struct Suite {
    /// Where the tests find what they need.
    variables: Vec<(&'static str, PathBuf)>,
    /// Where nobody watches, a test that hangs must not hang the whole run.
    deadline: Instant,
    /// Where the tests' output goes.
    show: fn(&str),
}

impl Suite {
    /// Runs the selected test programs; the tests that failed.
    fn programs(
        &self,
        tests: Vec<Program>,
        options: &Options,
        tally: &mut Tally,
    ) -> Result<Vec<(Program, Failure)>> {
        let mut failures = Vec::new();
        let mut beside = Vec::new();
        let mut others = Vec::new();
        for program in tests {
            let Some(filters) = options.filters(&program) else {
                continue;
            };
            if options
                .word
                .as_ref()
                .is_some_and(|word| !program.has_test(word))
            {
                continue;
            }
            let mut command = program.command();
            command.arg("--show-output").args(filters);
            match (BACKGROUND_TESTS.iter()).find(|(source, _)| program.source == Path::new(source))
            {
                Some((_, nice)) => {
                    let log = format!("{}.log", program.source.display()).replace('/', "-");
                    beside.push((self.start_in_background(&command, nice, &log)?, program));
                }
                None => others.push((program, command)),
            }
        }
        for (program, mut command) in others {
            say(&format!("{}", program.source.display()));
            let at_once =
                (TESTS_AT_ONCE.iter()).find(|(source, _)| program.source == Path::new(source));
            if let Some((_, threads)) = at_once {
                command.args(["--test-threads", threads]);
            }
            let start = Instant::now();
            let failed = self.counted(command, tally)?;
            say_time_since(start);
            failures.extend(failed.into_iter().map(|test| (program.clone(), test)));
        }
        for (running, program) in beside {
            let failed = self.ended(running, tally)?;
            failures.extend(failed.into_iter().map(|test| (program.clone(), test)));
        }
        Ok(failures)
    }

    /// Runs the examples in the docs.
    fn examples(&self, tally: &mut Tally) -> Result<()> {
        let mut examples = cargo();
        examples
            .args(["test", "--locked", "--workspace", "--no-fail-fast", "--doc"])
            .args(["--profile", test_programs::PROFILE])
            // As in the build of the tests: with other features all crates would be built again.
            .args(["--features", test_programs::FEATURES])
            .args(["--", "--show-output"]);
        say(&line_of(&examples));
        self.counted(examples, tally).map(drop)
    }

    /// Starts `cargo xtask check`. The messages of the compiler go to its log too, so that they are printed together at the end.
    fn check(&self) -> Result<Running> {
        let xtask = std::env::current_exe().map_err(Error::io("finding the program xtask"))?;
        let mut check = Command::new("sh");
        check.args(["-c", r#"exec "$0" check 2>&1"#]).arg(xtask);
        let running = self.start_in_background(&check, LOWEST_PRIORITY, "check.log")?;
        Ok(Running {
            line: "cargo xtask check".to_owned(),
            ..running
        })
    }

    /// The simulator again, built for speed and with its deliberate mistakes: thousands of seeds. They need no clock, and
    /// take what processor time the other tests leave.
    fn simulations(&self) -> Result<Running> {
        let mut simulations = cargo();
        simulations
            .args(["test", "--locked", "--profile", "sim"])
            .args(["-p", "ferrite-sim", "--features", "mutations"])
            .args(["--test", "seeds", "--test", "injected_bugs"])
            .args(["--no-fail-fast", "--", "--show-output"])
            .env("FERRITE_SIM_SEEDS", SIMULATIONS);
        self.start_in_background(&simulations, LOWEST_PRIORITY, "simulations.log")
    }

    /// Starts something that takes what processor time other tests leave; what it prints goes to a file in the build folder
    /// meanwhile.
    fn start_in_background(&self, command: &Command, nice: &str, log: &str) -> Result<Running> {
        let line = line_of(command);
        let path = target_dir().join(log);
        let doing = format!("{}", path.display());
        let output = File::create(&path).map_err(Error::io(doing.clone()))?;
        let mut last = Command::new("nice");
        last.args(["-n", nice])
            .arg(command.get_program())
            .args(command.get_args())
            .current_dir(command.get_current_dir().unwrap_or(&root()));
        for (name, value) in command.get_envs() {
            match value {
                Some(value) => last.env(name, value),
                None => last.env_remove(name),
            };
        }
        last.envs(self.variables.iter().map(|(name, value)| (name, value)));
        let child = self
            .limited(last)
            .stdin(Stdio::null())
            .stdout(output)
            .spawn()
            .map_err(Error::io(format!("cannot run {line}")))?;
        let output = File::open(&path).map_err(Error::io(doing))?;
        Ok(Running {
            line,
            child,
            output,
        })
    }

    /// Waits for something that ran beside the others, and counts what it printed; the tests that failed.
    fn ended(&self, mut running: Running, tally: &mut Tally) -> Result<Vec<Failure>> {
        say(&running.line);
        let before = tally.failed;
        let start = Instant::now();
        let status = (running.child.wait()).map_err(Error::io(&running.line))?;
        say_time_since(start);
        let mut reader = Reader::default();
        self.read(running.output, &mut reader, tally)?;
        judge(&running.line, status, before, tally);
        Ok(reader.failures())
    }

    /// Runs failed tests once more, each alone.
    fn again(&self, failures: Vec<(Program, Failure)>, tally: &mut Tally) {
        let panics = failures.iter().map(|(_, failure)| {
            let message = failure.panic_message();
            format!("the panic of {}: {message}", failure.test)
        });
        tally.panics.extend(panics);
        for (program, failure) in rerun::to_rerun(failures) {
            let name = format!("{} ({})", failure.test, program.source.display());
            say(&format!("once more, alone: {name}"));
            let mut command = program.command();
            command.args(rerun::test_args(&failure));
            let mut again = Tally::default();
            if let Err(why) = self.counted(command, &mut again) {
                say(&why.to_string());
                continue;
            }
            if !rerun::mark_if_flaky(&program, failure, &again, tally) {
                say(&format!("fails alone, too: {name}"));
            }
        }
    }

    /// Runs something that prints what `cargo test` prints, shows and counts it; the tests that failed.
    fn counted(&self, command: Command, tally: &mut Tally) -> Result<Vec<Failure>> {
        let line = line_of(&command);
        let mut command = self.limited(command);
        for (name, value) in &self.variables {
            command.env(name, value);
        }
        let before = tally.failed;
        let mut child = command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
            .map_err(Error::io(format!("cannot run {line}")))?;
        let mut reader = Reader::default();
        if let Some(output) = child.stdout.take() {
            self.read(output, &mut reader, tally)?;
        }
        let status = child.wait().map_err(Error::io(&line))?;
        judge(&line, status, before, tally);
        Ok(reader.failures())
    }

    /// Shows and counts what test programs print.
    fn read(&self, output: impl Read, reader: &mut Reader, tally: &mut Tally) -> Result<()> {
        for bytes in BufReader::new(output).split(b'\n') {
            let bytes = bytes.map_err(Error::io("reading the tests' output"))?;
            let text = String::from_utf8_lossy(&bytes);
            if reader.line(text.trim_end(), tally) {
                (self.show)(&text);
            }
        }
        reader.finish(tally);
        Ok(())
    }

    /// In CI, the same command under the time that is left.
    fn limited(&self, command: Command) -> Command {
        if !in_ci() {
            return command;
        }
        // `timeout 0` would be no limit at all.
        let left = self.deadline.saturating_duration_since(Instant::now());
        let seconds = left.as_secs().max(1).to_string();
        let mut limited = Command::new("timeout");
        limited
            .args(["--kill-after=10", &seconds])
            .arg(command.get_program())
            .args(command.get_args());
        if let Some(dir) = command.get_current_dir() {
            limited.current_dir(dir);
        }
        for (name, value) in command.get_envs() {
            match value {
                Some(value) => limited.env(name, value),
                None => limited.env_remove(name),
            };
        }
        limited
    }
}

/// Something that runs while other tests do.
struct Running {
    line: String,
    child: Child,
    output: File,
}

/// What does not compile or start has printed nothing to count.
fn judge(line: &str, status: ExitStatus, failed_before: u64, tally: &mut Tally) {
    if !status.success() && tally.failed == failed_before {
        say(&format!("FAILED: {line}: {status}"));
        tally.failed += 1;
    }
}

fn print(text: &str) {
    // Nobody reading is no reason to stop.
    let _ = writeln!(std::io::stdout(), "{text}");
}

/// What an operator types besides our programs, where the guides are followed.
fn guides_need() -> Result<()> {
    for program in ["openssl", "curl"] {
        if !succeeds(program, &["version"]) && !succeeds(program, &["--version"]) {
            setup::packages(&[program])?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    /// Speaks like a test program with three tests. Run together, two fail; alone, one of these passes.
    const PROGRAM: &str = "#!/bin/sh
if [ \"$1\" = --exact ]; then
    echo 'running 1 test'
    [ \"$2\" = slow ] && echo 'test result: ok. 1 passed; 0 failed; 0 ignored' && exit 0
    printf 'failures:\\n\\nfailures:\\n    %s\\n\\n' \"$2\"
    echo 'test result: FAILED. 0 passed; 1 failed; 0 ignored'
    exit 101
fi
cat <<END
running 3 tests

failures:

---- slow stdout ----
thread 'slow' panicked at tests/area.rs:1:1:
too slow
---- wrong stdout ----
wrong

failures:
    slow
    wrong

test result: FAILED. 1 passed; 2 failed; 0 ignored
END
exit 101
";

    #[test]
    fn a_failed_test_is_run_again_alone_and_only_what_fails_again_has_failed() {
        let dir = std::env::temp_dir().join(format!("xtask-suite-{}", std::process::id()));
        std::fs::create_dir_all(&dir).expect("a folder");
        let executable = dir.join("area");
        std::fs::write(&executable, PROGRAM).expect("a program");
        std::fs::set_permissions(&executable, std::fs::Permissions::from_mode(0o755))
            .expect("it may be run");
        let program = Program {
            source: "tests/area.rs".into(),
            package: dir.clone(),
            executable,
        };
        let suite = Suite {
            variables: Vec::new(),
            deadline: Instant::now() + LIMIT,
            show: |_| {},
        };
        let mut tally = Tally::default();
        let failed = suite.counted(program.command(), &mut tally);
        assert_eq!(tally.to_string(), "1 passed, 2 failed, 0 skipped");
        let failed = failed.expect("it runs").into_iter();
        suite.again(
            failed.map(|test| (program.clone(), test)).collect(),
            &mut tally,
        );
        let _ = std::fs::remove_dir_all(&dir);
        assert_eq!(tally.to_string(), "2 passed, 1 failed, 0 skipped");
        let names: Vec<_> = tally.flaky.iter().map(|flaky| &flaky.name).collect();
        assert_eq!(names, ["slow (tests/area.rs)"]);
        assert!(tally.flaky[0].output.ends_with("too slow"));
        assert!(tally.panics[0].ends_with("too slow"), "{:?}", tally.panics);
    }
}
