//! Runs test programs as `cargo test` does, and reads what they print.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use super::programs::{Batch, Failure};
use crate::error::{Error, Result};
use crate::run::{print, say};

/// Tests in this directory start processes, and wait more than they compute. So more of them run at once than there are cores.
const PROCESS_TESTS: (&str, &str) = ("testing/testkit/tests/processes", "5");

/// Runs tests of one program and returns those that failed. `command` starts the program. Unless it `is_alone`, its
/// output is printed at its end.
pub fn run<'a>(
    mut command: Command,
    batch: &Batch<'a>,
    is_alone: bool,
) -> Result<Vec<Failure<'a>>> {
    let program = batch.program;
    let name = program.source.display().to_string();
    if is_alone {
        say(&name);
    }
    if program.source.starts_with(PROCESS_TESTS.0) {
        command.args(["--test-threads", PROCESS_TESTS.1]);
    }
    let mut child = (program.place(&mut command))
        .args(["--include-ignored", "--exact"])
        .args(&batch.tests)
        .env_remove("RUST_TEST_NOCAPTURE")
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .spawn()
        .map_err(Error::io(&name))?;
    let mut printed = String::new();
    let lines =
        (child.stdout.take().into_iter()).flat_map(|pipe| BufReader::new(pipe).split(b'\n'));
    for line in lines.map_while(std::io::Result::ok) {
        let line = String::from_utf8_lossy(&line);
        if is_alone {
            print(&line);
        }
        printed.extend([&line, "\n"]);
    }
    let status = child.wait().map_err(Error::io(&name))?;
    if !is_alone {
        say(&format!("{name}\n{printed}"));
    }

    let list = printed.rsplit_once("\nfailures:\n").unwrap_or_default().1;
    let is_listed = |test: &&str| list.lines().any(|line| line.trim_start() == *test);
    let failed: Vec<&str> = batch.tests.iter().copied().filter(is_listed).collect();
    let passed = batch.tests.len() - failed.len();
    // Only the last result counts, because a test may start its own program.
    let result = &printed[printed.rfind("test result: ").unwrap_or_default()..];
    if count(result, "passed") != passed || status.success() != failed.is_empty() {
        return Err(Error::msg(format!(
            "{name} has no complete result: {status}"
        )));
    }
    let failure = |test: &'a str| {
        let header = format!("---- {test} stdout ----\n");
        let rest = printed.split_once(&header).unwrap_or_default().1;
        let output = rest
            .split_once(" stdout ----\n")
            .map_or(rest, |(own, _)| own);
        Failure {
            program,
            test,
            output: output.to_owned(),
        }
    };
    Ok(failed.into_iter().map(failure).collect())
}

/// Sums up the tests that are `passed`, `failed` or `ignored` in the results of test programs.
pub fn count(printed: &str, state: &str) -> usize {
    (printed.lines())
        .filter_map(|line| line.strip_prefix("test result: ")?.split_once(". "))
        .flat_map(|(_, counts)| counts.split("; "))
        .filter_map(|count| count.strip_suffix(state)?.trim().parse::<usize>().ok())
        .sum()
}
