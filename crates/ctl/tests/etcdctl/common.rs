//! Runs Ferrite's `etcdctl` and etcd's.

use std::fs::File;
use std::io::{BufRead, BufReader, Read, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::rc::Rc;
use std::time::{Duration, Instant};

use ferrite_testkit::Ports;
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};

/// The result of a program.
#[derive(Debug, PartialEq, Eq)]
pub struct Run {
    pub code: Option<i32>,
    pub stdout: String,
    /// Standard error without log lines, whose times and sources differ.
    pub stderr: String,
    pub logs: String,
}

/// Runs a program with only these `ETCDCTL_*` variables.
pub fn run(program: &Path, env: &[(&str, &str)], args: &[&str], stdin: &[u8]) -> Run {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("ETCDCTL_") {
            command.env_remove(name);
        }
    }
    let mut child = command
        .envs(env.iter().copied())
        .args(args)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    // A program that does not read its input closes the pipe.
    let _ = child.stdin.take().unwrap().write_all(stdin);
    let output = child.wait_with_output().unwrap();
    let text = |bytes: &[u8]| -> String { bytes.iter().map(|b| char::from(*b)).collect() };
    let (logs, stderr): (Vec<String>, Vec<String>) = text(&output.stderr)
        .lines()
        .map(|l| format!("{l}\n"))
        .partition(|l| l.starts_with('{'));
    Run {
        code: output.status.code(),
        stdout: text(&output.stdout),
        stderr: stderr.concat(),
        logs: logs.concat(),
    }
}

/// The path of Ferrite's `etcdctl`.
pub fn ferrite_etcdctl() -> PathBuf {
    env!("CARGO_BIN_EXE_etcdctl").into()
}

/// The directory of etcd's programs.
pub fn oracle() -> PathBuf {
    let dir = std::env::var_os("ETCD_ORACLE_DIR");
    dir.expect("this test needs ETCD_ORACLE_DIR, the directory of etcd's programs")
        .into()
}

/// The servers for a test: etcd's and Ferrite's.
pub fn servers(oracle: &Path) -> Vec<PathBuf> {
    vec![
        oracle.join("etcd"),
        ferrite_testkit::ferrite_program("etcd"),
    ]
}

/// Runs a test on several servers at the same time, for tests that mostly wait.
pub fn at_each(servers: &[PathBuf], test: impl Fn(&Path) + Sync) {
    std::thread::scope(|scope| {
        for server in servers {
            scope.spawn(|| test(server));
        }
    });
}

/// The limit for every wait.
pub const LONG: Duration = Duration::from_secs(60);

/// A running program whose output is read line by line; dropping this kills it.
pub struct Running {
    child: Child,
    lines: std::sync::mpsc::Receiver<String>,
}

impl Running {
    pub fn start(program: &Path, args: &[&str]) -> Self {
        let mut child = Command::new(program)
            .args(args)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let stdout = BufReader::new(child.stdout.take().unwrap());
        let (sender, lines) = std::sync::mpsc::channel();
        std::thread::spawn(move || {
            for line in stdout.lines() {
                if line.is_err() || sender.send(line.unwrap()).is_err() {
                    return;
                }
            }
        });
        Self { child, lines }
    }

    /// The next line of its standard output.
    #[track_caller]
    pub fn line(&self) -> String {
        self.lines.recv_timeout(LONG).expect("a line")
    }

    /// Whether there is no unread output.
    pub fn is_silent(&self) -> bool {
        self.lines.try_recv().is_err()
    }

    /// Writes a line to its standard input.
    pub fn write(&mut self, line: &str) {
        writeln!(self.child.stdin.as_mut().unwrap(), "{line}").unwrap();
    }

    pub fn signal(&self, signal: &str) {
        let status = Command::new("kill")
            .args([&format!("-{signal}"), &self.child.id().to_string()])
            .status()
            .unwrap();
        assert!(status.success());
    }

