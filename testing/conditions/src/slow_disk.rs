//! Delays each `fsync` and `fdatasync` of a process, and makes chosen calls of `pread` and `rename` fail.
//!
//! A seccomp filter makes the kernel report these calls to a thread of this process, which lets each call continue after
//! the chosen time. A preloaded library could not do that for etcd, because Go makes its system calls itself. The filter
//! applies to one thread and to the processes that it starts, so a launcher thread starts them.

use std::collections::VecDeque;
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, mpsc};
use std::time::{Duration, Instant};

use crate::read_faults::ReadFaults;
use crate::rename_fault::{RENAME, RenameFault};

/// A command for the launcher thread, and the channel for its result.
type Launch = (Command, mpsc::Sender<io::Result<Child>>);

/// Interval between two checks whether hanging syncs may end.
const HANG_POLL: Duration = Duration::from_millis(10);

/// The calls that fail.
#[derive(Debug, Default)]
struct Faults {
    reads: ReadFaults,
    rename: Option<RenameFault>,
    /// The file whose reads and syncs hang, and those calls.
    hanging: (Option<PathBuf>, Vec<u64>),
}

impl Faults {
    /// Keeps a call if its file hangs.
    fn holds(&mut self, call: &libc::seccomp_notif) -> bool {
        let (file, calls) = &mut self.hanging;
        let opened = || std::fs::read_link(format!("/proc/{}/fd/{}", call.pid, call.data.args[0]));
        let hangs = file.is_some() && opened().ok() == *file;
        calls.extend(hangs.then_some(call.id));
        hangs
    }
}

/// Starts processes whose syncs take longer by a chosen time. Syncs of several threads wait side by side.
#[derive(Debug)]
pub struct SlowDisk {
    launcher: mpsc::Sender<Launch>,
    sync_us: Arc<AtomicU64>,
    /// `None` if the filter reports neither reads nor renames.
    faults: Option<Arc<Mutex<Faults>>>,
}

impl SlowDisk {
    /// Creates a disk that adds `sync_time` to each sync.
    ///
    /// # Errors
    /// The kernel lacks seccomp's notifications (Linux 5.8 has all that is needed), or a thread cannot be started.
    pub fn new(sync_time: Duration) -> io::Result<Self> {
        Self::start(sync_time, false)
    }

    /// Like [`SlowDisk::new`], for [`SlowDisk::fail_reads`] and [`SlowDisk::fail_rename`]. Each read takes two more context switches.
    ///
    /// # Errors
    /// As for [`SlowDisk::new`].
    pub fn with_faulty_reads(sync_time: Duration) -> io::Result<Self> {
        Self::start(sync_time, true)
    }

    fn start(sync_time: Duration, reports_reads: bool) -> io::Result<Self> {
        let (launcher, launches) = mpsc::channel::<Launch>();
        let (installed, filter) = mpsc::channel();
        let thread = |name: &str| std::thread::Builder::new().name(name.into());
        thread("launcher").spawn(move || {
            let _caller_ended = installed.send(install_filter(reports_reads));
            for (mut command, result) in launches {
                let _caller_ended = result.send(command.spawn());
            }
        })?;
        let notifications = filter.recv().map_err(io::Error::other)??;
        let disk = SlowDisk {
            launcher,
            sync_us: Arc::default(),
            faults: reports_reads.then(Arc::default),
        };
        disk.set_sync_time(sync_time);
        let sync_us = Arc::clone(&disk.sync_us);
        let faults = disk.faults.clone().unwrap_or_default();
        thread("slow-disk").spawn(move || answer_calls(&notifications, &sync_us, &faults))?;
        Ok(disk)
    }

    /// Changes the time for the following syncs. With [`Duration::MAX`] they hang until the next change.
    pub fn set_sync_time(&self, sync_time: Duration) {
        let micros = u64::try_from(sync_time.as_micros()).unwrap_or(u64::MAX);
        self.sync_us.store(micros, Ordering::Relaxed);
    }

    /// Makes the next `times` reads that cover this byte of the file fail with `EIO`. It replaces an earlier number for that byte.
    ///
    /// # Errors
    /// The file cannot be opened, or the disk was not created by [`SlowDisk::with_faulty_reads`].
    pub fn fail_reads(&self, file: &Path, offset: u64, times: u64) -> io::Result<()> {
        let faults = self.faults.as_ref().ok_or(io::ErrorKind::Unsupported)?;
        lock(faults).reads.set(file, offset, times)
    }

