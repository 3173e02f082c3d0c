//! Builds the test programs and the programs that they start, all at once.
//!
//! The suite runs the test programs directly instead of through `cargo test`. So it knows the program of a failed
//! test, and can repeat the test without another build.
//!
//! `cargo-nextest` runs each test in its own process, where the locks that keep measurements apart from other tests
//! would have no effect.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::error::{Error, Result};
use crate::run::{cargo, line_of, say};
use crate::{root, target_dir};

/// The profile of everything that the suite builds, except for the simulator with injected bugs.
pub const PROFILE: &str = "suite";

/// The features of everything that the suite builds. Tests stop members at exact points; packages are built without this.
pub const FEATURES: &str = "ferrite-server/failpoints";

/// A test program.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Program {
    /// The path of its main source file, relative to the root of the tree. It is displayed as the program's name.
    pub source: PathBuf,
    /// The directory of its package, in which it runs, as with cargo.
    pub package: PathBuf,
    /// The path of the program.
    pub executable: PathBuf,
}

impl Program {
    /// Returns the command that runs it.
    #[must_use]
    pub fn command(&self) -> Command {
        let mut command = Command::new(&self.executable);
        command
            .current_dir(&self.package)
            .env("CARGO_MANIFEST_DIR", &self.package);
        command
    }

    /// Whether it has a test with this word in its name. A program that cannot list its tests is run, so that it fails.
    #[must_use]
    pub fn has_test(&self, word: &str) -> bool {
        let listed = self
            .command()
            .args(["--list", "--format=terse", word])
            .output();
        !listed.is_ok_and(|listed| listed.status.success() && listed.stdout.is_empty())
    }
}

/// Returns the directory with the programs that tests start, such as `etcd` and `etcdctl`.
#[must_use]
pub fn programs_dir() -> PathBuf {
    target_dir().join(PROFILE)
}

/// Builds all programs and test programs of the workspace. Returns the test programs.
///
/// # Errors
/// The build fails. The compiler has printed the reason.
pub fn build() -> Result<Vec<Program>> {
    let mut command = cargo();
    command
        .args(["build", "--locked", "--workspace", "--profile", PROFILE])
        .args(["--bins", "--tests"])
        .args(["--features", FEATURES])
        .args(["--message-format", "json-render-diagnostics"]);
    let line = line_of(&command);
    say(&line);
    let output = command
        .stdin(Stdio::null())
        .stderr(Stdio::inherit())
        .output()
        .map_err(Error::io(format!("cannot run {line}")))?;
    if !output.status.success() {
        return Err(Error::msg(format!("{line}: {}", output.status)));
    }
    let found = test_programs(&String::from_utf8_lossy(&output.stdout), &root());
    match found.is_empty() {
        true => Err(Error::msg(format!("{line}: names no test program"))),
        false => Ok(found),
    }
}

/// Returns the test programs in cargo's JSON messages, in a stable order.
fn test_programs(messages: &str, root: &Path) -> Vec<Program> {
    let mut found: Vec<Program> = messages
        .lines()
        .filter_map(|line| {
            let message: serde_json::Value = serde_json::from_str(line).ok()?;
            if message["reason"] != "compiler-artifact" || message["profile"]["test"] != true {
                return None;
            }
            let path = |value: &serde_json::Value| value.as_str().map(PathBuf::from);
            let source = path(&message["target"]["src_path"])?;
            Some(Program {
                source: source.strip_prefix(root).unwrap_or(&source).to_owned(),
                package: path(&message["manifest_path"])?.parent()?.to_owned(),
                executable: path(&message["executable"])?,
            })
        })
        .collect();
    found.sort();
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn test_programs_are_told_from_what_else_is_built() {
        let artifact = |source: &str, test: bool, executable: &str| {
            format!(
                r#"{{"reason":"compiler-artifact","manifest_path":"/tree/crates/one/Cargo.toml","target":{{"src_path":"/tree/crates/one/{source}"}},"profile":{{"test":{test}}},"executable":{executable}}}"#
            )
        };
        let messages = [
            artifact("tests/b.rs", true, r#""/out/b-1""#),
            artifact("src/lib.rs", false, "null"),
            artifact("src/main.rs", false, r#""/out/one""#),
            "not JSON".to_owned(),
            artifact("src/lib.rs", true, r#""/out/one-2""#),
            r#"{"reason":"build-finished","success":true}"#.to_owned(),
        ];
        let found = test_programs(&messages.join("\n"), Path::new("/tree"));
        let program = |source: &str, executable: &str| Program {
            source: Path::new("crates/one").join(source),
            package: "/tree/crates/one".into(),
            executable: executable.into(),
        };
        assert_eq!(
            found,
            [
                program("src/lib.rs", "/out/one-2"),
                program("tests/b.rs", "/out/b-1")
            ]
        );
    }
}
