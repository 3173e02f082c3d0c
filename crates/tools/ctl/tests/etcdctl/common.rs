//! Runs Ferrite's `etcdctl` and etcd's.

use std::fs::File;
use std::io::{BufRead, BufReader, Read, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

pub use ferrite_testkit::oracle;
use ferrite_testkit::{CertFiles, CertParams, Cluster, Pki, Ports, Process, ServerKind, launch};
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
    let mut child = launch::command(program)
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

/// Runs Ferrite's `etcdctl` without variables and input.
pub fn ctl(args: &[&str]) -> Run {
    ctl_with(&[], args)
}

/// Like [`ctl`], with these variables.
pub fn ctl_with(env: &[(&str, &str)], args: &[&str]) -> Run {
    run(&ferrite_etcdctl(), env, args, b"")
}

/// Like [`ctl`], on these endpoints.
pub fn ctl_at(endpoints: &str, args: &[&str]) -> Run {
    ctl(&[&["--endpoints", endpoints], args].concat())
}

/// Replaces the number after each of these names by `#`.
pub fn without_numbers(text: &str, names: &[&str]) -> String {
    let mut out = String::new();
    let mut rest = text;
    while let Some((at, name)) = names
        .iter()
        .filter_map(|n| rest.find(n).map(|at| (at, n)))
        .min()
    {
        let (before, after) = rest.split_at(at + name.len());
        out.push_str(before);
        out.push('#');
        rest = after.trim_start_matches(|c: char| c.is_ascii_digit());
    }
    out + rest
}

/// The path of Ferrite's `etcdctl`.
pub fn ferrite_etcdctl() -> PathBuf {
    env!("CARGO_BIN_EXE_etcdctl").into()
}

/// The servers for a test: etcd's and Ferrite's.
pub const SERVERS: [ServerKind; 2] = [ServerKind::Etcd, ServerKind::Ferrite];

/// Runs a test on one server after the other. It gets the directory of etcd's programs.
pub fn with_oracle_at_each(test: fn(&Path, ServerKind)) {
    let dir = oracle();
    for server in SERVERS {
        test(&dir, server);
    }
}

/// Runs a test on both servers at the same time, for tests that mostly wait.
pub fn at_each(test: fn(ServerKind)) {
    std::thread::scope(|scope| {
        for server in SERVERS {
            scope.spawn(move || test(server));
        }
    });
}

/// The limit for every wait.
pub const LONG: Duration = Duration::from_secs(60);

/// A running program whose output is read line by line; dropping this kills it.
pub struct Running {
    child: Process,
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
            .map(Process)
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

    pub fn signal(&self, signal: i32) {
        self.child.signal(signal).unwrap();
    }

    /// Waits until the program ends; returns the exit code.
    #[track_caller]
    pub fn end(&mut self) -> Option<i32> {
        let ended = self.child.end_within(LONG).unwrap();
        ended.expect("it ends in time").code()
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

/// Starts a cluster, and waits until `etcdctl` finds every member healthy.
pub fn cluster_of(kind: ServerKind, size: usize, flags: &[&str]) -> Cluster {
    let builder = Cluster::builder().kinds(&vec![kind; size]);
    let cluster = builder.extra_args(flags).build();
    cluster.members().iter().for_each(|member| member.start());
    for member in cluster.members() {
        let start = Instant::now();
        while ctl_at(member.address(), &["endpoint", "health"]).code != Some(0) {
            if start.elapsed() > LONG {
                ferrite_testkit::set_up_timed_out("a new member is healthy", LONG);
            }
        }
    }
    cluster
}

/// Starts one Ferrite member that requires a client certificate of this CA.
pub async fn tls_cluster(pki: &Pki, client: &CertFiles, more_flags: &[&str]) -> Cluster {
    let server = pki.issue("server", &CertParams::hosts(&["127.0.0.1"]));
    let flags = [
        &format!("--cert-file={}", server.cert),
        &format!("--key-file={}", server.key),
        &format!("--trusted-ca-file={}", pki.ca()),
        "--client-cert-auth",
    ];
    Cluster::builder()
        .kinds(&[ServerKind::Ferrite])
        .encrypted_clients(pki.client(Some(client)))
        .extra_args(&[&flags, more_flags].concat())
        .start()
        .await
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

/// Standard error without the lines that give the cause of an error. etcd's program does not print them.
pub fn without_causes(stderr: &str) -> String {
    const CAUSES: [&str; 6] = [
        "so nothing was sent.",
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