    /// Lets the next rename of `from` take effect and report `EIO`. `to` is the name that the process gives it.
    ///
    /// # Errors
    /// The disk was not created by [`SlowDisk::with_faulty_reads`].
    pub fn fail_rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let faults = self.faults.as_ref().ok_or(io::ErrorKind::Unsupported)?;
        lock(faults).rename = Some(RenameFault {
            from: from.into(),
            to: to.into(),
        });
        Ok(())
    }

    /// Makes the reads and syncs of one file hang, until the next call.
    ///
    /// # Errors
    /// As for [`SlowDisk::fail_reads`].
    pub fn hang_file(&self, file: Option<&Path>) -> io::Result<()> {
        let faults = self.faults.as_ref().ok_or(io::ErrorKind::Unsupported)?;
        lock(faults).hanging.0 = file.map(Path::canonicalize).transpose()?;
        Ok(())
    }

    /// Number of calls that wait because of [`SlowDisk::hang_file`].
    #[must_use]
    pub fn hanging_calls(&self) -> usize {
        self.faults
            .as_ref()
            .map_or(0, |it| lock(it).hanging.1.len())
    }

    /// Number of reads that have failed.
    #[must_use]
    pub fn failed_reads(&self) -> u64 {
        self.faults
            .as_ref()
            .map_or(0, |faults| lock(faults).reads.failed)
    }

    /// Starts a process on this disk. Its parent is a thread that ends when the disk is dropped.
    ///
    /// # Errors
    /// As for [`Command::spawn`].
    pub fn spawn(&self, command: Command) -> io::Result<Child> {
        let (result, spawned) = mpsc::channel();
        let _launcher_ended = self.launcher.send((command, result));
        spawned.recv().map_err(io::Error::other)?
    }
}

fn lock(faults: &Mutex<Faults>) -> MutexGuard<'_, Faults> {
    faults.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Installs the filter on the calling thread. Returns the descriptor that reports the calls.
