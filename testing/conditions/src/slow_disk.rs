//! Delays each `fsync` and `fdatasync` of a process.
//!
//! A seccomp filter makes the kernel report these calls to a thread of this process, which lets each call continue after
//! the chosen time. A preloaded library could not do that for etcd, because Go makes its system calls itself. The filter
//! applies to one thread and to the processes that it starts, so a launcher thread starts them.

use std::collections::VecDeque;
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::process::{Child, Command};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

/// A command for the launcher thread, and the channel for its result.
type Launch = (Command, mpsc::Sender<io::Result<Child>>);

/// Starts processes whose syncs take longer by a chosen time. Syncs of several threads wait side by side.
#[derive(Debug)]
pub struct SlowDisk {
    launcher: mpsc::Sender<Launch>,
    sync_us: Arc<AtomicU64>,
}

impl SlowDisk {
    /// Creates a disk that adds `sync_time` to each sync.
    ///
    /// # Errors
    /// The kernel lacks seccomp's notifications (Linux 5.8 has all that is needed), or a thread cannot be started.
    pub fn new(sync_time: Duration) -> io::Result<Self> {
        let (launcher, launches) = mpsc::channel::<Launch>();
        let (installed, filter) = mpsc::channel();
        let thread = |name: &str| std::thread::Builder::new().name(name.into());
        thread("launcher").spawn(move || {
            let _caller_ended = installed.send(install_filter());
            for (mut command, result) in launches {
                let _caller_ended = result.send(command.spawn());
            }
        })?;
        let notifications = filter.recv().map_err(io::Error::other)??;
        let disk = SlowDisk {
            launcher,
            sync_us: Arc::default(),
        };
        disk.set_sync_time(sync_time);
        let sync_us = Arc::clone(&disk.sync_us);
        thread("slow-disk").spawn(move || delay_syncs(&notifications, &sync_us))?;
        Ok(disk)
    }

    /// Changes the time for the following syncs.
    pub fn set_sync_time(&self, sync_time: Duration) {
        let micros = u64::try_from(sync_time.as_micros()).unwrap_or(u64::MAX);
        self.sync_us.store(micros, Ordering::Relaxed);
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

/// Installs the filter on the calling thread. Returns the descriptor that reports the syncs.
fn install_filter() -> io::Result<OwnedFd> {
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
        instruction(compare, libc::SYS_fsync as u32, 2),
        instruction(compare, libc::SYS_fdatasync as u32, 1),
        instruction(libc::BPF_RET, libc::SECCOMP_RET_ALLOW, 0),
        instruction(libc::BPF_RET, libc::SECCOMP_RET_USER_NOTIF, 0),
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

/// Lets each reported sync continue when it is due. Returns when the launcher and all its processes have ended.
fn delay_syncs(notifications: &OwnedFd, sync_us: &AtomicU64) {
    let mut waiting: VecDeque<(Instant, u64)> = VecDeque::new();
    loop {
        let events = poll(notifications, waiting.front().map(|(due, _)| *due));
        if events & libc::POLLIN != 0 {
            let due = Instant::now() + Duration::from_micros(sync_us.load(Ordering::Relaxed));
            if let Some(id) = receive(notifications) {
                let position = waiting.partition_point(|(other, _)| *other <= due);
                waiting.insert(position, (due, id));
            }
        } else if events & libc::POLLHUP != 0 {
            return;
        }
        while let Some(&(due, id)) = waiting.front()
            && due <= Instant::now()
        {
            waiting.pop_front();
            resume(notifications, id);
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

/// Returns the ID of the next reported sync; `None` if a signal has interrupted it.
fn receive(notifications: &OwnedFd) -> Option<u64> {
    let descriptor = notifications.as_raw_fd();
    // SAFETY: the structure consists of integers, so zeros are valid. The ioctl writes one such structure.
    unsafe {
        let mut sync: libc::seccomp_notif = std::mem::zeroed();
        let result = libc::ioctl(descriptor, libc::SECCOMP_IOCTL_NOTIF_RECV, &raw mut sync);
        (result == 0).then_some(sync.id)
    }
}

/// Lets the kernel execute a sync. That fails without harm if its process was killed.
fn resume(notifications: &OwnedFd, id: u64) {
    let mut response = libc::seccomp_notif_resp {
        id,
        val: 0,
        error: 0,
        flags: libc::SECCOMP_USER_NOTIF_FLAG_CONTINUE as u32,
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
