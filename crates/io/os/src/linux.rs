//! Linux.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;

/// Takes the write lock on a whole file without waiting: an open-file-description lock, as etcd does. Closing the file
/// releases the lock.
///
/// # Errors
/// `WouldBlock` if another open file holds the lock.
pub fn try_lock(file: &File) -> io::Result<()> {
    let mut whole: libc::flock = {
        // SAFETY: `flock` is a plain C structure of integers, for which all zeros is a valid value.
        unsafe { std::mem::zeroed() }
    };
    whole.l_type = libc::F_WRLCK as libc::c_short;
    whole.l_whence = libc::SEEK_SET as libc::c_short;
    // Start 0 and length 0 mean the whole file, however long it grows.
    // SAFETY: the descriptor is open for as long as `file` is borrowed, and F_OFD_SETLK reads one
    // `flock` from the pointer, which points to a live local and is not kept after the call.
    let answer = unsafe { libc::fcntl(file.as_raw_fd(), libc::F_OFD_SETLK, &raw const whole) };
    if answer == 0 {
        return Ok(());
    }
    let error = io::Error::last_os_error();
    match error.raw_os_error() {
        Some(libc::EACCES) => Err(io::ErrorKind::WouldBlock.into()),
        // The file system does not support these locks: use flock(2), as etcd does.
        Some(libc::EINVAL) => Ok(file.try_lock()?),
        _ => Err(error),
    }
}

/// Removes the first `bytes` of a file from the page cache, except for the pages that still wait to be written.
///
/// When a write to the device fails, Linux keeps its pages and marks them as written. Reads then return what the device lacks.
///
/// # Errors
/// The kernel refuses.
pub fn evict(file: &File, bytes: u64) -> io::Result<()> {
    let length = std::num::NonZeroU64::new(bytes.min(i64::MAX.unsigned_abs()));
    let advice = rustix::fs::Advice::DontNeed;
    Ok(rustix::fs::fadvise(file, 0, length, advice)?)
}

/// Returns a path by which this process can give a name to a file that has none. It is valid while the file is open.
#[must_use]
pub fn path_of(file: &File) -> PathBuf {
    PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd()))
}

/// Returns the address of a unix socket. A name that begins with `@` is in the abstract namespace.
///
/// # Errors
/// The name is too long.
pub fn socket_address(name: &OsStr) -> io::Result<SocketAddr> {
    match name.as_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name),
        None => SocketAddr::from_pathname(name),
    }
}

/// Returns the ID of a running process that has this argument.
#[must_use]
pub fn find_process(argument: &str) -> Option<u32> {
    std::fs::read_dir("/proc")
        .ok()?
        .flatten()
        .find_map(|process| {
            let id = process.file_name().to_str()?.parse().ok()?;
            // A zombie process has an empty command line, so it is not found.
            let words = std::fs::read(process.path().join("cmdline")).ok()?;
            words
                .split(|byte| *byte == 0)
                .any(|word| word == argument.as_bytes())
                .then_some(id)
        })
}

/// Returns the ID of each process that has not ended, and the ID of its parent.
#[must_use]
pub fn process_parents() -> Vec<(u32, u32)> {
    let parse = |process: std::fs::DirEntry| {
        let id = process.file_name().to_str()?.parse().ok()?;
        let stat = std::fs::read(process.path().join("stat")).ok()?;
        // The state and the parent follow the program's name, which is in parentheses and may contain any bytes.
        let fields = stat.rsplit(|byte| *byte == b')').next()?;
        let mut fields = str::from_utf8(fields).ok()?.split_ascii_whitespace();
        fields.next().filter(|state| *state != "Z")?;
        Some((id, fields.next()?.parse().ok()?))
    };
    let processes = std::fs::read_dir("/proc").into_iter().flatten();
    processes.flatten().filter_map(parse).collect()
}

/// Makes the kernel send SIGTERM to the command when the thread that starts it ends, for whatever reason.
pub fn terminate_with_parent(command: &mut Command) {
    use rustix::process::{Signal, set_parent_process_death_signal};
    // SAFETY: the closure runs between fork and exec. It makes one system call, and neither allocates nor takes a lock.
    unsafe {
        command.pre_exec(|| {
            // A sandbox may forbid the call. The command then runs without it.
            let _refused = set_parent_process_death_signal(Some(Signal::TERM));
            Ok(())
        });
    }
}

/// Returns the memory of the machine in bytes.
#[must_use]
pub fn machine_memory() -> Option<u64> {
    let info = rustix::system::sysinfo();
    (info.totalram as u64).checked_mul(u64::from(info.mem_unit))
}

/// Switches transparent huge pages on or off for this process. It makes one system call and allocates nothing, so it may
/// run before `main`. A kernel that does not support it changes nothing.
pub fn allow_huge_pages(is_allowed: bool) {
    let _kept = rustix::thread::disable_transparent_huge_pages(!is_allowed);
}

/// Locks current and future memory in RAM, each page when it is first used.
///
/// # Errors
/// The kernel refuses.
pub fn lock_memory() -> io::Result<()> {
    use rustix::mm::MlockAllFlags as Flags;
    Ok(rustix::mm::mlockall(
        Flags::CURRENT | Flags::FUTURE | Flags::ONFAULT,
    )?)
}

