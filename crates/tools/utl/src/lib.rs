//! `etcdutl`: etcd's tool for data files that no server uses.
//!
//! [`run`] finds the command in the table of [`commands`] and parses the flags. The module with the command's name runs
//! it. A [`Failure`] becomes a line on standard error and an exit code. Only [`takeover`], [`backup`] and [`kubernetes`] connect to
//! servers. The other commands refuse files that a server is using.

mod backup;
mod bbolt;
mod commands;
mod completion;
mod defrag;
mod du;
mod error;
mod flags;
mod hashkv;
mod help;
mod kubernetes;
mod migrate;
mod offline;
mod printer;
mod recover;
mod recover_running;
mod restore;
mod running_member;
mod status;
mod takeover;
mod trust;
mod verify;

use std::os::unix::ffi::OsStringExt;
use std::process::ExitCode;

use ferrite_cli::console;

use commands::ETCDUTL;
use error::Failure;

/// Runs the program with the arguments of this process.
pub fn main() -> ExitCode {
    let arguments: Vec<Vec<u8>> = std::env::args_os()
        .skip(1)
        .map(OsStringExt::into_vec)
        .collect();
    match run(arguments) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            if !failure.message.is_empty() {
                console::err(&format!("Error: {}", failure.message));
            }
            if let Some(hint) = &failure.hint {
                console::err(hint);
            }
            ExitCode::from(failure.code)
        }
    }
}

fn run(arguments: Vec<Vec<u8>>) -> Result<(), Failure> {
    match ETCDUTL.interpret(&arguments)? {
        Some((run, call)) => run(&call),
        None => Ok(()),
    }
}
