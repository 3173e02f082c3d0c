//! Runs the walkthrough's cluster as three processes on 127.0.0.1, with free ports and a temporary directory.

use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use ferrite_launch::{self as launch, Process, bootstrap_flags, free_ports};

use crate::error::{Error, Result};
use crate::process::LogCapture;
use crate::report::Report;
use crate::spec::{CLUSTER_TOKEN, MEMBERS, MemberSpec};
use crate::sys;
use crate::testbed::{Stop, StopOutcome, Testbed};

/// Time limit for a member to stop; the same as that of `docker stop`.
const STOP_LIMIT: Duration = Duration::from_secs(10);

/// Runs the cluster as three processes.
pub struct Loopback {
    programs: PathBuf,
    /// The `etcdctl` of the writer that measures pauses.
    writer: PathBuf,
    dir: PathBuf,
    specs: [MemberSpec; MEMBERS],
    members: [Option<Process>; MEMBERS],
    journals: [LogCapture; MEMBERS],
    etcd: bool,
}

impl Loopback {
    /// Prepares the cluster without starting it. `etcd` means that the programs are those of etcd 3.5, whose
    /// version-2 `member list` requires a server flag.
    ///
    /// # Errors
    /// There are no free ports, or the temporary directory cannot be created.
    pub fn new(programs: &Path, writer: Option<PathBuf>, etcd: bool) -> Result<Self> {
        let dir = std::env::temp_dir().join(format!("ferrite-walkthrough-{}", std::process::id()));
        std::fs::create_dir_all(&dir).map_err(Error::io(dir.display()))?;
        let ports = free_ports(2 * MEMBERS).map_err(Error::io("looking for a free port"))?;
        let spec =
            |i: usize| MemberSpec::loopback(format!("etcd-0{i}"), ports[2 * i], ports[2 * i + 1]);
        Ok(Self {
            programs: programs.to_owned(),
            dir,
            specs: std::array::from_fn(spec),
            members: Default::default(),
            journals: Default::default(),
            etcd,
            writer: writer.unwrap_or_else(|| programs.join("etcdctl")),
        })
    }

    fn ctl(&self, member: usize, version: &str) -> Command {
        let mut command = launch::command(self.programs.join("etcdctl"));
        command
            .env("ETCDCTL_API", version)
            .arg(format!("--endpoints={}", self.specs[member].client_url));
        command
    }
}

impl Testbed for Loopback {
    fn specs(&self) -> &[MemberSpec; MEMBERS] {
        &self.specs
    }

    fn up(&mut self) -> Result<()> {
        (0..MEMBERS).try_for_each(|member| self.start(member))
    }

    fn check_environment(&mut self, report: &mut Report) -> Result<()> {
        report.note(&format!("programs of {}", self.programs.display()));
        Ok(())
    }

    fn restart_all(&mut self) -> Result<()> {
        for process in self.members.iter().flatten() {
            process
                .signal(sys::SIGTERM)
                .map_err(Error::io("stopping a member"))?;
        }
        for (process, spec) in self.members.iter_mut().zip(&self.specs) {
            if let Some(mut process) = process.take()
                && !matches!(process.end_within(STOP_LIMIT), Ok(Some(_)))
            {
                return Err(Error::msg(format!("{} did not end on SIGTERM", spec.name)));
            }
        }
        self.up()
    }

    fn stop(&mut self, member: usize, how: Stop) -> Result<StopOutcome> {
        let Some(mut process) = self.members[member].take() else {
            return Err(Error::msg(format!(
                "{} does not run",
                self.specs[member].name
            )));
        };
        let signal = match how {
            Stop::Term => sys::SIGTERM,
            Stop::Kill => sys::SIGKILL,
        };
        let ended = process
            .signal(signal)
            .and_then(|()| process.end_within(STOP_LIMIT));
        if let Some(status) = ended.map_err(Error::io("stopping a member"))? {
            // etcd shuts down on SIGTERM and then sends the signal to itself again.
            return Ok(StopOutcome {
                clean: status.signal() == Some(signal),
                words: status.to_string(),
            });
        }
        Ok(StopOutcome {
            clean: false,
            words: format!("still running after {} s", STOP_LIMIT.as_secs()),
        })
    }

    fn start(&mut self, member: usize) -> Result<()> {
        let spec = &self.specs[member];
        let mut command = launch::command(self.programs.join("etcd"));
        if self.etcd {
            command.env("ETCD_ENABLE_V2", "true");
        }
        command.args(spec.flags(&self.dir.join(&spec.name)));
        command.args(bootstrap_flags(&self.specs, CLUSTER_TOKEN));
        self.members[member] = Some(self.journals[member].spawn(&mut command)?);
        Ok(())
    }

    fn etcdctl(&self, member: usize, words: &[&str]) -> Command {
        let mut command = self.ctl(member, "3");
        command.args(words);
        command
    }

    fn member_list(&self, member: usize) -> Command {
        let mut command = self.ctl(member, "2");
        command.args(["member", "list"]);
        command
    }

    fn shell(&self, member: usize) -> Command {
        let mut command = launch::command("/bin/sh");
        command
            .env("ETCDCTL_API", "3")
            .env("ETCDCTL_ENDPOINTS", &self.specs[member].client_url)
            .env("CTL", &self.writer);
        command
    }

    fn log(&self, member: usize) -> &LogCapture {
        &self.journals[member]
    }

    fn clean_up(&mut self) {
        // Dropping a process kills it. The data belongs to this run.
        self.members = Default::default();
        let _ = std::fs::remove_dir_all(&self.dir);
    }
}

impl Drop for Loopback {
    fn drop(&mut self) {
        self.clean_up();
    }
}
