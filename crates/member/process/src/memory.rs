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

/// Returns the lowest limit of this process's control groups and their ancestors in bytes; `None` if there is none or it cannot be read.
pub fn cgroup_limit() -> Option<u64> {
    let groups = std::fs::read_to_string("/proc/self/cgroup").ok()?;
    lowest_limit(Path::new("/sys/fs/cgroup"), &groups)
}

/// `groups` is the content of `/proc/self/cgroup`, and `root` the directory in which the hierarchies are mounted.
fn lowest_limit(root: &Path, groups: &str) -> Option<u64> {
    let mut limits = Vec::new();
    for line in groups.lines() {
        let mut fields = line.splitn(3, ':').skip(1);
        let (Some(controllers), Some(path)) = (fields.next(), fields.next()) else {
            continue;
        };
        let (mount, files) = match controllers {
            // Above `memory.high` the kernel stops the process until it has reclaimed memory.
            "" => (root.to_owned(), ["memory.max", "memory.high"]),
            // `memory.stat` has the limit of ancestors that a container does not see.
            _ if controllers.split(',').any(|name| name == "memory") => (
                root.join("memory"),
                ["memory.limit_in_bytes", "memory.stat"],
            ),
            _ => continue,
        };
        // The last ancestor is the mount itself, which in a container is often the process's own group.
        for group in Path::new(path.trim_start_matches('/')).ancestors() {
            limits.extend(files.map(|file| read_limit(&mount.join(group).join(file))));
        }
    }
    limits.into_iter().flatten().min()
}

fn read_limit(file: &Path) -> Option<u64> {
    let text = std::fs::read_to_string(file).ok()?;
    let mut lines = text.lines();
    let number = lines.find_map(|line| line.strip_prefix("hierarchical_memory_limit "));
    let bytes = number.unwrap_or(&text).trim().parse().ok();
    bytes.filter(|bytes| *bytes < UNLIMITED)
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
    fn the_limit_is_the_lowest_one_of_the_group_and_its_ancestors() {
        let limit = |groups: &str, files: &[(&str, &str)]| {
            let root = tempfile::tempdir().expect("a temporary directory");
            for (name, text) in files {
                let file = root.path().join(name);
                std::fs::create_dir_all(file.parent().expect("a parent")).expect("a directory");
                std::fs::write(file, text).expect("a file");
            }
            lowest_limit(root.path(), groups)
        };
        let unit = "0::/a.slice/etcd.service\n";
        let own = ("a.slice/etcd.service/memory.max", "900\n");
        assert_eq!(limit(unit, &[("a.slice/memory.max", "max\n")]), None);
        assert_eq!(
            limit(unit, &[own, ("b.slice/memory.max", "1\n")]),
            Some(900)
        );
        assert_eq!(
            limit(unit, &[own, ("a.slice/memory.max", "500\n")]),
            Some(500)
        );
        assert_eq!(
            limit(unit, &[own, ("a.slice/etcd.service/memory.high", "700\n")]),
            Some(700)
        );
        assert_eq!(limit(unit, &[("memory.max", "300\n")]), Some(300));

        let container = "12:memory:/docker/abc\n5:cpu,cpuacct:/\n";
        let none = ("memory/memory.limit_in_bytes", "9223372036854771712\n");
        assert_eq!(limit(container, &[none]), None);
        assert_eq!(
            limit(
                container,
                &[none, ("memory/docker/memory.limit_in_bytes", "400\n")]
            ),
            Some(400)
        );
        let stat = (
            "memory/memory.stat",
            "cache 1\nhierarchical_memory_limit 200\n",
        );
        assert_eq!(limit(container, &[none, stat]), Some(200));
    }
}
