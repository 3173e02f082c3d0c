//! A real Kubernetes on one node, which `testing/testkit/node.sh` runs.

use std::fs::File;
use std::os::fd::AsRawFd;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use ferrite_testkit::{Outcome, ServerKind, lock_file, run, set_up_timed_out};

/// The time limit of each step, on a busy machine.
pub const LIMIT: Duration = Duration::from_secs(240);
/// Matches the lines that a member logs every few seconds during a failure. They would hide its cause.
const REPEATED: &str = "slow_requests|prober detected|failed to get version";

/// Returns the output of a command that must succeed.
#[track_caller]
pub fn success(outcome: Outcome) -> String {
    assert_eq!(outcome.code(), Some(0), "{}", outcome.text());
    outcome.stdout
}

/// Asserts that a command has failed with this reason.
#[track_caller]
pub fn refusal(outcome: Outcome, reason: &str) {
    let said = outcome.text();
    assert!(
        outcome.code() != Some(0) && said.contains(reason),
        "{reason}: {said}"
    );
}

/// Repeats the probe until it returns a value.
#[track_caller]
pub fn wait<T>(what: &str, mut probe: impl FnMut() -> Option<T>) -> T {
    let start = Instant::now();
    loop {
        if let Some(found) = probe() {
            return found;
        }
        assert!(start.elapsed() < LIMIT, "not within {LIMIT:?}: {what}");
        std::thread::sleep(Duration::from_millis(500));
    }
}

/// Repeats a command until it succeeds, and returns its output.
#[track_caller]
pub fn retry(mut command: impl FnMut() -> Outcome) -> String {
    let start = Instant::now();
    loop {
        let outcome = command();
        if outcome.code() == Some(0) || start.elapsed() > LIMIT {
            return success(outcome);
        }
        std::thread::sleep(Duration::from_millis(500));
    }
}

/// Returns the arguments of `env` that call the script.
fn script(verb: &str, dir: &Path, arguments: &[&str]) -> Vec<String> {
    let mut words = vec![
        format!("CARGO_TARGET_DIR={}", xtask::target_dir().display()),
        format!("FERRITE_BIN_DIR={}", crate::programs().display()),
        xtask::root()
            .join(xtask::node_tools::SCRIPT)
            .display()
            .to_string(),
        verb.to_owned(),
        dir.display().to_string(),
    ];
    words.extend(arguments.iter().map(|word| (*word).to_owned()));
    words
}

pub struct Node {
    /// Has the same path on the node, and is deleted with it.
    pub dir: PathBuf,
    /// The script, if this test has started it, and the lock that allows one node at a time.
    owned: Option<(Child, File)>,
}

impl Node {
    /// Returns the running node that `FERRITE_NODE` names, or starts one.
    pub fn shared_or_new() -> Self {
        match xtask::variable("FERRITE_NODE") {
            Some(dir) => Self { dir, owned: None },
            None => Self::start(ServerKind::Ferrite),
        }
    }

    /// Returns a handle that does not end the node.
    pub fn share(&self) -> Self {
        Self {
            dir: self.dir.clone(),
            owned: None,
        }
    }

    /// Starts a node whose API server uses this store.
    pub fn start(store: ServerKind) -> Self {
        assert!(
            xtask::node_tools::are_usable(),
            "this test needs a kubelet: run `cargo xtask node-tools`"
        );
        let lock = lock_file(env!("CARGO_TARGET_TMPDIR"), "node");
        let dir = std::env::temp_dir().join(format!("ferrite-node-{}", std::process::id()));
        // The node ends when the pipe closes. In its own process group, the script can clean up after a test that was killed.
        let child = Command::new("env")
            .args(script("run", &dir, &[]))
            .args((store != ServerKind::Ferrite).then(|| store.server()))
            .stdin(Stdio::piped())
            .process_group(0)
            .spawn();
        let mut node = Self { dir, owned: None };
        let (child, _) = node.owned.insert((child.expect("the script starts"), lock));
        let start = Instant::now();
        while !node.dir.join("ready").exists() {
            assert!(
                matches!(child.try_wait(), Ok(None)),
                "the node has not started"
            );
            if start.elapsed() > LIMIT {
                set_up_timed_out("the node is ready", LIMIT);
            }
            std::thread::sleep(Duration::from_millis(100));
        }
        eprintln!("the node is ready after {:.0?}", start.elapsed());
        node
    }

    /// Runs shell commands on the node.
    pub fn shell(&self, commands: &str) -> Outcome {
        // Unlike `run`, `timeout` also ends the children of the shell.
        let seconds = LIMIT.as_secs().to_string();
        let words = [
            "timeout",
            "--verbose",
            "--kill-after=5",
            &seconds,
            "sh",
            "-ec",
            commands,
        ];
        run(
            Path::new("env"),
            &script("in", &self.dir, &words),
            2 * LIMIT,
        )
    }

    /// Imports an image with this server, and the current `etcdctl` and `etcdutl`.
    pub fn load_image(&self, name: &str, server: ServerKind) {
        let words = script(
            "load",
            &self.dir,
            &[&server.server().to_string_lossy(), name],
        );
        success(run(Path::new("env"), &words, LIMIT));
    }

    /// Starts a thread in the node's network, where it reaches the addresses of pods and services.
    pub fn spawn<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> JoinHandle<T> {
        let pid = std::fs::read_to_string(self.dir.join("pid")).expect("the node runs");
        let network = File::open(format!("/proc/{}/ns/net", pid.trim())).expect("the node runs");
        std::thread::spawn(move || {
            // SAFETY: the descriptor is open, and the call takes no pointers.
            let result = unsafe { libc::setns(network.as_raw_fd(), libc::CLONE_NEWNET) };
            assert_eq!(result, 0, "{}", std::io::Error::last_os_error());
            work()
        })
    }

    /// Prints the pods, the events and the ends of the logs of a namespace.
    pub fn print_state(&self, namespace: &str) {
        let get = format!("kubectl get --namespace={namespace} --request-timeout=10s");
        let state = self.shell(&format!(
            "{get} pods,statefulsets,deployments,jobs,persistentvolumeclaims --output=wide || true
             {get} events --sort-by=.metadata.resourceVersion | tail -n 40
             for log in /var/log/pods/{namespace}_*/*/*.log; do
                 echo --- $log
                 grep -Ev '{REPEATED}' $log | tail -n 30 | cut -d ' ' -f 4-
             done"
        ));
        eprintln!("{}", state.text());
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if std::thread::panicking() {
            // The kubelet finds no statistics of the file system, and logs this harmless error all the time.
            let logs = self.shell(
                "grep ^E /var/log/kubelet.log | grep -vi filesystem | tail -n 8
                 grep -H -v slow_requests /var/log/pods/kube-system_etcd-*/*/*.log | tail -n 5",
            );
            eprintln!("{}", logs.text());
        }
        if let Some((script, _)) = &mut self.owned {
            // This closes the pipe first.
            let _ = script.wait();
        }
    }
}
