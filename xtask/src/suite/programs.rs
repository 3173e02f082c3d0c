//! Builds the test programs and the programs that they start, and lists the tests.

use std::path::PathBuf;
use std::process::{Command, Stdio};

use crate::error::{Error, Result};
use crate::run::{cargo, line_of, output, say};
use crate::{FEATURES, PROFILE, WORKSPACE, quick_tier, root, target_dir};

/// What is built.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Build {
    /// The programs of [`quick_tier`], without optimisation: that would take longer than its tests.
    Quick,
    /// All programs and tests.
    Whole,
}

impl Build {
    /// The directory of the programs.
    pub fn dir(self) -> PathBuf {
        target_dir().join(match self {
            Build::Quick => quick_tier::PROFILE,
            Build::Whole => PROFILE,
        })
    }
}

/// Returns the options of cargo that select all packages, with the features of the tests.
pub fn packages() -> impl Iterator<Item = &'static str> {
    (WORKSPACE.into_iter()).chain(["--locked", "--features", FEATURES])
}

/// A test program.
#[derive(Debug)]
pub struct Program {
    /// Its main source file, relative to the root of the tree. Messages use it as the program's name.
    pub source: PathBuf,
    /// The directory of its package, in which it runs, as with cargo.
    package: PathBuf,
    pub executable: PathBuf,
    /// Its tests, each with the reason of its `#[ignore]`.
    pub tests: Vec<(String, Option<String>)>,
}

/// The tests of one program that are to run.
pub struct Batch<'a> {
    pub program: &'a Program,
    pub tests: Vec<&'a str>,
}

/// A failed test.
pub struct Failure<'a> {
    pub program: &'a Program,
    pub test: &'a str,
    pub output: String,
}

impl Program {
    /// Gives a command that runs this program the directory that cargo would give it.
    pub fn place<'a>(&self, command: &'a mut Command) -> &'a mut Command {
        command
            .current_dir(&self.package)
            .env("CARGO_MANIFEST_DIR", &self.package)
    }

    /// Returns the name of a test for messages.
    pub fn name_of(&self, test: &str) -> String {
        format!("{test} ({})", self.source.display())
    }

    /// `--list` omits the reasons. With `--bench`, a program runs no test, and prints each as ignored, with its reason.
    fn list_tests(&mut self) -> Result<()> {
        let printed = output(self.place(Command::new(&self.executable).arg("--bench")))?;
        let tests = printed.lines().filter_map(|line| {
            let (name, reason) = line.strip_prefix("test ")?.split_once(" ... ignored")?;
            let name = name.trim_end_matches(" - should panic");
            Some((
                name.to_owned(),
                reason.strip_prefix(", ").map(str::to_owned),
            ))
        });
        self.tests = tests.collect();
        match printed.contains(&format!("running {} test", self.tests.len())) {
            true => Ok(()),
            false => Err(Error::msg(format!(
                "{} does not list its tests: {printed}",
                self.source.display()
            ))),
        }
    }
}

/// Returns the arguments of cargo for each of its runs.
fn cargo_runs(build: Build) -> Vec<Vec<&'static str>> {
    if build == Build::Whole {
        return vec![vec!["build", "--profile", PROFILE, "--bins", "--tests"]];
    }
    let common = quick_tier::exclusions().chain(["--profile", quick_tier::PROFILE]);
    let programs = (["build"].into_iter().chain(common.clone())).chain(quick_tier::targets());
    // `cargo build` selects the unit tests only together with all other tests.
    let units = ["test", "--no-run", "--lib"].into_iter().chain(common);
    vec![programs.collect(), units.collect()]
}

/// Builds programs and test programs. Returns the test programs, in a stable order.
pub fn build(build: Build) -> Result<Vec<Program>> {
    let mut programs: Vec<Program> = Vec::new();
    for arguments in cargo_runs(build) {
        let mut command = cargo();
        command.args(arguments).args(packages());
        say(&line_of(&command));
        command.args(["--message-format", "json-render-diagnostics"]);
        let messages = output(command.stderr(Stdio::inherit()))?;
        programs.extend(messages.lines().filter_map(test_program));
    }
    if programs.is_empty() {
        return Err(Error::msg("cargo has built no test program"));
    }
    programs.sort_by(|a, b| a.source.cmp(&b.source));
    programs.iter_mut().try_for_each(Program::list_tests)?;
    Ok(programs)
}

/// Returns the test program that a message of cargo announces.
fn test_program(message: &str) -> Option<Program> {
    let message: serde_json::Value = serde_json::from_str(message).ok()?;
    if message["reason"] != "compiler-artifact" || message["profile"]["test"] != true {
        return None;
    }
    let path = |value: &serde_json::Value| value.as_str().map(PathBuf::from);
    let source = path(&message["target"]["src_path"])?;
    Some(Program {
        source: source.strip_prefix(root()).unwrap_or(&source).to_owned(),
        package: path(&message["manifest_path"])?.parent()?.to_owned(),
        executable: path(&message["executable"])?,
        tests: Vec::new(),
    })
}
