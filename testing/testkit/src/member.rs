//! A member of a cluster: its process, data directory, ports and logs.

use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use ferrite_conditions::SlowDisk;
use ferrite_launch::{self as launch, MemberSpec, Process};

use crate::{ServerKind, WAIT_TIMEOUT, eventually};

/// The log message of a server that is ready.
const READY: &str = "ready to serve client requests";

/// A member of a cluster. Every method may be called from any task.
#[derive(Debug)]
pub struct Member {
    pub(crate) index: usize,
    pub(crate) spec: MemberSpec,
    pub(crate) data_dir: PathBuf,
    pub(crate) log_dir: PathBuf,
    /// Environment variables of the process.
    pub(crate) variables: Vec<(String, String)>,
    /// Number of threads on which Ferrite serves clients, unless `variables` set it.
    pub(crate) client_threads: u64,
    /// The limit of open files, if there is one.
    pub(crate) descriptors: Option<u64>,
    /// Delays the syncs of the process, if the test has asked for that.
    pub(crate) disk: Option<SlowDisk>,
    /// The arguments; those with a kind apply to servers of that kind only.
    pub(crate) arguments: Vec<(Option<ServerKind>, String)>,
    pub(crate) state: Mutex<State>,
}

#[derive(Debug)]
pub(crate) struct State {
    pub kind: ServerKind,
    pub child: Option<Process>,
    pub paused: bool,
    pub runs: u32,
    /// Additional arguments for this run and later ones.
    pub more: Vec<String>,
}

impl Member {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The index in the cluster.
    #[must_use]
    pub fn index(&self) -> usize {
        self.index
    }

    /// The kind of server that runs, or ran last.
    #[must_use]
    pub fn kind(&self) -> ServerKind {
        self.state().kind
    }

