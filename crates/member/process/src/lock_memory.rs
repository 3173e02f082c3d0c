//! Locks the process's memory in RAM (`--memory-mlock`).

use rustix::process::{Resource, getrlimit};

/// Locks current and future memory in RAM, each page when it is first used.
///
/// # Errors
/// Returns the reason, and how to permit it.
pub fn lock_memory() -> Result<(), String> {
    let why = |what: String| {
        format!(
            "--memory-mlock: {what}: allow it (CAP_IPC_LOCK, or LimitMEMLOCK=infinity, ulimit -l unlimited), or leave the flag out"
        )
    };
    if let Some(limit) = getrlimit(Resource::Memlock).current
        && !may_lock()
    {
        // An allocation beyond the limit would fail and abort the process at any time.
        return Err(why(format!("this process may lock only {limit} bytes")));
    }
    ferrite_os::lock_memory().map_err(|error| why(format!("memory cannot be locked: {error}")))
}

/// Whether the process may lock memory without a limit (CAP_IPC_LOCK, capability 14).
fn may_lock() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    status
        .lines()
        .find_map(|line| line.strip_prefix("CapEff:"))
        .and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok())
        .is_some_and(|mask| mask & (1 << 14) != 0)
}
