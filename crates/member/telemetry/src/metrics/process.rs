//! Metrics of the process from the operating system, and replacements for the metrics of Go's runtime.
//!
//! Values that cannot be read are omitted, as in Go's Prometheus library.

use ferrite_metrics::table::on_scrape;
use ferrite_metrics::{Family, Kind, MetricFamilies};

use super::certificates;
use ferrite_settings::processors;

/// Value that is reported in place of the version of Go.
pub const NO_GO: &str = "none (Rust)";

/// Clock ticks per second in `/proc`: the same on every Linux platform for servers.
const TICKS: f64 = 100.0;

const fn family(kind: Kind, name: &'static str, help: &'static str) -> Family {
    Family { name, help, kind }
}

const CPU: Family = family(
    Kind::Counter,
    "process_cpu_seconds_total",
    "Total user and system CPU time spent in seconds.",
);
const MAX_FDS: Family = family(
    Kind::Gauge,
    "process_max_fds",
    "Maximum number of open file descriptors.",
);
const OPEN_FDS: Family = family(
    Kind::Gauge,
    "process_open_fds",
    "Number of open file descriptors.",
);
const RESIDENT: Family = family(
    Kind::Gauge,
    "process_resident_memory_bytes",
    "Resident memory size in bytes.",
);
const STARTED: Family = family(
    Kind::Gauge,
    "process_start_time_seconds",
    "Start time of the process since unix epoch in seconds.",
);
const VIRTUAL: Family = family(
    Kind::Gauge,
    "process_virtual_memory_bytes",
    "Virtual memory size in bytes.",
);
const VIRTUAL_MAX: Family = family(
    Kind::Gauge,
    "process_virtual_memory_max_bytes",
    "Maximum amount of virtual memory available in bytes.",
);
const RECEIVED: Family = family(
    Kind::Counter,
    "process_network_receive_bytes_total",
    "Number of bytes received by the process over the network.",
);
const SENT: Family = family(
    Kind::Counter,
    "process_network_transmit_bytes_total",
    "Number of bytes sent by the process over the network.",
);

fn read(path: &str) -> Option<String> {
    std::fs::read_to_string(path).ok()
}

/// Adds all metrics of the process.
pub fn gather(page: &mut MetricFamilies) {
    let status = read("/proc/self/status").unwrap_or_default();
    let mut show = |family: &Family, number: Option<f64>| {
        if let Some(number) = number {
            page.number(family, &[], number);
        }
    };
    if let Some(stat) = read("/proc/self/stat") {
        show(&CPU, cpu_seconds(&stat));
        let booted = read("/proc/stat").and_then(|text| booted(&text));
        show(&STARTED, booted.zip(started(&stat)).map(|(a, b)| a + b));
    }
    show(&RESIDENT, kilobytes(&status, "VmRSS:"));
    show(&VIRTUAL, kilobytes(&status, "VmSize:"));
    let limits = read("/proc/self/limits").unwrap_or_default();
    let (files, space) = (
        limit(&limits, "Max open files"),
        limit(&limits, "Max address space"),
    );
    show(&MAX_FDS, files);
    show(&VIRTUAL_MAX, space);
    // One of them is the directory that is being read.
    let open = std::fs::read_dir("/proc/self/fd").map(|found| found.count().saturating_sub(1));
    let open = open.ok().map(|count| count as f64);
    show(&OPEN_FDS, open);
    show(&on_scrape::FD_USED, open);
    show(&on_scrape::FD_LIMIT, files);
    if let Some(netstat) = read("/proc/self/net/netstat") {
        show(&RECEIVED, octets(&netstat, "InOctets"));
        show(&SENT, octets(&netstat, "OutOctets"));
    }
    let threads = field(&status, "Threads:").and_then(|text| text.parse().ok());
    let memory = kilobytes(&status, "RssAnon:");
    gather_go_runtime(page, threads.unwrap_or(0.0), memory.unwrap_or(0.0));
    certificates::gather(page);
}

/// Returns the fields of `/proc/self/stat` after the program's name, which may contain any character. The first one
/// returned is the third of the file.
fn fields(stat: &str) -> impl Iterator<Item = &str> {
    stat.rsplit_once(')')
        .map_or("", |(_, rest)| rest)
        .split_ascii_whitespace()
}

fn cpu_seconds(stat: &str) -> Option<f64> {
    let mut fields = fields(stat).skip(11);
    let user: f64 = fields.next()?.parse().ok()?;
    let system: f64 = fields.next()?.parse().ok()?;
    Some((user + system) / TICKS)
}

/// Returns when the process started, in seconds after the machine's boot.
fn started(stat: &str) -> Option<f64> {
    let ticks: f64 = fields(stat).nth(19)?.parse().ok()?;
    Some(ticks / TICKS)
}

fn booted(stat: &str) -> Option<f64> {
    stat.lines()
        .find_map(|line| line.strip_prefix("btime "))?
        .trim()
        .parse()
        .ok()
}

fn field<'a>(status: &'a str, name: &str) -> Option<&'a str> {
    let line = status.lines().find_map(|line| line.strip_prefix(name))?;
    line.split_ascii_whitespace().next()
}

fn kilobytes(status: &str, name: &str) -> Option<f64> {
    let kilobytes: f64 = field(status, name)?.parse().ok()?;
    Some(kilobytes * 1024.0)
}

fn limit(limits: &str, name: &str) -> Option<f64> {
    match field(limits, name)? {
        "unlimited" => Some(u64::MAX as f64),
        number => number.parse().ok(),
    }
}