    /// The member's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.spec.name
    }

    /// The client URL.
    #[must_use]
    pub fn endpoint(&self) -> &str {
        &self.spec.client_url
    }

    /// The client URL without its scheme.
    #[must_use]
    pub fn address(&self) -> &str {
        self.endpoint().rsplit('/').next().unwrap_or_default()
    }

    /// The peer URL.
    #[must_use]
    pub fn peer_url(&self) -> &str {
        &self.spec.peer_url
    }

    /// The data directory.
    #[must_use]
    pub fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    /// The ID of the process, if one is running.
    #[must_use]
    pub fn pid(&self) -> Option<u32> {
        self.state().child.as_ref().map(|child| child.id())
    }

    /// The resident memory of the process, in bytes.
    ///
    /// # Panics
    /// If no process is running.
    #[must_use]
    pub fn resident_bytes(&self) -> u64 {
        self.proc_status_bytes("VmRSS")
    }

    /// The peak resident memory of the process, in bytes.
    ///
    /// # Panics
    /// If no process is running.
    #[must_use]
    pub fn peak_bytes(&self) -> u64 {
        self.proc_status_bytes("VmHWM")
    }

    /// A value from `/proc/<pid>/status`, in bytes.
    fn proc_status_bytes(&self, name: &str) -> u64 {
        let pid = self
            .pid()
            .unwrap_or_else(|| panic!("member {} is down", self.index));
        let status = std::fs::read_to_string(format!("/proc/{pid}/status"))
            .expect("the kernel tells about a child");
        let kib: String = status
            .lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
            .expect("the kernel says how much")
            .chars()
            .filter(char::is_ascii_digit)
            .collect();
        kib.parse::<u64>().expect("a number") << 10
    }

    /// Changes the time that each sync of this member takes in addition.
    ///
    /// # Panics
    /// Without [`crate::Builder::sync_time`].
    pub fn set_sync_time(&self, sync_time: Duration) {
        self.disk().set_sync_time(sync_time);
    }

    /// Makes the next `times` reads of a byte of a file fail with `EIO`, also in later runs.
    ///
    /// # Panics
    /// Without [`crate::Builder::faulty_reads`], or if the file does not exist.
    pub fn fail_reads(&self, file: &Path, offset: u64, times: u64) {
        self.disk()
            .fail_reads(file, offset, times)
            .expect("a file on a disk with faulty reads");
    }

    /// The member's disk. Other programs can be started on it.
    ///
    /// # Panics
    /// With neither [`crate::Builder::sync_time`] nor [`crate::Builder::faulty_reads`].
    #[must_use]
    pub fn disk(&self) -> &SlowDisk {
        self.disk
            .as_ref()
            .expect("built with `sync_time` or `faulty_reads`")
    }

    /// Whether a process is running, not paused and no witness.
    #[must_use]
    pub fn serving(&self) -> bool {
        let state = self.state();
        state.child.is_some() && !state.paused && !state.kind.is_witness()
    }

    /// Starts the process without waiting; [`Member::ready`] waits.
    ///
    /// # Panics
    /// If one is already running, or the program does not start.
    pub fn start(&self) {
        self.start_once_with(&[]);
    }

    /// Like [`Member::start`], with additional arguments, which take precedence over the member's own.
    ///
    /// # Panics
    /// As [`Member::start`].
    pub fn start_once_with(&self, more: &[String]) {
        self.start_once_in(&[], more);
    }

    /// Like [`Member::start_once_with`], with additional environment variables for this run.
    ///
    /// # Panics
    /// As [`Member::start`].
    pub fn start_once_in(&self, variables: &[(&str, &str)], more: &[String]) {
        let mut state = self.state();
        assert!(state.child.is_none(), "member {} runs already", self.index);
        state.runs += 1;
        let program = state.kind.server();
        let mut command = match self.descriptors {
            None => launch::command(&program),
            Some(limit) => {
                let mut shell = launch::command("sh");
                let script = format!("ulimit -n {limit}; exec \"$0\" \"$@\"");
                shell.arg("-c").arg(script).arg(&program);
                shell
            }
        };
        launch::log_to(&mut command, &self.log_path(state.runs)).expect("a log file can be made");
        if state.kind == ServerKind::Ferrite {
            // Half of the processors serve clients.
            command.env("GOMAXPROCS", (2 * self.client_threads).to_string());
        }
        command.envs(self.variables.iter().map(|(name, value)| (name, value)));
        command.envs(variables.iter().copied());
        let kind = state.kind;
        command.args(kind.is_witness().then_some("witness"));
        command.args(self.arguments_of(kind).chain(&state.more).chain(more));
        let spawned = match &self.disk {
            Some(disk) => disk.spawn(command),
            None => command.spawn(),
        };
        let child =
            spawned.unwrap_or_else(|error| panic!("{} does not start: {error}", program.display()));
        state.child = Some(Process(child));
        state.paused = false;
    }

    /// Starts another kind of server on the same data directory, without waiting.
    ///
    /// # Panics
    /// As [`Member::start`].
    pub fn start_as(&self, kind: ServerKind) {
        self.state().kind = kind;
        self.start();
    }

    /// Starts a server of this kind with additional arguments, which also apply to later starts.
    ///
    /// # Panics
    /// As [`Member::start`].
    pub fn start_as_with(&self, kind: ServerKind, more: &[&str]) {
        let mut state = self.state();
        state.kind = kind;
        state.more = more.iter().map(|text| (*text).to_owned()).collect();
        drop(state);
        self.start();
    }

    /// The path of the program and all arguments that [`Member::start`] passes to it.
    #[must_use]
    pub fn command(&self, kind: ServerKind) -> Vec<String> {
        let program = kind.server().display().to_string();
        [program]
            .into_iter()
            .chain(self.arguments_of(kind).cloned())
            .collect()
    }

    fn arguments_of(&self, kind: ServerKind) -> impl Iterator<Item = &String> {
        let own = self.arguments.iter();
        let own = own.filter(move |(only, _)| only.is_none_or(|only| only == kind));
        own.map(|(_, argument)| argument)
    }

    /// Waits until the process serves clients.
    ///
    /// # Panics
    /// If it ends instead, or not in time.
    pub async fn ready(&self, within: Duration) {
        let what = format!("member {} ({:?}) serves clients", self.index, self.kind());
        eventually(&what, within, async || self.probe_ready()).await;
    }

    /// Returns `Some` once the process serves clients, and panics if it has ended.
    pub(crate) fn probe_ready(&self) -> Option<()> {
        if let Some(status) = self.exited() {
            panic!(
                "member {} ended with {status} instead of serving",
                self.index
            );
        }
        self.log_contains(if self.kind().is_witness() {
            "the witness follows a leader"
        } else {
            READY
        })
        .then_some(())
    }

    /// The exit status, if the process has ended by itself.
    #[must_use]
    pub fn exited(&self) -> Option<ExitStatus> {
        let mut state = self.state();
        let status = state
            .child
            .as_mut()?
            .try_wait()
            .expect("a child can be waited for")?;
        state.child = None;
        Some(status)
    }

    /// Waits until the process ends by itself or after a signal.
    ///
    /// # Panics
    /// If it does not end in time.
    pub async fn exit(&self, within: Duration) -> ExitStatus {
        let what = format!("member {} ends", self.index);
        eventually(&what, within, async || self.exited()).await
    }

    /// Kills the process with SIGKILL and waits for it. Does nothing if none is running.
    pub fn kill9(&self) {
        let mut state = self.state();
        state.child = None;
        state.paused = false;
    }

    /// Sends SIGTERM, waits for the end and returns the exit status.
    ///
    /// # Panics
    /// If that takes longer than twenty seconds.
    pub async fn terminate(&self) -> ExitStatus {
        self.signal(libc::SIGTERM);
        self.exit(Duration::from_secs(20)).await
    }

    /// Suspends the process until [`Member::resume`]. Returns when all its threads have stopped.
    ///
    /// # Panics
    /// If no process is running.
    pub fn pause(&self) {
        let mut state = self.state();
        let child = state.child.as_ref().expect("the member runs");
        child.suspend().expect("it stops");
        state.paused = true;
    }

    /// Sends SIGCONT.
    pub fn resume(&self) {
        self.signal(libc::SIGCONT);
        self.state().paused = false;
    }

    /// Sends a signal.
    ///
    /// # Panics
    /// If no process is running.
    pub fn signal(&self, signal: i32) {
        let state = self.state();
        let child = state
            .child
            .as_ref()
            .unwrap_or_else(|| panic!("member {} is down", self.index));
        child.signal(signal).expect("a child can be signalled");
    }

    /// The log of the current or last run.
    #[must_use]
    pub fn log(&self) -> String {
        launch::read_log(&self.log_path(self.state().runs))
    }

    /// Whether the log of the current or last run contains this text.
    #[must_use]
    pub fn log_contains(&self, text: &str) -> bool {
        self.log().contains(text)
    }

    /// Whether the log contains this text, now or within [`WAIT_TIMEOUT`]. A server writes its log on another thread, so a line
    /// can appear after the response that it belongs to.
    #[must_use]
    pub fn logs(&self, text: &str) -> bool {
        let start = Instant::now();
        while !self.log_contains(text) {
            if start.elapsed() > WAIT_TIMEOUT {
                return false;
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        true
    }

    /// Waits until the log of the current run contains this text.
    ///
    /// # Panics
    /// If it does not in time.
    pub async fn wait_for_log(&self, text: &str, within: Duration) {
        let what = format!("member {} logs {text:?}", self.index);
        eventually(&what, within, async || {
            self.log_contains(text).then_some(())
        })
        .await;
    }

    /// Like [`Member::wait_for_log`], with [`crate::WAIT_TIMEOUT`].
    pub async fn await_log(&self, text: &str) {
        self.wait_for_log(text, crate::WAIT_TIMEOUT).await;
    }

    /// The end of the log.
    #[must_use]
    pub fn log_tail(&self, bytes: u64) -> String {
        let mut tail = Vec::new();
        if let Ok(mut file) = File::open(self.log_path(self.state().runs)) {
            let length = file.metadata().map_or(0, |metadata| metadata.len());
            let _ = file.seek(SeekFrom::Start(length.saturating_sub(bytes)));
            let _ = file.read_to_end(&mut tail);
        }
        String::from_utf8_lossy(&tail).into_owned()
    }

    fn log_path(&self, run: u32) -> PathBuf {
        self.log_dir.join(format!("{}.{run}.log", self.spec.name))
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.kill9();
    }
}
