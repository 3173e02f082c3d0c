//! Runs tests with `cargo-nextest`. `.config/nextest.toml` has their order, groups and time limits.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use serde::Deserialize;
use serde::de::IgnoredAny;

use super::programs::{Batch, Failure, packages};
use crate::error::{Error, Result};
use crate::run::{output, say};
use crate::{PROFILE, root, target_dir, tools};

/// The output of `cargo nextest list --list-type binaries-only`.
#[derive(Deserialize)]
struct Binaries {
    #[serde(rename = "rust-binaries")]
    by_id: BTreeMap<String, Binary>,
}

#[derive(Deserialize)]
struct Binary {
    #[serde(rename = "binary-path")]
    path: PathBuf,
}

/// The report of a run, in JUnit's format.
#[derive(Deserialize)]
struct Report {
    #[serde(default)]
    testsuite: Vec<ReportedProgram>,
}

#[derive(Deserialize)]
struct ReportedProgram {
    #[serde(rename = "@name")]
    id: String,
    #[serde(default)]
    testcase: Vec<ReportedTest>,
}

#[derive(Deserialize)]
struct ReportedTest {
    #[serde(rename = "@name")]
    name: String,
    #[serde(default, alias = "error", alias = "skipped")]
    failure: Vec<IgnoredAny>,
    #[serde(default, rename = "system-err")]
    stderr: String,
}

/// nextest, with the list of the test programs that are built.
pub struct Nextest {
    program: PathBuf,
    /// With this file, nextest builds nothing, and does not wait for the lints, which hold cargo's lock.
    binaries_file: PathBuf,
    binaries: Binaries,
}

impl Nextest {
    /// Installs nextest if it is missing, and lets it find the test programs.
    pub fn prepare() -> Result<Self> {
        let program = tools::NEXTEST.provide()?;
        let listed = output(
            Command::new(&program)
                .args(["nextest", "list", "--cargo-profile", PROFILE])
                .args(packages().chain(["--bins", "--tests"]))
                .args(["--list-type", "binaries-only", "--message-format", "json"])
                .current_dir(root()),
        )?;
        let binaries_file = target_dir().join("nextest-binaries.json");
        std::fs::write(&binaries_file, &listed).map_err(Error::io(binaries_file.display()))?;
        let binaries = serde_json::from_str(&listed)
            .map_err(|why| Error::msg(format!("{}: {why}", binaries_file.display())))?;
        Ok(Self {
            program,
            binaries_file,
            binaries,
        })
    }

    fn id(&self, batch: &Batch<'_>) -> Result<&str> {
        let executable = &batch.program.executable;
        let found = (self.binaries.by_id.iter()).find(|(_, binary)| binary.path == *executable);
        found
            .map(|(id, _)| id.as_str())
            .ok_or_else(|| Error::msg(format!("nextest does not list {}", executable.display())))
    }

    /// Runs tests with a profile of `.config/nextest.toml`. Returns all that are not reported as passed.
    pub fn run<'a>(
        &self,
        batches: &[Batch<'a>],
        profile: &str,
        variables: &[(&str, PathBuf)],
    ) -> Result<Vec<Failure<'a>>> {
        let mut command = Command::new(&self.program);
        command
            .args(["nextest", "run", "--profile", profile, "--retries", "0"])
            .args(["--run-ignored", "all", "--binaries-metadata"])
            .arg(&self.binaries_file)
            .envs(variables.iter().cloned())
            .current_dir(root())
            .stdin(Stdio::null());
        for batch in batches {
            let binary = format!("binary_id(={})", self.id(batch)?);
            if batch.tests.len() == batch.program.tests.len() {
                command.args(["--filterset", &binary]);
                continue;
            }
            for test in &batch.tests {
                command.args(["--filterset", &format!("{binary} & test(={test})")]);
            }
        }
        // The report of an earlier run must not stand in for a missing one.
        let path = root().join(format!("target/nextest/{profile}/junit.xml"));
        let _ = std::fs::remove_file(&path);
        say(&format!("cargo nextest run --profile {profile}"));
        let status = command.status().map_err(Error::io("cannot run nextest"))?;
        let text = std::fs::read_to_string(&path)
            .map_err(Error::io(format!("nextest has no report ({status})")))?;
        let report = quick_xml::de::from_str(&text)
            .map_err(|why| Error::msg(format!("{}: {why}", path.display())))?;
        let failures = self.failures(batches, &report)?;
        match status.success() || !failures.is_empty() {
            true => Ok(failures),
            false => Err(Error::msg(format!("nextest: {status}"))),
        }
    }

    fn failures<'a>(&self, batches: &[Batch<'a>], report: &Report) -> Result<Vec<Failure<'a>>> {
        let mut failures = Vec::new();
        for batch in batches {
            let id = self.id(batch)?;
            let reported = report.testsuite.iter().find(|program| program.id == id);
            let reported = reported.map_or(&[][..], |program| &program.testcase);
            for test in &batch.tests {
                let output = match reported.iter().find(|one| one.name == *test) {
                    Some(reported) if reported.failure.is_empty() => continue,
                    Some(reported) => reported.stderr.clone(),
                    None => String::new(),
                };
                failures.push(Failure {
                    program: batch.program,
                    test,
                    output,
                });
            }
        }
        Ok(failures)
    }
}
