//! Child processes of tests and tools: they end with their handle, take signals, and have time limits.
//!
//! The flags of a member are those of the playground. This crate does not know when a member serves, and has no runtime.

use std::ffi::OsStr;
use std::io::{self, Read};
use std::ops::{Deref, DerefMut};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::thread;
use std::time::{Duration, Instant};

pub use ferrite_cli::launch::*;
pub use libc::{SIGCONT, SIGINT, SIGKILL, SIGTERM};

/// The longest pause between two checks whether a process has ended.
const POLL_MAX: Duration = Duration::from_millis(5);

/// Returns a command without input, and without the variables that would configure `etcd` or `etcdctl`.
pub fn command(program: impl AsRef<OsStr>) -> Command {
    command_without("ETCD", program)
}

/// The path in a variable. A test that uses it has the attribute `#[ignore = "needs VARIABLE"]`.
///
/// # Panics
/// If the variable is not set.
pub fn required(variable: &str, meaning: &str) -> PathBuf {
    let path = std::env::var_os(variable).filter(|path| !path.is_empty());
    path.unwrap_or_else(|| panic!("this test needs {variable}, {meaning}"))
        .into()
}

/// The directory of etcd 3.7.5's programs (`etcd`, `etcdctl`, `etcdutl`), which is [`required`].
pub fn oracle() -> PathBuf {
    required("ETCD_ORACLE_DIR", "the directory of etcd 3.7.5's programs")
}

/// Returns what a log file contains so far.
pub fn read_log(path: &Path) -> String {
    String::from_utf8_lossy(&std::fs::read(path).unwrap_or_default()).into_owned()
}

/// A child process. It is killed when this is dropped.
#[derive(Debug)]
pub struct Process(pub Child);

impl Process {
    /// Starts a program and discards its output.
    pub fn silent(command: &mut Command) -> io::Result<Self> {
        command.stdout(Stdio::null()).stderr(Stdio::null());
        command.spawn().map(Self)
    }

    /// Sends a signal. The process must not have been waited for, because its ID could then name another process.
    pub fn signal(&self, signal: i32) -> io::Result<()> {
        let pid = libc::pid_t::try_from(self.id()).map_err(io::Error::other)?;
        // SAFETY: kill takes two integers and accesses no memory of this process.
        succeeded(unsafe { libc::kill(pid, signal) })
    }

    /// Sends SIGSTOP and waits for its effect. On a busy machine, threads can still answer requests after `kill` has returned.
    pub fn suspend(&self) -> io::Result<()> {
        self.signal(libc::SIGSTOP)?;
        let mut info = std::mem::MaybeUninit::<libc::siginfo_t>::zeroed();
        let events = libc::WSTOPPED | libc::WEXITED | libc::WNOWAIT;
        // SAFETY: `info` is valid for one `siginfo_t`. With `WNOWAIT` the child is not reaped, so its handle stays valid.
        succeeded(unsafe { libc::waitid(libc::P_PID, self.id(), info.as_mut_ptr(), events) })
    }

    /// Waits until the process ends. After `limit`, kills it and returns `None`.
    pub fn end_within(&mut self, limit: Duration) -> io::Result<Option<ExitStatus>> {
        let (begun, mut pause) = (Instant::now(), Duration::from_millis(1));
        while self.try_wait()?.is_none() {
            if begun.elapsed() > limit {
                self.kill()?;
                return self.wait().map(|_| None);
            }
            thread::sleep(pause);
            pause = (pause * 2).min(POLL_MAX);
        }
        self.try_wait()
    }
}

impl Deref for Process {
    type Target = Child;

    fn deref(&self) -> &Child {
        &self.0
    }
}

impl DerefMut for Process {
    fn deref_mut(&mut self) -> &mut Child {
        &mut self.0
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Both fail only for a child that has already ended.
        let _ = self.kill();
        let _ = self.wait();
    }
}

fn succeeded(result: i32) -> io::Result<()> {
    match result {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// How a program ended.
#[derive(Debug)]
pub struct Outcome {
    /// The exit status; `None` if the program was killed after its time limit.
    pub status: Option<ExitStatus>,
    /// The standard output.
    pub stdout: String,
    /// The standard error.
    pub stderr: String,
}

impl Outcome {
    /// The exit code, if the program exited.
    #[must_use]
    pub fn code(&self) -> Option<i32> {
        self.status.and_then(|status| status.code())
    }

    /// Standard output and standard error together.
    #[must_use]
    pub fn text(&self) -> String {
        format!("{}{}", self.stdout, self.stderr)
    }
}

/// Runs a program to completion, and kills it after `limit`.
pub fn run(command: &mut Command, limit: Duration) -> io::Result<Outcome> {
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut process = Process(command.spawn()?);
    let stdout = collect(process.stdout.take());
    let stderr = collect(process.stderr.take());
    Ok(Outcome {
        status: process.end_within(limit)?,
        stdout: stdout.join().unwrap_or_default(),
        stderr: stderr.join().unwrap_or_default(),
    })
}

fn collect(from: Option<impl Read + Send + 'static>) -> thread::JoinHandle<String> {
    thread::spawn(move || {
        let mut bytes = Vec::new();
        if let Some(mut from) = from {
            // If reading fails, the text is incomplete. The exit status shows whether that matters.
            let _ = from.read_to_end(&mut bytes);
        }
        String::from_utf8_lossy(&bytes).into_owned()
    })
}

/// On Linux, the kernel kills the child when the thread that spawned it ends, even after a `kill -9`. So spawn it from a thread that
/// lives long enough. On other systems, children only end with this program if it exits regularly.
pub fn kill_with_parent(command: &mut Command) {
    let parent = std::process::id();
    // SAFETY: the hook runs in the forked child before exec. It only makes the calls in `die_with`; creating an `io::Error` from a
    // number does not allocate.
    unsafe { command.pre_exec(move || die_with(parent)) };
}

/// In the child: lets the kernel kill this process when its parent thread ends.
#[cfg(target_os = "linux")]
fn die_with(parent: u32) -> io::Result<()> {
    // SAFETY: prctl(PR_SET_PDEATHSIG) and getppid are bare system calls: they take no lock, allocate nothing and touch
    // no memory of this process, so they are sound between fork and exec. The argument is a signal number passed by value.
    let (set, now) = unsafe {
        let signal = libc::SIGKILL as libc::c_ulong;
        (libc::prctl(libc::PR_SET_PDEATHSIG, signal), libc::getppid())
    };
    succeeded(set)?;
    // If the parent has ended before the call above, the signal never arrives.
    if u32::try_from(now) != Ok(parent) {
        return Err(io::Error::from_raw_os_error(libc::ESRCH));
    }
    Ok(())
}

#[cfg(not(target_os = "linux"))]
fn die_with(_parent: u32) -> io::Result<()> {
    Ok(())
}
