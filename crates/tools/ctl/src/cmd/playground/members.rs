//! The processes of the members: starts, stops and finds them.
//!
//! A member may also be run by another program: `etcdctl drill --local` restarts the members that it stops. Such a
//! process is found by its data directory. The members write their logs to files, so that no process holds a pipe to
//! this program.

use std::io::{self, Write as _};
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::time::{Duration, Instant};

use ferrite_cli::launch::{MemberSpec, bootstrap_flags, log_to};
use rustix::process::{Pid, Signal, kill_process};

use super::names::NAMES;
use super::ports::{self, Ports};
use super::program::Program;

/// Interval between searches for members that another program has started. A search reads the command line of every
/// process.
const SEARCH_INTERVAL: Duration = Duration::from_secs(1);
/// Token of the cluster, for a server without `--join`. The members' IDs depend on it.
const TOKEN: &str = "etcd-cluster-1";
/// The log in the data directory of a member with data.
pub const WAL_DIR: &str = "member/wal";
/// The log in the data directory of a witness.
pub const WITNESS_FILE: &str = "member/witness";

/// Deletes the members' data and the file with their ports, and nothing else in the directory.
pub fn delete_data(dir: &Path) -> io::Result<()> {
    NAMES
        .iter()
        .try_for_each(|name| delete_dir(&dir.join(name)))?;
    ports::forget(dir)
}

fn delete_dir(dir: &Path) -> io::Result<()> {
    match std::fs::remove_dir_all(dir) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

struct Member {
    data_dir: PathBuf,
    ports: (u16, u16),
    spec: MemberSpec,
    child: Option<Child>,
    /// A process of this member that another program has started.
    foreign: Option<Pid>,
    /// Time of the last search for such a process.
    searched: Instant,
}

impl Member {
    fn new(dir: &Path, name: &str, ports: (u16, u16)) -> Self {
        Member {
            data_dir: dir.join(name),
            ports,
            spec: MemberSpec::loopback(name, ports.0, ports.1),
            child: None,
            foreign: None,
            searched: Instant::now(),
        }
    }
}

/// The members. They are added and removed at the end, so that each keeps its number.
pub struct Members {
    /// The server that they run.
    pub program: Program,
    /// Index of the member that runs as a witness, also after it was removed and added.
    pub witness: Option<usize>,
    dir: PathBuf,
    first_ports: Ports,
    members: Vec<Member>,
    watchdog: Watchdog,
}

impl Members {
    /// Describes a member for each pair in `ports`, without starting them.
    ///
    /// # Errors
    /// The watchdog cannot be started.
    pub fn new(
        program: Program,
        dir: &Path,
        first_ports: Ports,
        ports: &[(u16, u16)],
        witness: Option<usize>,
    ) -> io::Result<Self> {
        let members = NAMES
            .iter()
            .zip(ports)
            .map(|(name, ports)| Member::new(dir, name, *ports));
        Ok(Self {
            program,
            witness,
            dir: dir.to_owned(),
            first_ports,
            members: members.collect(),
            watchdog: Watchdog::start()?,
        })
    }

    /// Number of members, running or not.
    pub fn count(&self) -> usize {
        self.members.len()
    }

    /// Describes one more member, without starting it.
    ///
    /// # Errors
    /// There are no free ports, or they cannot be stored.
    pub fn add(&mut self) -> io::Result<()> {
        let mut all = self.ports();
        let next = ports::next(&self.first_ports, &all).ok_or(io::ErrorKind::AddrInUse)?;
        all.push(next);
        ports::store_members(&all, &self.dir)?;
        let name = NAMES[self.count()];
        self.members.push(Member::new(&self.dir, name, next));
        Ok(())
    }

    /// Kills the last member and deletes its data. It must have left the cluster.
    ///
    /// # Errors
    /// The data directory cannot be changed.
    pub fn remove_last(&mut self) -> io::Result<()> {
        let index = self.count() - 1;
        self.stop(index, true);
        let member = self.members.remove(index);
        if let Some(mut child) = member.child {
            child.wait()?;
        }
        self.update_watchdog();
        ports::store_members(&self.ports(), &self.dir)?;
        delete_dir(&member.data_dir)
    }

    fn ports(&self) -> Vec<(u16, u16)> {
        self.members.iter().map(|member| member.ports).collect()
    }

    /// The flags by which a member finds the others.
    fn cluster_flags(&self) -> Vec<String> {
        let urls: Vec<_> = self.members.iter().map(|m| &m.spec.peer_url[..]).collect();
        if self.program.has_join {
            let mut flags = vec![
                format!("--join={}", urls.join(",")),
                format!("--cluster-size={}", self.count()),
            ];
            // All data directories are on this machine, so it is known whether a cluster exists.
            let has_log = |member: &Member| {
                [WAL_DIR, WITNESS_FILE]
                    .iter()
                    .any(|log| member.data_dir.join(log).exists())
            };
            if !self.members.iter().any(has_log) {
                flags.push("--auto-init".to_owned());
            }
            return flags;
        }
        bootstrap_flags(self.members.iter().map(|m| &m.spec), TOKEN)
    }

    /// The peer URL of a member.
    pub fn peer_url(&self, index: usize) -> &str {
        &self.members[index].spec.peer_url
    }

    /// The name of a member.
    pub fn name(&self, index: usize) -> &'static str {
        NAMES[index]
    }

    /// The client URLs, in order.
    pub fn endpoints(&self) -> Vec<String> {
        self.members
            .iter()
            .map(|m| m.spec.client_url.clone())
            .collect()
    }

    /// The client URLs of the members with data among the first `count`.
    pub fn serving_endpoints(&self, count: usize) -> Vec<String> {
        let with_data = (0..count).filter(|index| self.witness != Some(*index));
        with_data
            .map(|index| self.members[index].spec.client_url.clone())
            .collect()
    }

    /// The log files, in order.
    pub fn logs(&self) -> Vec<PathBuf> {
        self.members
            .iter()
            .map(|m| m.data_dir.with_extension("log"))
            .collect()
    }

    /// Whether a process runs this member.
    pub fn is_running(&self, index: usize) -> bool {
        let member = &self.members[index];
        member.child.is_some() || member.foreign.is_some()
    }

    /// Whether any member is running.
    pub fn any_running(&self) -> bool {
        (0..self.count()).any(|index| self.is_running(index))
    }

    /// Starts a member and returns its process ID.
    ///
    /// # Errors
    /// The program or the log file cannot be opened.
    pub fn start(&mut self, index: usize) -> io::Result<u32> {
        let mut command = self.program.command();
        log_to(&mut command, &self.logs()[index])?;
        let member = &self.members[index];
        let mut flags = member.spec.flags(&member.data_dir);
        if self.witness == Some(index) {
            command.arg("witness");
            flags.retain(|flag| !flag.starts_with("--advertise-client-urls="));
        }
        let child = command.args(flags).args(self.cluster_flags()).spawn()?;
        let id = child.id();
        self.members[index].child = Some(child);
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
        (0..self.count()).for_each(|index| self.stop(index, false));
    }

    /// Kills all members that still run, and waits for them.
    pub fn kill_all(&mut self) {
        (0..self.count()).for_each(|index| self.stop(index, true));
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

/// Finds a running process with this data directory on its command line.
fn find(data_dir: &Path) -> Option<Pid> {
    ferrite_os::find_process(&format!("--data-dir={}", data_dir.display())).and_then(pid)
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
