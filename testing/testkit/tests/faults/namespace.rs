//! Network and mount namespaces that end with this process, and with them their devices and mounts.

use std::io::Read as _;
use std::process::{Command, Stdio};

use ferrite_testkit::{Process, launch};

/// A namespace, held by a process that waits for the end of its input.
pub struct Namespace {
    holder: Process,
    /// The option of `nsenter` that enters it.
    pub option: String,
}

impl Namespace {
    /// Creates a network namespace.
    pub fn network() -> Self {
        Self::new("--net", "net")
    }

    /// Creates a mount namespace whose mounts no other namespace sees.
    pub fn mounts() -> Self {
        Self::new("--mount", "mnt")
    }

    fn new(option: &str, file: &str) -> Self {
        let mut command = Command::new("unshare");
        command.args([option, "sh", "-c", "echo; exec cat"]);
        let holder = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut holder = Process(holder.expect("this test needs unshare"));
        let output = holder.stdout.as_mut().expect("a pipe");
        output.read_exact(&mut [0]).expect("this test needs root");
        let option = format!("{option}=/proc/{}/ns/{file}", holder.id());
        Self { holder, option }
    }

    /// The ID of the process that holds it.
    pub fn id(&self) -> u32 {
        self.holder.id()
    }
}

/// A command that enters these namespaces. Its further arguments are the program and the arguments of that.
pub fn enter(namespaces: &[&Namespace]) -> Command {
    let mut command = launch::command("nsenter");
    command.args(namespaces.iter().map(|it| &it.option));
    command
}

/// A shell script.
pub fn shell(namespaces: &[&Namespace], script: &str) -> Command {
    let mut command = enter(namespaces);
    command.args(["sh", "-c", script]);
    command
}

/// Runs a command that must succeed.
pub fn run(command: &mut Command) {
    let output = command.output().expect("the program exists");
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?}: {errors}");
}
