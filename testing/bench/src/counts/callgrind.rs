//! Reads the counters of a process that runs under callgrind.

use std::path::Path;
use std::process::Command;

use crate::error::{Error, Result};
use crate::procstat::field;

/// The functions by which Rust reaches the allocator.
const ALLOCATORS: [&str; 8] = [
    "mi_wmalloc_small",
    "mi_wzalloc_small",
    "mi_malloc",
    "mi_zalloc",
    "mi_realloc",
    "mi_malloc_aligned",
    "mi_zalloc_aligned",
    "mi_realloc_aligned",
];

/// Instructions, allocations and system calls.
pub(super) type Counts = [u64; 3];

/// Valgrind with its options. The profiles go to `dir`.
pub(super) fn command(dir: &Path) -> Vec<String> {
    let fixed = [
        "valgrind",
        "--tool=callgrind",
        "--instr-atstart=no",
        "--collect-systime=yes",
        "--compress-strings=no",
        "--dump-line=no",
    ];
    let file = format!("--callgrind-out-file={}/%p", dir.display());
    fixed.map(String::from).into_iter().chain([file]).collect()
}

/// Sends a command to all processes at once, and waits for its end.
pub(super) fn order(pids: &[u32], command: &str) -> Result<()> {
    std::thread::scope(|scope| {
        let orders: Vec<_> = pids
            .iter()
            .map(|pid| scope.spawn(|| order_one(*pid, command)))
            .collect();
        orders
            .into_iter()
            .try_for_each(|it| it.join().map_err(|_| Error::msg("a thread has panicked"))?)
    })
}

fn order_one(pid: u32, command: &str) -> Result<()> {
    let output = Command::new("vgdb")
        .args([&format!("--pid={pid}"), "--max-invoke-ms=10", command])
        .output();
    let output = output.map_err(Error::io("running vgdb"))?;
    match output.status.success() {
        true => Ok(()),
        false => Err(Error::msg(String::from_utf8_lossy(&output.stderr))),
    }
}

/// Returns the counts of a dump of the process. The first has the number 1.
pub(super) fn read(dir: &Path, pid: u32, number: usize) -> Result<Counts> {
    let profile = std::fs::read_to_string(dir.join(format!("{pid}.{number}")));
    parse(&profile.map_err(Error::io("reading a profile"))?)
        .ok_or_else(|| Error::msg("a profile has no totals"))
}

fn parse(profile: &str) -> Option<Counts> {
    let is_allocator = |line: &str| {
        line.strip_prefix("cfn=")
            .is_some_and(|name| ALLOCATORS.contains(&name))
    };
    let pairs = profile.lines().zip(profile.lines().skip(1));
    let allocations = pairs
        .filter(|(callee, _)| is_allocator(callee))
        .map(|(_, calls)| field(calls, "calls="));
    let mut totals = profile
        .lines()
        .rev()
        .find_map(|it| it.strip_prefix("totals: "))?
        .split(' ')
        .flat_map(str::parse::<u64>);
    Some([
        totals.next()?,
        allocations.sum(),
        totals.next().unwrap_or(0),
    ])
}
