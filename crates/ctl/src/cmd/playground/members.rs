//! The processes of the three members: starts, stops and finds them.
//!
//! A member may also be run by another program: `etcdctl drill --local` restarts the members that it stops. Such a
//! process is found by its data directory. The members write their logs to files, so that no process holds a pipe to
//! this program.

use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use super::names::{MEMBERS, NAMES};
use super::ports::{self, Ports};

/// Interval between searches for members that another program has started. A search reads the command line of every
/// process.
const SEARCH_INTERVAL: Duration = Duration::from_secs(1);
/// Token of the cluster. The members' IDs depend on it.
const TOKEN: &str = "etcd-cluster-1";

/// Deletes the members' data and the file with their ports, and nothing else in the directory.
pub fn delete_data(dir: &Path) -> io::Result<()> {
    for name in NAMES {
        match std::fs::remove_dir_all(dir.join(name)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    ports::forget(dir)
}

struct Member {
    data_dir: PathBuf,
    client_url: String,
    peer_url: String,
    child: Option<Child>,
    /// A process of this member that another program has started.
    foreign: Option<Pid>,
    /// Time of the last search for such a process.
    searched: Instant,
}

/// The three members.
pub struct Members {
    program: PathBuf,
    members: [Member; MEMBERS],
    watchdog: Watchdog,
}

impl Members {
    /// Describes the members, without starting them.
    ///
    /// # Errors
    /// The watchdog cannot be started.
    pub fn new(program: PathBuf, dir: &Path, ports: &Ports) -> io::Result<Self> {
        let members = std::array::from_fn(|index| {
            let (client, peer) = ports[index];
            Member {
                data_dir: dir.join(NAMES[index]),
                client_url: format!("http://127.0.0.1:{client}"),
                peer_url: format!("http://127.0.0.1:{peer}"),
                child: None,
                foreign: None,
                searched: Instant::now(),
            }
        });
        Ok(Self {
            program,
            members,
            watchdog: Watchdog::start()?,
        })
    }

    /// The name of a member.
    pub fn name(&self, index: usize) -> &'static str {
        NAMES[index]
    }

    /// The client URLs, in order.
    pub fn endpoints(&self) -> [String; MEMBERS] {
        std::array::from_fn(|index| self.members[index].client_url.clone())
    }

    /// The log files, in order.
    pub fn logs(&self) -> [PathBuf; MEMBERS] {
        std::array::from_fn(|index| self.members[index].data_dir.with_extension("log"))
    }

    /// Whether a process runs this member.
    pub fn is_running(&self, index: usize) -> bool {
        let member = &self.members[index];
        member.child.is_some() || member.foreign.is_some()
    }

    /// Whether any member is running.
    pub fn any_running(&self) -> bool {
        (0..MEMBERS).any(|index| self.is_running(index))
    }

    /// Starts a member and returns its process ID.
    ///
    /// # Errors
    /// The program or the log file cannot be opened.
    pub fn start(&mut self, index: usize) -> io::Result<u32> {
        let all: Vec<String> = self
            .members
            .iter()
            .zip(NAMES)
            .map(|(member, name)| format!("{name}={}", member.peer_url))
            .collect();
        let log = File::options()
            .append(true)
            .create(true)
            .open(&self.logs()[index])?;
        let member = &mut self.members[index];
        let mut command = Command::new(&self.program);
        for (name, _) in std::env::vars_os() {
            if name.as_encoded_bytes().starts_with(b"ETCD_") {
                command.env_remove(name);
            }
        }
        let child = command
            .args([
                format!("--name={}", NAMES[index]),
                data_dir_flag(&member.data_dir),
                format!("--listen-peer-urls={}", member.peer_url),
                format!("--initial-advertise-peer-urls={}", member.peer_url),
                format!("--listen-client-urls={}", member.client_url),
                format!("--advertise-client-urls={}", member.client_url),
                format!("--initial-cluster={}", all.join(",")),
                format!("--initial-cluster-token={TOKEN}"),
                "--initial-cluster-state=new".to_owned(),
            ])
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            // A process group of its own, so that Ctrl-C reaches only this program, which then stops the members.
            .process_group(0)
            .spawn()?;
        let id = child.id();
        member.child = Some(child);
        self.update_watchdog();
        Ok(id)
    }

    /// Stops a member with SIGTERM or SIGKILL.
    pub fn stop(&self, index: usize, kill: bool) {
        let member = &self.members[index];
        let own = member.child.as_ref().and_then(|child| pid(child.id()));
        let signal = if kill { Signal::KILL } else { Signal::TERM };
        for process in own.into_iter().chain(member.foreign) {
            // This fails only if the process has ended.
            let _ = kill_process(process, signal);
        }
    }

    /// Stops all members with SIGTERM.
    pub fn stop_all(&self) {
        (0..MEMBERS).for_each(|index| self.stop(index, false));
    }

    /// Kills all members that still run, and waits for them.
    pub fn kill_all(&mut self) {
        (0..MEMBERS).for_each(|index| self.stop(index, true));
        for member in &mut self.members {
            member.foreign = None;
            if let Some(mut child) = member.child.take() {
                // This returns soon, because a process cannot ignore SIGKILL.
                let _ = child.wait();
            }
        }
        self.update_watchdog();
    }

    /// Returns the members whose processes have exited since the last call, and how each process exited.
    pub fn reap(&mut self) -> Vec<(usize, String)> {
        let mut ended = Vec::new();
        let mut changed = false;
        for (index, member) in self.members.iter_mut().enumerate() {
            if let Some(child) = &mut member.child {
                let Ok(Some(status)) = child.try_wait() else {
                    continue;
                };
                member.child = None;
                changed = true;
                ended.push((index, describe(status)));
            }
            if member.searched.elapsed() < SEARCH_INTERVAL {
                continue;
            }
            member.searched = Instant::now();
            let foreign = find(&member.data_dir);
            if foreign != member.foreign {
                if foreign.is_none() {
                    ended.push((index, "by another program".to_owned()));
                }
                member.foreign = foreign;
                changed = true;
            }
        }
        if changed {
            self.update_watchdog();
        }
        ended
    }

    fn update_watchdog(&mut self) {
        let own = self.members.iter().filter_map(|member| {
            let child = member.child.as_ref();
            child.and_then(|child| pid(child.id())).or(member.foreign)
        });
        let processes: Vec<String> = own
            .map(|process| process.as_raw_nonzero().to_string())
            .collect();
        self.watchdog.watch(&processes);
    }
}

fn pid(id: u32) -> Option<Pid> {
    i32::try_from(id).ok().and_then(Pid::from_raw)
}

fn describe(status: std::process::ExitStatus) -> String {
    match (status.signal(), status.code()) {
        (Some(signal), _) => format!("signal {signal}"),
        (None, code) => format!("exit status {}", code.unwrap_or_default()),
    }
}

fn data_dir_flag(data_dir: &Path) -> String {
    format!("--data-dir={}", data_dir.display())
}

/// Finds a running process with this data directory on its command line.
fn find(data_dir: &Path) -> Option<Pid> {
    ferrite_os::find_process(&data_dir_flag(data_dir)).and_then(pid)
}

/// A shell that kills the members when its standard input is closed. This happens whenever this program ends, even
/// after SIGKILL.
struct Watchdog {
    child: Child,
    input: Option<ChildStdin>,
}

impl Watchdog {
    const SCRIPT: &str = "trap '' INT TERM HUP; all=; while read -r line; do all=$line; done; [ -z \"$all\" ] || kill -9 $all";

    fn start() -> io::Result<Self> {
        let mut child = Command::new("/bin/sh")
            .args(["-c", Self::SCRIPT])
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .process_group(0)
            .spawn()?;
        let input = child.stdin.take();
        Ok(Self { child, input })
    }

    /// Replaces the list of processes to kill.
    fn watch(&mut self, processes: &[String]) {
        if let Some(input) = &mut self.input {
            // Ignore errors: without the watchdog, this program still stops the members when it ends normally.
            let _ = writeln!(input, "{}", processes.join(" "));
        }
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        drop(self.input.take());
        let _ = self.child.wait();
    }
}
