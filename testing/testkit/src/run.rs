//! Runs programs that end by themselves.

use std::ffi::OsStr;
use std::path::Path;
use std::time::Duration;

use ferrite_launch::{self as launch, Outcome};

/// Runs a program without any `ETCD*` variables, and kills it after `within`.
///
/// # Panics
/// If the program cannot be started.
pub fn run<S: AsRef<OsStr>>(program: &Path, arguments: &[S], within: Duration) -> Outcome {
    launch::run(launch::command(program).args(arguments), within)
        .unwrap_or_else(|error| panic!("{} does not start: {error}", program.display()))
}