fn install_filter(reports_reads: bool) -> io::Result<OwnedFd> {
    let instruction = |code: u32, operand: u32, skip_if_equal: u8| libc::sock_filter {
        code: code as u16,
        jt: skip_if_equal,
        jf: 0,
        k: operand,
    };
    let compare = libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K;
    let mut program = [
        // The number of the system call is at offset 0.
        instruction(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0),
        instruction(
            compare,
            libc::SYS_preadv2 as u32,
            if reports_reads { 6 } else { 0 },
        ),
        instruction(compare, RENAME.0 as u32, if reports_reads { 4 } else { 0 }),
        instruction(
            compare,
            libc::SYS_pread64 as u32,
            if reports_reads { 3 } else { 0 },
        ),
        instruction(compare, libc::SYS_fsync as u32, 2),
        instruction(compare, libc::SYS_fdatasync as u32, 1),
        instruction(libc::BPF_RET, libc::SECCOMP_RET_ALLOW, 0),
        instruction(libc::BPF_RET, libc::SECCOMP_RET_USER_NOTIF, 0),
        // Nothing seems to be in the cache of the system, so each read becomes a `pread`.
        instruction(
            libc::BPF_RET,
            libc::SECCOMP_RET_ERRNO | libc::EAGAIN as u32,
            0,
        ),
    ];
    let filter = libc::sock_fprog {
        len: program.len() as u16,
        filter: program.as_mut_ptr(),
    };
    // Without the second flag, some kernels slow the process down with defences against speculative execution.
    let flags = libc::SECCOMP_FILTER_FLAG_NEW_LISTENER | libc::SECCOMP_FILTER_FLAG_SPEC_ALLOW;
    let mode = libc::c_ulong::from(libc::SECCOMP_SET_MODE_FILTER);
    // SAFETY: prctl takes integers only. seccomp reads `filter` and `program`, which outlive the call.
    let descriptor = unsafe {
        libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1_u64, 0_u64, 0_u64, 0_u64);
        libc::syscall(libc::SYS_seccomp, mode, flags, &raw const filter)
    };
    match i32::try_from(descriptor) {
        // SAFETY: the kernel has just opened this descriptor, and nothing else owns it.
        Ok(descriptor @ 0..) => Ok(unsafe { OwnedFd::from_raw_fd(descriptor) }),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Answers each read and rename at once, and each sync when it is due. Returns when the launcher and all its processes have ended.
fn answer_calls(notifications: &OwnedFd, sync_us: &AtomicU64, faults: &Mutex<Faults>) {
    let mut waiting: VecDeque<(Instant, u64)> = VecDeque::new();
    let mut hanging = Vec::new();
    loop {
        let is_polled = !hanging.is_empty() || !lock(faults).hanging.1.is_empty();
        let next_check = is_polled.then(|| Instant::now() + HANG_POLL);
        let next_due = waiting.front().map(|(due, _)| *due);
        let events = poll(notifications, next_check.into_iter().chain(next_due).min());
        if let (None, calls) = &mut lock(faults).hanging {
            calls
                .drain(..)
                .for_each(|id| resume(notifications, id, None));
        }
        let sync_us = sync_us.load(Ordering::Relaxed);
        if sync_us != u64::MAX {
            hanging
                .drain(..)
                .for_each(|id| resume(notifications, id, None));
        }
        if events & libc::POLLIN != 0 {
            match receive(notifications) {
                Some(call) if lock(faults).holds(&call) => {}
                Some(call) if libc::c_long::from(call.data.nr) == libc::SYS_pread64 => {
                    let error = lock(faults).reads.fails(&call).then_some(libc::EIO);
                    resume(notifications, call.id, error);
                }
                Some(call) if libc::c_long::from(call.data.nr) == RENAME.0 => {
                    let executed = lock(faults).rename.take_if(|it| it.execute(&call));
                    resume(notifications, call.id, executed.map(|_| libc::EIO));
                }
                Some(call) if sync_us == u64::MAX => hanging.push(call.id),
                Some(call) => {
                    let due = Instant::now() + Duration::from_micros(sync_us);
                    let position = waiting.partition_point(|(other, _)| *other <= due);
                    waiting.insert(position, (due, call.id));
                }
                None => {}
            }
        } else if events & libc::POLLHUP != 0 {
            return;
        }
        while let Some(&(due, id)) = waiting.front()
            && due <= Instant::now()
        {
            waiting.pop_front();
            resume(notifications, id, None);
        }
    }
}

/// Waits for a notification or the deadline. Returns the events of `poll`.
fn poll(notifications: &OwnedFd, deadline: Option<Instant>) -> libc::c_short {
    let mut request = libc::pollfd {
        fd: notifications.as_raw_fd(),
        events: libc::POLLIN,
        revents: 0,
    };
    let timeout = deadline.map(|deadline| {
        let left = deadline.saturating_duration_since(Instant::now());
        libc::timespec {
            tv_sec: left.as_secs().try_into().unwrap_or(0),
            tv_nsec: left.subsec_nanos().into(),
        }
    });
    let timeout = timeout
        .as_ref()
        .map_or(std::ptr::null(), std::ptr::from_ref);
    // SAFETY: ppoll writes to the one `pollfd` and reads the timeout unless it is null. Both outlive the call.
    unsafe { libc::ppoll(&raw mut request, 1, timeout, std::ptr::null()) };
    request.revents
}

/// Returns the next reported call; `None` if a signal has interrupted it.
fn receive(notifications: &OwnedFd) -> Option<libc::seccomp_notif> {
    let descriptor = notifications.as_raw_fd();
    // SAFETY: the structure consists of integers, so zeros are valid. The ioctl writes one such structure.
    unsafe {
        let mut call: libc::seccomp_notif = std::mem::zeroed();
        let result = libc::ioctl(descriptor, libc::SECCOMP_IOCTL_NOTIF_RECV, &raw mut call);
        (result == 0).then_some(call)
    }
}

/// Lets the kernel execute a call, or return `error` for it. That fails without harm if its process was killed.
fn resume(notifications: &OwnedFd, id: u64, error: Option<libc::c_int>) {
    let mut response = libc::seccomp_notif_resp {
        id,
        val: 0,
        error: -error.unwrap_or(0),
        flags: match error {
            Some(_) => 0,
            None => libc::SECCOMP_USER_NOTIF_FLAG_CONTINUE as u32,
        },
    };
    let request = libc::SECCOMP_IOCTL_NOTIF_SEND;
    // SAFETY: the ioctl reads one `seccomp_notif_resp`, which outlives the call.
    unsafe { libc::ioctl(notifications.as_raw_fd(), request, &raw mut response) };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_sync_of_a_process_takes_at_least_the_chosen_time() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let disk = SlowDisk::new(Duration::from_millis(100)).expect("a disk");
        let mut command = Command::new("sync");
        command.args([file.path(); 3]);
        let started = Instant::now();
        let status = disk.spawn(command).expect("a process").wait();
        assert!(status.expect("a status").success());
        assert!(started.elapsed() >= Duration::from_millis(300));
    }
}
