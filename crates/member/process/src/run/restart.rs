//! Starts the program again when a running member needs a new ID. For the data, that is the same as a kill.

use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::Command;

use ferrite_datadir::disk::Disk;
use ferrite_lifecycle::start::Removal;
use ferrite_node::{Config, OnFatal, hex};
use ferrite_supervisor::driver::Host as _;
use ferrite_supervisor::running::Process;
use ferrite_supervisor::{start, start_thread};

use super::bootstrap::on_recovery_thread;
use crate::signals;
use ferrite_telemetry::log;

/// On Linux, this path names the running program also after its file was removed.
const RUNNING_PROGRAM: &str = "/proc/self/exe";

/// The path of this program. It is read at the start, because the system marks it as deleted after an upgrade of the package.
#[derive(Clone)]
pub(super) struct Program(Option<PathBuf>);

impl Program {
    pub(super) fn current() -> Program {
        Program(std::env::current_exe().ok())
    }

    /// Returns the hook for a thread that cannot continue.
    pub(super) fn on_fatal(self, config: Config) -> OnFatal {
        OnFatal::new(move |reason| {
            self.restart_if_lost(&config, &reason);
            give_up(&reason)
        })
    }

    /// Returns unless the log is marked as lost, and a start would ask for a new ID.
    pub(super) fn restart_if_lost(&self, config: &Config, reason: &str) {
        if start::would_rejoin(&Disk::real(), config) {
            tracing::error!(error = reason, "the log of this member is lost");
            self.restart();
        }
    }

    /// Returns if the removal of this member is final.
    pub(super) async fn restart_if_replaced(&self, process: Process) {
        let id = hex(process.observe().id());
        let cause = match process.supervisor.config().join {
            _ if process.supervisor.has_promised() => {
                "this member leaves its cluster for etcdutl recover"
            }
            Some(_) => "this member was removed, and asks the cluster whether it may return",
            None => "a rejoin has replaced the ID of this data directory",
        };
        match on_recovery_thread(move |runtime| start_thread::cause_of_removal(&process, runtime))
            .await
        {
            Ok(Removal::Final) => tracing::warn!(
                "local-member-id" = id,
                "the member has been permanently removed from the cluster; where `etcdctl member list` shows that it is, its data folder must be removed"
            ),
            Ok(Removal::Replaced) => {
                tracing::warn!("{cause}");
                self.restart()
            }
            Err(error) => give_up(&error.to_string()),
        }
    }

    pub(super) fn restart(&self) -> ! {
        tracing::warn!("starting again to heal this member");
        log::flush();
        signals::exit_on_stop_request();
        let run = |path: PathBuf| {
            let mut arguments = std::env::args_os();
            let name = arguments.next().unwrap_or_default();
            Command::new(path)
                .arg0(name)
                .args(arguments)
                .exec()
                .to_string()
        };
        let errors: Vec<String> = self
            .0
            .clone()
            .into_iter()
            .chain([RUNNING_PROGRAM.into()])
            .map(run)
            .collect();
        give_up(&format!(
            "cannot start the program again ({}); the next start heals this member",
            errors.join("; ")
        ))
    }
}

fn give_up(reason: &str) -> ! {
    log::fatal("the member cannot go on", &[("error", reason)])
}