/// Reads a value from two lines, of which the first has the names and the second the numbers.
fn octets(netstat: &str, name: &str) -> Option<f64> {
    let mut lines = netstat
        .lines()
        .filter_map(|line| line.strip_prefix("IpExt: "));
    let (names, numbers) = (lines.next()?, lines.next()?);
    names
        .split(' ')
        .zip(numbers.split(' '))
        .find_map(|(found, number)| (found == name).then(|| number.parse().ok())?)
}

/// Help text of the Go runtime metrics.
const GO_METRIC_HELP: &str = "This program is not in Go: see docs/run/monitor.md for the meaning.";

/// Gauges of Go's runtime. Dashboards and etcd's own tests expect these names.
const GO_GAUGES: &[(&str, GoMetricSource)] = &[
    ("go_gc_gogc_percent", GoMetricSource::Nothing),
    ("go_gc_gomemlimit_bytes", GoMetricSource::Nothing),
    ("go_goroutines", GoMetricSource::Threads),
    ("go_memstats_alloc_bytes", GoMetricSource::Memory),
    ("go_memstats_buck_hash_sys_bytes", GoMetricSource::Nothing),
    ("go_memstats_gc_sys_bytes", GoMetricSource::Nothing),
    ("go_memstats_heap_alloc_bytes", GoMetricSource::Memory),
    ("go_memstats_heap_idle_bytes", GoMetricSource::Nothing),
    ("go_memstats_heap_inuse_bytes", GoMetricSource::Memory),
    ("go_memstats_heap_objects", GoMetricSource::Nothing),
    ("go_memstats_heap_released_bytes", GoMetricSource::Nothing),
    ("go_memstats_heap_sys_bytes", GoMetricSource::Memory),
    ("go_memstats_last_gc_time_seconds", GoMetricSource::Nothing),
    ("go_memstats_mcache_inuse_bytes", GoMetricSource::Nothing),
    ("go_memstats_mcache_sys_bytes", GoMetricSource::Nothing),
    ("go_memstats_mspan_inuse_bytes", GoMetricSource::Nothing),
    ("go_memstats_mspan_sys_bytes", GoMetricSource::Nothing),
    ("go_memstats_next_gc_bytes", GoMetricSource::Nothing),
    ("go_memstats_other_sys_bytes", GoMetricSource::Nothing),
    ("go_memstats_stack_inuse_bytes", GoMetricSource::Nothing),
    ("go_memstats_stack_sys_bytes", GoMetricSource::Nothing),
    ("go_memstats_sys_bytes", GoMetricSource::Memory),
    ("go_sched_gomaxprocs_threads", GoMetricSource::Processors),
    ("go_threads", GoMetricSource::Threads),
];
const GO_COUNTERS: &[&str] = &[
    "go_memstats_alloc_bytes_total",
    "go_memstats_frees_total",
    "go_memstats_mallocs_total",
];

/// The value shown in place of a Go runtime metric.
enum GoMetricSource {
    /// Zero, because there is no equivalent.
    Nothing,
    /// Number of threads of the process.
    Threads,
    /// Memory of the process that is not backed by files.
    Memory,
    /// Number of processors to use.
    Processors,
}

fn gather_go_runtime(page: &mut MetricFamilies, threads: f64, memory: f64) {
    for (name, what) in GO_GAUGES {
        let number = match what {
            GoMetricSource::Nothing => 0.0,
            GoMetricSource::Threads => threads,
            GoMetricSource::Memory => memory,
            GoMetricSource::Processors => processors::used() as f64,
        };
        page.number(&family(Kind::Gauge, name, GO_METRIC_HELP), &[], number);
    }
    for name in GO_COUNTERS {
        page.number(&family(Kind::Counter, name, GO_METRIC_HELP), &[], 0.0);
    }
    let version = [("version", NO_GO.into())];
    page.number(
        &family(Kind::Gauge, "go_info", GO_METRIC_HELP),
        &version,
        1.0,
    );
    let pauses = family(Kind::Summary, "go_gc_duration_seconds", GO_METRIC_HELP);
    let quantiles = [0.0, 0.25, 0.5, 0.75, 1.0].map(|quantile| (quantile, 0.0));
    page.summary(&pauses, &quantiles, 0.0, 0);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proc_stat_is_parsed_whatever_the_program_name() {
        let stat = "7 (a ) b) S 1 2 3 4 5 6 7 8 9 10 250 50 0 0 20 0 9 0 12345 1000 20";
        assert_eq!(cpu_seconds(stat), Some(3.0));
        assert_eq!(started(stat), Some(123.45));
        assert_eq!(cpu_seconds("7 (x"), None);
    }

    #[test]
    fn proc_tables_are_read_by_row_name() {
        let limits = "Limit                     Soft Limit           Hard Limit           Units     \n\
                      Max open files            1024                 4096                 files     \n\
                      Max address space         unlimited            unlimited            bytes     \n";
        assert_eq!(limit(limits, "Max open files"), Some(1024.0));
        assert_eq!(limit(limits, "Max address space"), Some(u64::MAX as f64));
        assert_eq!(limit(limits, "Max luck"), None);
        let netstat =
            "TcpExt: A B\nTcpExt: 1 2\nIpExt: InNoRoutes InOctets OutOctets\nIpExt: 0 31 4\n";
        assert_eq!(octets(netstat, "InOctets"), Some(31.0));
        assert_eq!(octets(netstat, "OutOctets"), Some(4.0));
        assert_eq!(octets(netstat, "Nothing"), None);
        assert_eq!(kilobytes("VmRSS:\t  12 kB\n", "VmRSS:"), Some(12288.0));
        assert_eq!(booted("cpu 1\nbtime 99\n"), Some(99.0));
    }
}
