//! Runs programs that end by themselves.

use std::ffi::OsStr;
use std::path::Path;
use std::time::Duration;

use ferrite_launch::{self as launch, Outcome};

use crate::{WAIT_TIMEOUT, ferrite_program};

/// Runs a program without any `ETCD*` variables, and kills it after `within`.
///
/// # Panics
/// If the program cannot be started.
pub fn run<S: AsRef<OsStr>>(program: &Path, arguments: &[S], within: Duration) -> Outcome {
    launch::run(launch::command(program).args(arguments), within)
        .unwrap_or_else(|error| panic!("{} does not start: {error}", program.display()))
}

/// Like [`run`], for a Ferrite program and with [`WAIT_TIMEOUT`].
pub fn run_ferrite<S: AsRef<OsStr>>(name: &str, arguments: &[S]) -> Outcome {
    run(&ferrite_program(name), arguments, WAIT_TIMEOUT)
}
