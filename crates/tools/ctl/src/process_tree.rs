//! Signals a command together with the processes that it has started. A shell that gets a signal ends, and leaves its children running.
//!
//! The command gets no process group of its own for this. In the group of etcdctl, it can still ask for a password at the terminal,
//! and a signal to that group, such as Ctrl-Z or a supervisor's SIGKILL, reaches both.

use std::collections::BTreeSet;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

use crate::child::{Child, Failed};

/// Interval at which signalled processes are checked. It is far too short for the system to reuse the ID of one that has ended.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// A command and its descendants.
pub struct ProcessTree {
    child: Child,
    /// The processes that have not ended since a signal, and their descendants.
    signalled: BTreeSet<u32>,
}

impl ProcessTree {
    /// Takes over a command that has just started.
    pub fn of(child: Child) -> Self {
        ProcessTree {
            child,
            signalled: BTreeSet::new(),
        }
    }

    /// Makes [`ProcessTree::wait`] wait for all present processes, which have got a signal from elsewhere.
    pub fn track(&mut self) {
        let own = self.child.id();
        self.signalled.insert(own);
        self.signalled = with_descendants(&self.signalled, &ferrite_os::process_parents());
        // The system may list no processes.
        self.signalled.insert(own);
    }

    /// Sends a signal to all processes.
    pub fn signal(&mut self, signal: Signal) {
        self.track();
        for id in self
            .signalled
            .iter()
            .filter_map(|id| Pid::from_raw(id.cast_signed()))
        {
            // The process has just ended, or belongs to another user, as under `sudo`, which passes the signal on.
            let _refused = kill_process(id, signal);
        }
    }

    /// Waits until the command has exited, and all signalled processes have ended. This method is cancel safe. No signal may
    /// follow its return, because the ID of the command is then free.
    ///
    /// # Errors
    /// The command did not succeed.
    pub async fn wait(&mut self) -> Result<(), Failed> {
        while !self.signalled.is_empty() {
            tokio::time::sleep(CHECK_INTERVAL).await;
            self.signalled = with_descendants(&self.signalled, &ferrite_os::process_parents());
        }
        self.child.wait().await
    }
}

/// Returns those of `roots` that still run, and their descendants. `parents` has each running process with its parent.
fn with_descendants(roots: &BTreeSet<u32>, parents: &[(u32, u32)]) -> BTreeSet<u32> {
    let mut found = BTreeSet::new();
    loop {
        let before = found.len();
        for (id, parent) in parents {
            if roots.contains(id) || found.contains(parent) {
                found.insert(*id);
            }
        }
        if found.len() == before {
            return found;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn descendants_are_found_in_any_order_and_ended_processes_are_forgotten() {
        let parents = [(3, 4), (4, 9), (5, 1), (6, 5), (9, 1)];
        let found = with_descendants(&BTreeSet::from([8, 9]), &parents);
        assert_eq!(found, BTreeSet::from([3, 4, 9]));
    }
}
