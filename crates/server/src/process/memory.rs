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
            ferrite_os::allow_huge_pages(true);
            return;
        }
        looked = looked.saturating_add(1);
        if looked == STARTUP_CHECKS {
            ferrite_os::drop_clean_code_pages();
        }
    }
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
    let all = ferrite_os::machine_memory();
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

    #[tokio::test]
    async fn a_large_process_gets_huge_pages() {
        let is_enabled = || {
            let status = std::fs::read_to_string("/proc/self/status").expect("Linux tells");
            status.contains("THP_enabled:\t1")
        };
        ferrite_os::allow_huge_pages(false);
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
