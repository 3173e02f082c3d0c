//! The signals that this process has inherited as ignored.

/// Whether the process ignores this signal, as `nohup` makes it ignore SIGHUP.
#[must_use]
pub fn is_ignored(signal: i32) -> bool {
    // SAFETY: `sigaction` is a plain C structure, for which all zeros is a valid value.
    let mut current: libc::sigaction = unsafe { std::mem::zeroed() };
    // SAFETY: without a new action, the call only writes the current one to a live local.
    let status = unsafe { libc::sigaction(signal, std::ptr::null(), &raw mut current) };
    status == 0 && current.sa_sigaction == libc::SIG_IGN
}