/// Removes the pages of the program file from this process. Pages that are still used are mapped again from the page
/// cache on the next access, which takes some microseconds each; those that only the startup used are not mapped again.
/// If the kernel refuses, for example because memory is locked, nothing changes.
pub fn drop_clean_code_pages() {
    let Ok(maps) = std::fs::read_to_string("/proc/self/smaps") else {
        return;
    };
    let Ok(program) = std::fs::read_link("/proc/self/exe") else {
        return;
    };
    for (start, end) in clean_mappings(&maps, &program.to_string_lossy()) {
        // SAFETY: the kernel has just reported the range as one mapping of this program's file. It is not writable,
        // and none of its pages differs from the file (breakpoints of a debugger and relocated tables are anonymous
        // pages). The program is never unmapped. For such a mapping, DONTNEED means that the next access by any
        // thread reads the same bytes from the file again (madvise(2)). The contents do not change, only the time of
        // the next access.
        let _left = unsafe {
            rustix::mm::madvise(
                std::ptr::with_exposed_provenance_mut(start),
                end - start,
                rustix::mm::Advice::LinuxDontNeed,
            )
        };
    }
}

/// Returns the start and end of the unmodified, read-only mappings of the file `program`, parsed from
/// `/proc/self/smaps`.
fn clean_mappings(smaps: &str, program: &str) -> Vec<(usize, usize)> {
    let mut found = Vec::new();
    let mut candidate = None;
    for line in smaps.lines() {
        let mut words = line.split_ascii_whitespace();
        let (Some(first), Some(second)) = (words.next(), words.next()) else {
            continue;
        };
        if first == "Anonymous:" {
            found.extend(candidate.take().filter(|_| second == "0"));
        } else if !first.ends_with(':') {
            let unwritable = second.starts_with("r-") && second.ends_with('p');
            candidate = range_of(first).filter(|_| unwritable && mapped_file(line) == program);
        }
    }
    found
}

/// Returns the sixth column: a path, which may contain spaces.
fn mapped_file(line: &str) -> &str {
    let mut rest = line;
    for _ in 0..5 {
        rest = rest.trim_start();
        rest = rest.split_once(' ').map_or("", |(_, rest)| rest);
    }
    rest.trim_start()
}

/// Parses a hexadecimal range like `1000-2000`.
fn range_of(text: &str) -> Option<(usize, usize)> {
    let (start, end) = text.split_once('-')?;
    let (start, end) = (
        usize::from_str_radix(start, 16).ok()?,
        usize::from_str_radix(end, 16).ok()?,
    );
    (start < end).then_some((start, end))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SMAPS: &str = "\
55d0-55e0 r--p 00000000 fe:00 531                    /usr/bin/etcd
Size:               1332 kB
Anonymous:             0 kB
VmFlags: rd mr mw me sd
55e0-55f0 r-xp 002c7000 fe:00 531                    /usr/bin/etcd
Anonymous:             0 kB
5600-5610 r--p 00e02000 fe:00 531                    /usr/bin/etcd
Anonymous:           424 kB
5610-5620 rw-p 00e02000 fe:00 531                    /usr/bin/etcd
Anonymous:             0 kB
7f00-7f10 r-xp 00000000 fe:00 777                    /lib/libc.so.6
Anonymous:             0 kB
7f20-7f30 rw-p 00000000 00:00 0
Anonymous:             0 kB
7f30-7f40 r-xp 00000000 fe:00 778                    /opt/usr/bin/etcd
Anonymous:             0 kB
7f50-7f60 r--s 00000000 fe:00 531                    /usr/bin/etcd
Anonymous:             0 kB
";

    #[test]
    fn only_pages_equal_to_the_executable_file_are_unloaded() {
        assert_eq!(
            clean_mappings(SMAPS, "/usr/bin/etcd"),
            [(0x55d0, 0x55e0), (0x55e0, 0x55f0)]
        );
    }

    /// Removes code and constants repeatedly while other threads use them.
    #[test]
    fn unloaded_code_is_paged_in_on_use() {
        use std::sync::atomic::{AtomicBool, Ordering};
        let smaps = std::fs::read_to_string("/proc/self/smaps").expect("Linux tells");
        let program = std::fs::read_link("/proc/self/exe").expect("Linux tells");
        assert!(!clean_mappings(&smaps, &program.to_string_lossy()).is_empty());
        let over = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let users: Vec<_> = (0..3u32)
                .map(|seed| {
                    let over = &over;
                    scope.spawn(move || {
                        let mut rounds = 0u32;
                        while !over.load(Ordering::Relaxed) {
                            let text = format!("{seed} {:e}", f64::from(rounds));
                            let number = text[2..].parse::<f64>().expect("a number");
                            assert_eq!(number as u32, rounds);
                            rounds += 1;
                        }
                        rounds
                    })
                })
                .collect();
            for _ in 0..300 {
                drop_clean_code_pages();
            }
            over.store(true, Ordering::Relaxed);
            for user in users {
                assert!(user.join().expect("no user panics") > 0);
            }
        });
    }
}
