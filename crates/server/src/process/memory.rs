//! Reads the memory limit of this process's control group, unloads unused code, and decides when it uses huge pages.

use std::path::Path;
use std::time::Duration;

/// Larger limits mean "none": cgroup v1 reports the largest page-aligned number.
const UNLIMITED: u64 = 1 << 60;

/// Anonymous memory, in bytes, from which huge pages are enabled. Partly used huge pages add some 30 MiB, and in a
/// smaller process they save no CPU time.
const HUGE_PAGES_MIN_BYTES: u64 = 512 << 20;
/// Interval between checks of the process's size.
const LOOK_EVERY: Duration = Duration::from_secs(5);

/// Number of checks after which a small process is considered started.
const STARTUP_CHECKS: u32 = 3;

/// Enables huge pages, which are disabled at startup, once the process is large, and then returns. If the process
/// stays small, removes the code pages that only the startup needed.
pub async fn manage_huge_pages() {
    let mut looks = tokio::time::interval(LOOK_EVERY);
    looks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut looked = 0u32;
    loop {
        looks.tick().await;
        // If the size is unknown, assume that the process is large.
        if anonymous_rss_bytes().is_none_or(|bytes| bytes >= HUGE_PAGES_MIN_BYTES) {
            let _kept = rustix::thread::disable_transparent_huge_pages(false);
            return;
        }
        looked = looked.saturating_add(1);
        if looked == STARTUP_CHECKS {
            drop_clean_code_pages();
        }
    }
}

/// Removes the pages of the program file from this process. Pages that are still used are mapped again from the page
/// cache on the next access, which takes some microseconds each; those that only the startup used are not mapped again.
/// If the kernel refuses, for example because memory is locked, nothing changes.
fn drop_clean_code_pages() {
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
            candidate = range_of(first).filter(|_| unwritable && path_of(line) == program);
        }
    }
    found
}

/// Returns the sixth column: a path, which may contain spaces.
fn path_of(line: &str) -> &str {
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

/// Returns the resident memory that is not backed by files, in bytes.
fn anonymous_rss_bytes() -> Option<u64> {
    let text = std::fs::read_to_string("/proc/self/statm").ok()?;
    let mut pages = text.split(' ').skip(1).map(str::parse::<u64>);
    let (Some(Ok(resident)), Some(Ok(shared))) = (pages.next(), pages.next()) else {
        return None;
    };
    let page = u64::try_from(rustix::param::page_size()).ok()?;
    Some(resident.saturating_sub(shared).saturating_mul(page))
}

/// Returns the memory that this process may use, in bytes: `limit`, but never more than the machine has.
pub fn usable(limit: Option<u64>) -> Option<u64> {
    let info = rustix::system::sysinfo();
    let all = (info.totalram as u64).checked_mul(u64::from(info.mem_unit));
    match (limit, all.filter(|bytes| *bytes > 0)) {
        (Some(limit), Some(all)) => Some(limit.min(all)),
        (limit, all) => limit.or(all),
    }
}

/// Returns the lowest limit of the control groups in bytes; `None` if there is none or it cannot be read.
pub fn cgroup_limit() -> Option<u64> {
    let groups = std::fs::read_to_string("/proc/self/cgroup").ok()?;
    candidates(&groups)
        .iter()
        .filter_map(|file| read(Path::new(file)))
        .min()
}

fn read(file: &Path) -> Option<u64> {
    let text = std::fs::read_to_string(file).ok()?;
    text.trim().parse().ok().filter(|bytes| *bytes < UNLIMITED)
}

/// Returns the files that may contain the limit. In a container, the group's own directory is often mounted as the
/// root, so this includes both the group's path and the root.
fn candidates(groups: &str) -> Vec<String> {
    let mut files = Vec::new();
    for line in groups.lines() {
        let mut fields = line.splitn(3, ':').skip(1);
        let (Some(controllers), Some(path)) = (fields.next(), fields.next()) else {
            continue;
        };
        let path = path.trim_end_matches('/');
        if controllers.is_empty() {
            files.push(format!("/sys/fs/cgroup{path}/memory.max"));
            files.push("/sys/fs/cgroup/memory.max".to_owned());
        } else if controllers
            .split(',')
            .any(|controller| controller == "memory")
        {
            files.push(format!("/sys/fs/cgroup/memory{path}/memory.limit_in_bytes"));
            files.push("/sys/fs/cgroup/memory/memory.limit_in_bytes".to_owned());
        }
    }
    files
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
    #[cfg(target_os = "linux")]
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
                            let text = format!("{{\"{seed}\": [{rounds}, 1.5, null]}}");
                            let value: serde_json::Value =
                                serde_json::from_str(&text).expect("it is JSON");
                            assert_eq!(value[seed.to_string()][0], rounds);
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

    #[tokio::test]
    async fn a_large_process_gets_huge_pages() {
        let is_enabled = || {
            let status = std::fs::read_to_string("/proc/self/status").expect("Linux tells");
            status.contains("THP_enabled:\t1")
        };
        rustix::thread::disable_transparent_huge_pages(true).expect("the kernel allows it");
        assert!(!is_enabled());
        let size = usize::try_from(HUGE_PAGES_MIN_BYTES).expect("it fits");
        let memory = std::hint::black_box(vec![1_u8; size]);
        let managed = tokio::time::timeout(Duration::from_secs(60), manage_huge_pages()).await;
        managed.expect("the process is large enough");
        assert!(is_enabled());
        drop(memory);
    }

    #[test]
    fn memory_limits_are_read_from_cgroup_v1_and_v2() {
        assert_eq!(
            candidates("12:memory:/docker/abc\n5:cpu,cpuacct:/\n0::/user.slice\n"),
            [
                "/sys/fs/cgroup/memory/docker/abc/memory.limit_in_bytes",
                "/sys/fs/cgroup/memory/memory.limit_in_bytes",
                "/sys/fs/cgroup/user.slice/memory.max",
                "/sys/fs/cgroup/memory.max",
            ]
        );
    }
}
