//! `etcdctl`: etcd's command line client.
//!
//! [`run`] selects the command set (version 3, or version 2 for its command lines if `ETCDCTL_API=2`), finds the command
//! in the table of [`commands`], and reads flags and environment variables. A module under [`cmd`] runs the command. A
//! [`Failure`] becomes a line on standard error and an exit code.

mod child;
mod cmd;
mod commands;
mod concurrency;
mod connect_advice;
mod env;
mod exit;
mod flags;

use ferrite_cli::go_text;
mod console;
use ferrite_client::contexts;
mod help;
mod key_input;
mod line_input;
mod output;
mod process_tree;
mod prompt;
mod session;
mod v2;
mod witness;

use std::os::unix::ffi::OsStringExt;
use std::process::ExitCode;

use commands::ETCDCTL;
use exit::Failure;

/// Runs the program with the arguments of this process.
pub fn main() -> ExitCode {
    let arguments: Vec<Vec<u8>> = std::env::args_os()
        .skip(1)
        .map(OsStringExt::into_vec)
        .collect();
    let runtime = match tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
    {
        Ok(runtime) => runtime,
        Err(error) => {
            console::err(&format!("Error: cannot start: {error}"));
            return ExitCode::from(exit::ERROR);
        }
    };
    let version2 = std::env::var_os(env::API).is_some_and(|v| v == "2") && v2::accepts(&arguments);
    let result = runtime.block_on(async {
        if version2 {
            v2::run(&arguments).await
        } else {
            run(&arguments).await
        }
    });
    // Do not wait for a DNS lookup that may still block another thread.
    runtime.shutdown_background();
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            if let Some(cause) = &failure.cause {
                console::err(cause);
            }
            if let Some(message) = &failure.message {
                console::err(&format!("Error: {message}"));
            }
            if let Some(hint) = &failure.hint {
                console::err(hint);
            }
            ExitCode::from(failure.code)
        }
    }
}

/// Runs a version 3 command line.
async fn run(arguments: &[Vec<u8>]) -> Result<(), Failure> {
    match ETCDCTL.interpret(arguments)? {
        Some((run, call)) => run(&call).await,
        None => Ok(()),
    }
}