    /// Waits until the program ends; returns the exit code.
    #[track_caller]
    pub fn end(&mut self) -> Option<i32> {
        let start = Instant::now();
        loop {
            if let Some(status) = self.child.try_wait().unwrap() {
                return status.code();
            }
            assert!(start.elapsed() < LONG, "it does not end");
            std::thread::sleep(Duration::from_millis(10));
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Waits until a condition is true.
#[track_caller]
pub fn eventually(what: &str, mut holds: impl FnMut() -> bool) {
    let start = Instant::now();
    while !holds() {
        assert!(start.elapsed() < LONG, "not in time: {what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

pub fn free_port() -> u16 {
    Ports::take_until_exit()
}

/// A member; dropping this kills it.
pub struct Member {
    child: Child,
    command: Command,
    /// Keeps the cluster's ports reserved while a member is down.
    _ports: Rc<Ports>,
    pub name: String,
    pub endpoint: String,
}

impl Member {
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    pub fn signal(&self, signal: &str) {
        let status = Command::new("kill")
            .args([&format!("-{signal}"), &self.child.id().to_string()])
            .status()
            .unwrap();
        assert!(status.success());
    }

    /// Kills it.
    pub fn kill(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    /// Starts it again with the same data directory.
    pub fn start(&mut self) {
        self.child = self.command.spawn().unwrap();
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Starts a cluster of etcd members.
pub fn cluster(dir: &Path, size: usize) -> (tempfile::TempDir, Vec<Member>) {
    cluster_with(dir, size, &[])
}

/// Starts a cluster of etcd members with additional flags.
pub fn cluster_with(dir: &Path, size: usize, flags: &[&str]) -> (tempfile::TempDir, Vec<Member>) {
    cluster_of(&dir.join("etcd"), size, flags)
}

/// Starts a cluster of members of this server.
pub fn cluster_of(etcd: &Path, size: usize, flags: &[&str]) -> (tempfile::TempDir, Vec<Member>) {
    let data = tempfile::tempdir().unwrap();
    let mut held = Ports::default();
    let ports: Vec<(u16, u16)> = (0..size).map(|_| (held.take(), held.take())).collect();
    let held = Rc::new(held);
    let initial: Vec<String> = ports
        .iter()
        .enumerate()
        .map(|(i, (_, peer))| format!("m{i}=http://127.0.0.1:{peer}"))
        .collect();
    let members: Vec<Member> = ports
        .iter()
        .enumerate()
        .map(|(i, (client, peer))| {
            let url = |port: &u16| format!("http://127.0.0.1:{port}");
            let mut command = Command::new(etcd);
            command
                .args(flags)
                .arg(format!(
                    "--data-dir={}",
                    data.path().join(i.to_string()).display()
                ))
                .arg(format!("--name=m{i}"))
                .arg(format!("--listen-client-urls={}", url(client)))
                .arg(format!("--advertise-client-urls={}", url(client)))
                .arg(format!("--listen-peer-urls={}", url(peer)))
                .arg(format!("--initial-advertise-peer-urls={}", url(peer)))
                .arg(format!("--initial-cluster={}", initial.join(",")))
                .stdout(Stdio::null())
                .stderr(Stdio::null());
            Member {
                child: command.spawn().unwrap(),
                command,
                _ports: Rc::clone(&held),
                name: format!("m{i}"),
                endpoint: format!("127.0.0.1:{client}"),
            }
        })
        .collect();
    for member in &members {
        let start = Instant::now();
        let args = ["--endpoints", &member.endpoint, "endpoint", "health"];
        while run(&ferrite_etcdctl(), &[], &args, b"").code != Some(0) {
            if start.elapsed() > LONG {
                ferrite_testkit::set_up_timed_out("a new member is healthy", LONG);
            }
        }
    }
    (data, members)
}

/// A pseudo-terminal: accepts typed input and returns what is displayed.
pub struct Terminal {
    pub master: File,
    slave: String,
}

impl Terminal {
    pub fn open() -> Self {
        let master = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).unwrap();
        grantpt(&master).unwrap();
        unlockpt(&master).unwrap();
        let slave = ptsname(&master, Vec::new()).unwrap();
        Self {
            master: master.into(),
            slave: slave.into_string().unwrap(),
        }
    }

    pub fn slave(&self) -> File {
        let mut options = File::options();
        options.read(true).write(true).open(&self.slave).unwrap()
    }

    /// Reads until the output ends with this text.
    pub fn until(&mut self, screen: &mut String, end: &str) {
        let mut buffer = [0; 256];
        while !screen.ends_with(end) {
            let count = self.master.read(&mut buffer).unwrap();
            screen.push_str(&String::from_utf8_lossy(&buffer[..count]));
        }
    }
}

/// Standard error without the lines that say why the connections to members failed. etcd's program does not print them.
pub fn without_causes(stderr: &str) -> String {
    const CAUSES: [&str; 5] = [
        "nothing listens at ",
        " is no endpoint: ",
        " did not answer in time: ",
        "the host of ",
        " TLS: use ",
    ];
    let is_cause = |line: &&str| CAUSES.iter().any(|cause| line.contains(cause));
    let lines = stderr.lines().filter(|line| !is_cause(line));
    lines.map(|line| format!("{line}\n")).collect()
}

/// Standard error after an unknown output format, without Ferrite's list of the available formats, which etcd does
/// not print.
pub fn without_forms(stderr: &str) -> String {
    let list = "--write-out can be fields, json, protobuf, simple or table.\n";
    assert_eq!(
        stderr.contains("unsupported output format\n"),
        stderr.ends_with(list),
        "{stderr}"
    );
    stderr.replace(list, "")
}
