//! The counts of a run, and the lines with which it ends.

use std::collections::BTreeMap;

use crate::error::Result;
use crate::run::{print, say};

/// The results so far.
#[derive(Debug, Default)]
pub struct Summary {
    pub passed: usize,
    failed: usize,
    /// The number of skipped tests for each reason.
    skipped: BTreeMap<String, usize>,
    /// What has failed, and why.
    failures: Vec<String>,
    /// The tests that passed in a second run, each with its first panic.
    pub repeated: Vec<String>,
}

impl Summary {
    /// Counts failed tests or steps that have one cause.
    pub fn fail(&mut self, count: usize, cause: String) {
        if count > 0 {
            self.failed += count;
            self.failures.push(cause);
        }
    }

    /// Counts tests that do not run.
    pub fn skip(&mut self, count: usize, reason: &str) {
        if count > 0 {
            *self.skipped.entry(reason.to_owned()).or_default() += count;
        }
    }

    /// Counts a step as one test.
    pub fn step(&mut self, outcome: Result<()>) {
        match outcome {
            Ok(()) => self.passed += 1,
            Err(why) => self.fail(1, why.to_string()),
        }
    }

    /// Prints the summary. Returns whether nothing has failed.
    pub fn print(&self) -> bool {
        for (reason, count) in &self.skipped {
            say(&format!("skipped {count}: {reason}"));
        }
        for test in &self.repeated {
            say(&format!("passed only in a second run: {test}"));
        }
        for failure in &self.failures {
            say(&format!("FAILED: {failure}"));
        }
        let skipped: usize = self.skipped.values().sum();
        let Self { passed, failed, .. } = self;
        print(&format!(
            "{passed} passed, {failed} failed, {skipped} skipped"
        ));
        *failed == 0
    }
}
