//! The server program, which may also be etcd.

use std::io::Read as _;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use ferrite_cli::launch::command_without;
use rustix::process::{Pid, Signal, kill_process_group};

/// Time limit for `--help`. A script in the place of the server may ignore the flag.
const HELP_LIMIT: Duration = Duration::from_secs(3);
/// Maximum size of the help in bytes, many times that of any server.
const HELP_BYTES_MAX: u64 = 1 << 20;

/// A server program.
pub struct Program {
    path: PathBuf,
    /// Whether it has the flag `--join`.
    pub has_join: bool,
    /// Whether it has the command `witness`.
    pub has_witness: bool,
}

impl Program {
    /// Finds out from the program's help which flags it has.
    pub async fn inspect(path: PathBuf) -> Self {
        let mut program = Self {
            path,
            has_join: false,
            has_witness: false,
        };
        let help = program.help().await.unwrap_or_default();
        program.has_join = help.split_whitespace().any(|word| word == "--join");
        program.has_witness = help.contains("etcd witness");
        program
    }

    /// Returns a command that runs the program without the user's `ETCD_*` variables.
    pub fn command(&self) -> Command {
        let mut command = command_without("ETCD_", &self.path);
        // A process group of its own, so that Ctrl-C reaches only this program, which then stops the members.
        command.process_group(0);
        command
    }

    async fn help(&self) -> Option<String> {
        let (output, input) = std::io::pipe().ok()?;
        let mut child = self
            .command()
            .arg("--help")
            .stdout(input.try_clone().ok()?)
            .stderr(input)
            .spawn()
            .ok()?;
        let read =
            tokio::task::spawn_blocking(|| std::io::read_to_string(output.take(HELP_BYTES_MAX)));
        let help = tokio::time::timeout(HELP_LIMIT, read).await;
        // This fails only if the program has ended.
        let _ = kill_process_group(Pid::from_child(&child), Signal::KILL);
        child.wait().ok()?;
        help.ok()?.ok()?.ok()
    }
}
